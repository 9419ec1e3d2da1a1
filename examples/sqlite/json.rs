//! Rows as JSON: an array with an array for each row. Values go from SQLite straight to the output.

use std::io::{self, BufWriter, Write};

use rusqlite::Rows;
use rusqlite::types::ValueRef;
use serde_json::to_writer;

use super::database::Fallible;

/// The most bytes of rows in one answer.
const MAX_RESULT_BYTES: usize = 16 << 20;

/// Appends the rows to an answer.
pub(crate) fn append(rows: Rows<'_>, answer: &mut Vec<u8>) -> Fallible<()> {
    write(rows, |bytes| {
        if answer.len() + bytes.len() > MAX_RESULT_BYTES {
            let why = format!("the result has more than {MAX_RESULT_BYTES} bytes");
            return Err(io::Error::other(why));
        }
        answer.write_all(bytes)
    })
}

/// Adds the rows to a hash.
pub(crate) fn hash(rows: Rows<'_>, digest: &mut u32) -> Fallible<()> {
    write(rows, |bytes| {
        *digest = crc32c::crc32c_append(*digest, bytes);
        Ok(())
    })
}

fn write(mut rows: Rows<'_>, take: impl FnMut(&[u8]) -> io::Result<()>) -> Fallible<()> {
    let (mut out, mut separator) = (BufWriter::new(Sink(take)), "");
    write!(out, "[")?;
    while let Some(row) = rows.next()? {
        write!(out, "{}[", std::mem::replace(&mut separator, ","))?;
        for at in 0..row.as_ref().column_count() {
            if at > 0 {
                write!(out, ",")?;
            }
            match row.get_ref_unwrap(at) {
                ValueRef::Null => to_writer(&mut out, &()),
                ValueRef::Integer(number) => to_writer(&mut out, &number),
                // JSON has no infinity.
                ValueRef::Real(number) if number.is_infinite() => {
                    to_writer(&mut out, &number.to_string())
                }
                ValueRef::Real(number) => to_writer(&mut out, &number),
                ValueRef::Text(text) => to_writer(&mut out, &String::from_utf8_lossy(text)),
                ValueRef::Blob(bytes) => to_writer(&mut out, bytes),
            }?;
        }
        write!(out, "]")?;
    }
    write!(out, "]")?;
    Ok(out.flush()?)
}

struct Sink<F>(F);

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for Sink<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.0)(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
