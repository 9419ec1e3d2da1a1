//! The addresses of this machine, for a server that is about to listen.
//!
//! The name of a new container often resolves only some time after its start, or still to the
//! address of its predecessor.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::event::LOG_TARGET;
use crate::names::{MIN_LOOKUP_INTERVAL, Resolver};

/// How long a name may take. Resolvers cache a missing name for half a minute or more.
const NAME_TIMEOUT: Duration = Duration::from_secs(300);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The wildcard address with this port: that of IPv6 where it accepts IPv4 too, and otherwise
/// `0.0.0.0`.
pub fn all_addresses(port: u16) -> SocketAddr {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None);
    match socket.and_then(|socket| socket.only_v6()) {
        Ok(false) => (Ipv6Addr::UNSPECIFIED, port).into(),
        _ => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

/// Finds the `candidates`, each `host:port`, on whose host this machine can listen. While there is
/// none, and one of them has a name, it logs a warning and looks again, for up to five minutes.
/// Returns `None` if `is_stopped` became true meanwhile.
pub fn wait_for_own_address<'a>(
    candidates: &[&'a str],
    is_stopped: impl Fn() -> bool,
) -> Option<Vec<&'a str>> {
    let times = (MIN_LOOKUP_INTERVAL, NAME_TIMEOUT);
    wait(candidates, &Resolver::default(), times, is_stopped)
}

fn wait<'a>(
    candidates: &[&'a str],
    resolver: &Resolver,
    (pause, timeout): (Duration, Duration),
    is_stopped: impl Fn() -> bool,
) -> Option<Vec<&'a str>> {
    let start = Instant::now();
    let mut log_at = start;
    loop {
        let (mut own, mut late) = (Vec::new(), Vec::new());
        for &addr in candidates {
            match resolver.look_up(addr) {
                Ok(found) if found.iter().any(is_own) => own.push(addr),
                // Waiting changes neither an IP address nor a text that is no address.
                _ if addr.parse::<SocketAddr>().is_ok() => {}
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                Ok(found) => late.push(format!("{addr} resolves to {found:?}")),
                Err(error) => late.push(format!("{addr}: {error}")),
            }
        }
        if !own.is_empty() || late.is_empty() || start.elapsed() >= timeout {
            return Some(own);
        }
        if Instant::now() >= log_at {
            log_at = Instant::now() + LOG_INTERVAL;
            let (late, left) = (
                late.join("; "),
                timeout.saturating_sub(start.elapsed()).as_secs(),
            );
            tracing::warn!(
                target: LOG_TARGET,
                "own name does not resolve to this machine yet: {late}. The start waits up to {left} s more; correct the name if it is wrong"
            );
        }
        if is_stopped() {
            return None;
        }
        sleep(pause);
    }
}

/// Whether `addr` belongs to this machine. Only `AddrNotAvailable` counts as no: the caller's own
/// bind reports any other error.
fn is_own(addr: &SocketAddr) -> bool {
    let mut any_port = *addr;
    any_port.set_port(0);
    let bound = UdpSocket::bind(any_port);
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::{TcpListener, TcpStream};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Reserved for documentation. Nothing is sent there.
    const ELSEWHERE: &str = "203.0.113.1:1";
    const PATIENT: (Duration, Duration) = (Duration::ZERO, Duration::from_secs(60));

    fn at(addr: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![addr.parse().expect("an IP address")])
    }

    #[test]
    fn a_name_is_awaited_while_it_is_missing_or_leads_elsewhere() {
        let lookups = AtomicUsize::new(0);
        let resolver = Resolver::new(move |name| match name {
            "other:1" => at(ELSEWHERE),
            _ => match lookups.fetch_add(1, Ordering::Relaxed) {
                0 => Err(io::Error::other("no such name")),
                1 => at(ELSEWHERE),
                _ => at("127.0.0.1:1"),
            },
        });
        let own = wait(&["other:1", "own:1"], &resolver, PATIENT, || false);
        assert_eq!(own, Some(vec!["own:1"]));
    }

    #[test]
    fn the_wait_ends_with_its_time_limit_or_a_stop() {
        let resolver = Resolver::new(|_| at(ELSEWHERE));
        assert_eq!(wait(&["own:1"], &resolver, PATIENT, || true), None);
        let hasty = (Duration::ZERO, Duration::from_millis(1));
        assert_eq!(wait(&["own:1"], &resolver, hasty, || false), Some(vec![]));
    }

    #[test]
    fn only_names_are_awaited() {
        let own = wait_for_own_address(&[ELSEWHERE, "no port"], || true);
        assert_eq!(own, Some(vec![]));
    }

    #[test]
    fn all_addresses_include_those_of_ipv4() {
        let listener = TcpListener::bind(all_addresses(0)).expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        TcpStream::connect(("127.0.0.1", port)).expect("it listens there");
    }
}
