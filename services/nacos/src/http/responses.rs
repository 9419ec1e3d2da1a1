//! Answers to clients in Nacos's forms.

use std::convert::Infallible;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use common::budget::Charge;
use hyper::body::{Frame, SizeHint};
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use crate::app::App;
use crate::app::cost;
use crate::app::spliced::Spliced;
use crate::error::Refusal;

/// Shorter answers are not counted.
const SMALL: usize = 64 << 10;

/// Nacos's envelope of some answers.
#[derive(Debug, Serialize)]
pub(crate) struct RestResult<T> {
    pub(crate) code: u32,
    pub(crate) message: Option<String>,
    pub(crate) data: Option<T>,
}

impl<T> RestResult<T> {
    pub(crate) fn success(data: T) -> Self {
        Self::new(200, None, Some(data))
    }

    pub(crate) fn new(code: u32, message: Option<&str>, data: Option<T>) -> Self {
        let message = message.map(Into::into);
        Self {
            code,
            message,
            data,
        }
    }
}

/// The bytes of an answer, which are charged until they are sent.
struct Held {
    bytes: Vec<u8>,
    charge: Option<Charge>,
    /// Why a write has failed.
    refusal: Option<Refusal>,
}

impl Held {
    fn new(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            charge: None,
            refusal: None,
        }
    }

    fn charge(&mut self, capacity: usize) -> Result<(), Refusal> {
        match capacity {
            0..=SMALL => Ok(()),
            _ => cost::hold(&mut self.charge, capacity),
        }
    }

    #[cold]
    fn grow(&mut self, more: usize) -> io::Result<()> {
        let capacity = (self.bytes.len() + more).next_power_of_two();
        self.refusal = self.charge(capacity).err();
        if self.refusal.is_some() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.bytes.reserve_exact(capacity - self.bytes.len());
        Ok(())
    }

    fn into_bytes(mut self) -> Result<Bytes, Refusal> {
        if self.bytes.capacity() <= SMALL {
            return Ok(self.bytes.into());
        }
        self.charge(self.bytes.capacity())?;
        Ok(Bytes::from_owner(self))
    }
}

impl Write for Held {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.bytes.capacity() - self.bytes.len() {
            self.grow(bytes.len())?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A text that is also part of the state.
struct Text(Arc<str>);

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// A body in parts, which are sent without a copy.
struct Parts([Bytes; 3]);

impl HttpBody for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = self.0.iter_mut().find(|part| !part.is_empty());
        Poll::Ready(next.map(|part| Ok(Frame::data(std::mem::take(part)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|part| part.len() as u64).sum())
    }
}

impl App {
    /// See [`json`].
    pub(crate) fn json(&self, value: &impl Serialize) -> Result<Response, Refusal> {
        json(value)
    }
}

/// An answer in JSON, which is charged as it grows.
///
/// # Errors
/// The memory budget has no capacity for the answer now.
pub(crate) fn json(value: &impl Serialize) -> Result<Response, Refusal> {
    let mut held = Held::new(Vec::with_capacity(256));
    if let Err(error) = serde_json::to_writer(&mut held, value) {
        return Err(held.refusal.unwrap_or_else(|| Refusal::internal(error)));
    }
    Ok(as_json(held.into_bytes()?.into()))
}

/// An answer in JSON, of which only the parts that it does not share are charged.
pub(super) fn spliced(json: Spliced) -> Result<Response, Refusal> {
    let (before, shared, after) = json.into_parts();
    let before = Held::new(before).into_bytes()?;
    if shared.is_empty() {
        return Ok(as_json(before.into()));
    }
    let after = Held::new(after).into_bytes()?;
    Ok(as_json(Body::new(Parts([before, shared, after]))))
}

fn as_json(body: Body) -> Response {
    let json = const { HeaderValue::from_static("application/json;charset=UTF-8") };
    ([(header::CONTENT_TYPE, json)], body).into_response()
}

/// The body of an answer. A long one is charged until its client has it.
///
/// # Errors
/// The memory budget has no capacity for the answer now.
pub(crate) fn body(bytes: Vec<u8>) -> Result<Body, Refusal> {
    Held::new(bytes).into_bytes().map(Body::from)
}

/// The body of an answer that is part of the state, without a copy.
pub(crate) fn text(text: &Arc<str>) -> Body {
    Bytes::from_owner(Text(text.clone())).into()
}

fn date(ms: u64, format: &[BorrowedFormatItem<'_>]) -> String {
    let date = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    // Later than the year 9999, only a number is left.
    let text = date.map(|date| date.format(format).unwrap_or_default());
    text.unwrap_or_else(|_| ms.to_string())
}

/// For headers: `Thu, 01 Jan 1970 00:00:00 GMT`.
pub(crate) fn http_date(ms: u64) -> String {
    date(
        ms,
        format_description!(
            "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
        ),
    )
}

/// As Nacos writes it in JSON: `1970-01-01T00:00:00.000+0000`.
pub(crate) fn json_date(ms: u64) -> String {
    date(
        ms,
        format_description!(
            "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]+0000"
        ),
    )
}

/// For names of files: `19700101000000`.
pub(crate) fn file_date(ms: u64) -> String {
    date(
        ms,
        format_description!("[year][month][day][hour][minute][second]"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_have_the_forms_that_clients_expect() {
        let ms = 784_111_777_042;
        assert_eq!(http_date(ms), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(json_date(ms), "1994-11-06T08:49:37.042+0000");
        assert_eq!(file_date(ms), "19941106084937");
        assert_eq!(json_date(u64::MAX), u64::MAX.to_string());
    }
}
