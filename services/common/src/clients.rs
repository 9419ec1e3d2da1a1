//! Log lines that clients can cause. Each kind is written once a second at most, so that no client
//! fills the disk or hides another kind.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Instant;

use crate::lock::Mutex;

use net::TlsProblem;
use storage::log_limiter::LogLimiter;

/// Keeps the lines of each kind a second apart.
type Limiter = LogLimiter<1, Instant, &'static str>;

static LIMITER: Mutex<Limiter> = Mutex::new(Limiter::new());

/// If a line of this kind is due: the number of lines suppressed since the last one.
pub fn due(kind: &'static str) -> Option<u64> {
    LIMITER.lock().allow(Instant::now(), kind)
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
        const INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
        let (mut limiter, now) = (Limiter::new(), Instant::now());
        assert_eq!(limiter.allow(now, "a"), Some(0));
        assert_eq!(limiter.allow(now, "a"), None);
        assert_eq!(limiter.allow(now + INTERVAL / 2, "a"), None);
        assert_eq!(limiter.allow(now + INTERVAL / 2, "b"), Some(0));
        assert_eq!(limiter.allow(now + INTERVAL, "a"), Some(2));
        assert_eq!(limiter.allow(now + INTERVAL * 2, "a"), Some(0));
    }
}
