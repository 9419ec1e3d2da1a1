//! Log lines that clients can cause. Each kind is written once a second at most, so that no client
//! fills the disk or hides another kind.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use net::TlsProblem;

/// Minimum interval between two lines of one kind.
const INTERVAL: Duration = Duration::from_secs(1);

static RATES: Mutex<Rates> = Mutex::new(Rates(BTreeMap::new()));

/// For each kind: the time of its last line, and the number of lines suppressed since.
struct Rates(BTreeMap<&'static str, (Option<Instant>, u64)>);

impl Rates {
    fn due(&mut self, kind: &'static str, now: Instant) -> Option<u64> {
        let (last, suppressed) = self.0.entry(kind).or_default();
        if last.is_some_and(|last| now - last < INTERVAL) {
            *suppressed += 1;
            return None;
        }
        *last = Some(now);
        Some(std::mem::take(suppressed))
    }
}

/// If a line of this kind is due: the number of lines suppressed since the last one.
pub fn due(kind: &'static str) -> Option<u64> {
    let mut rates = RATES.lock().unwrap_or_else(PoisonError::into_inner);
    rates.due(kind, Instant::now())
}

/// Logs that the server ends the connection of a client.
pub fn cut_off(client: SocketAddr, reason: &'static str) {
    if let Some(suppressed) = due(reason) {
        tracing::warn!(%client, suppressed, "client disconnected: {reason}");
    }
}

/// [`cut_off`], with details that follow the reason.
pub fn cut_off_with(client: SocketAddr, reason: &'static str, details: impl Display) {
    if let Some(suppressed) = due(reason) {
        tracing::warn!(%client, suppressed, "client disconnected: {reason}: {details}");
    }
}

/// Logs the error that ends a connection, such as a failed TLS handshake. It is no warning if the
/// client has left by itself.
pub fn failed(client: SocketAddr, error: &io::Error) {
    match error.kind() {
        ErrorKind::BrokenPipe
        | ErrorKind::ConnectionAborted
        | ErrorKind::ConnectionReset
        | ErrorKind::NotConnected
        | ErrorKind::UnexpectedEof => tracing::debug!(%client, "client gone: {error}"),
        _ if TlsProblem::of(error) == Some(TlsProblem::NotTls) => cut_off(
            client,
            "its connection failed: it does not use TLS, which this port requires",
        ),
        _ => cut_off_with(client, "its connection failed", error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_one_line_a_second_which_counts_the_others() {
        let (mut rates, now) = (Rates(BTreeMap::new()), Instant::now());
        assert_eq!(rates.due("a", now), Some(0));
        assert_eq!(rates.due("a", now), None);
        assert_eq!(rates.due("a", now + INTERVAL / 2), None);
        assert_eq!(rates.due("b", now + INTERVAL / 2), Some(0));
        assert_eq!(rates.due("a", now + INTERVAL), Some(2));
        assert_eq!(rates.due("a", now + INTERVAL * 2), Some(0));
    }
}
