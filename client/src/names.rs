//! Resolves the host names in a client's addresses. Each lookup runs on a thread of its own, which
//! nobody joins, so a slow name service blocks neither requests nor a close.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{self, Receiver};
use std::{io, thread};

/// The age at which a name's result is outdated. The name is looked up again when a group next
/// opens a stream.
const REFRESH_US: u64 = 1_000_000;

/// Receives the result of a lookup.
pub(crate) type Lookup = Receiver<io::Result<Vec<SocketAddr>>>;

/// Starts a lookup, which wakes `waker` when it ends.
pub(crate) fn look_up(name: String, waker: net::Waker) -> io::Result<Lookup> {
    let (sender, result) = mpsc::channel();
    thread::Builder::new()
        .name("rr-lookup".into())
        .spawn(move || {
            if sender
                .send(name.to_socket_addrs().map(Vec::from_iter))
                .is_ok()
            {
                waker.wake();
            }
        })?;
    Ok(result)
}

/// Returns one address for each node behind a name that has resolved to `found`.
///
/// One node may have both an IPv4 and an IPv6 address, so only the family with more addresses
/// counts. For example, `localhost` with 127.0.0.1 and ::1 is one node, and stays a name. A name
/// with three IPv4 addresses is three nodes.
pub(crate) fn nodes_of(name: &str, found: impl IntoIterator<Item = SocketAddr>) -> Vec<String> {
    let (v4, v6): (Vec<_>, Vec<_>) = found.into_iter().partition(SocketAddr::is_ipv4);
    match &std::cmp::max_by_key(v6, v4, Vec::len)[..] {
        [] | [_] => vec![name.into()],
        several => several.iter().map(SocketAddr::to_string).collect(),
    }
}

/// The addresses of a hub. Each name is resolved once for all groups.
pub(crate) struct Names {
    names: Vec<Name>,
    waker: net::Waker,
    /// The number of lookups in progress.
    pub(crate) lookups: usize,
    /// The earliest time at which the names are looked up again.
    refresh_us: u64,
}

struct Name {
    text: String,
    /// The last successful result, which is never empty. Before the first one, the reason why there
    /// is none.
    found: Result<Vec<SocketAddr>, String>,
    lookup: Option<Lookup>,
}

impl Names {
    pub(crate) fn new(addresses: Vec<String>, waker: net::Waker) -> Self {
        let mut names = Self {
            names: Vec::new(),
            waker,
            lookups: 0,
            refresh_us: 0,
        };
        names.set(addresses);
        names
    }

    /// Replaces the names. A name that is still listed keeps its result and its lookup in progress.
    pub(crate) fn set(&mut self, addresses: Vec<String>) {
        let mut before = std::mem::take(&mut self.names);
        for text in addresses {
            let kept = before.iter().position(|name| name.text == text);
            self.names.push(kept.map_or_else(
                || {
                    self.refresh_us = 0;
                    Name {
                        text,
                        found: Err("the name has not been looked up yet".into()),
                        lookup: None,
                    }
                },
                |at| before.swap_remove(at),
            ));
        }
        self.count_lookups();
    }

    /// Returns an address for each host, in the order of the names.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let of_name = |name: &Name| nodes_of(&name.text, name.found.iter().flatten().copied());
        self.names.iter().flat_map(of_name).collect()
    }

    /// Returns the socket address for an attempt to connect to one of the [`hosts`](Names::hosts).
    /// Successive attempts take the socket addresses of a name in turn.
    pub(crate) fn resolve(&self, host: &str, attempt: usize) -> Result<SocketAddr, String> {
        if let Ok(addr) = host.parse() {
            return Ok(addr);
        }
        let name = self.names.iter().find(|name| name.text == host);
        let found = name.ok_or("it is no longer listed")?.found.as_ref()?;
        Ok(found[attempt % found.len()])
    }

    /// Looks the names up again, unless their results are recent.
    pub(crate) fn refresh(&mut self, now_us: u64) {
        if now_us < self.refresh_us {
            return;
        }
        self.refresh_us = now_us + REFRESH_US;
        for name in &mut self.names {
            if name.lookup.is_none() && name.text.parse::<SocketAddr>().is_err() {
                match look_up(name.text.clone(), self.waker.clone()) {
                    Ok(lookup) => name.lookup = Some(lookup),
                    Err(error) => name.take(Err(error)),
                }
            }
        }
        self.count_lookups();
    }

    /// Takes the results of the finished lookups. Returns whether any lookup has finished.
    pub(crate) fn poll(&mut self, now_us: u64) -> bool {
        let before = self.lookups;
        if before > 0 {
            for name in &mut self.names {
                if let Some(result) = name.lookup.as_ref().and_then(|it| it.try_recv().ok()) {
                    name.take(result);
                    self.refresh_us = now_us + REFRESH_US;
                }
            }
            self.count_lookups();
        }
        self.lookups < before
    }

    fn count_lookups(&mut self) {
        self.lookups = self.names.iter().filter(|it| it.lookup.is_some()).count();
    }
}

impl Name {
    fn take(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.lookup = None;
        match result {
            Ok(found) if !found.is_empty() => self.found = Ok(found),
            // Keep the last good result: an outage of the name service must not remove the hosts.
            _ if self.found.is_ok() => {}
            Ok(_) => self.found = Err("the name has no address".into()),
            Err(error) => self.found = Err(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use net::channel::Poller;

    use super::*;

    fn addrs(found: &[&str]) -> Vec<SocketAddr> {
        found.iter().map(|it| it.parse().expect("valid")).collect()
    }

    #[test]
    fn a_name_of_several_nodes_stands_for_each() {
        let of = |found: &[&str]| nodes_of("all:1", addrs(found));
        assert_eq!(of(&[]), ["all:1"]);
        assert_eq!(of(&["127.0.0.1:1", "[::1]:1"]), ["all:1"]);
        assert_eq!(
            of(&["127.0.0.1:1", "[::1]:1", "127.0.0.2:1"]),
            ["127.0.0.1:1", "127.0.0.2:1"]
        );
    }

    #[test]
    fn the_hosts_of_a_name_follow_its_results_and_outlast_a_failed_lookup() {
        let waker = Poller::new().expect("a poll").1.waker;
        let mut names = Names::new(vec!["all:1".into()], waker);
        assert!(names.resolve("all:1", 0).is_err());
        let one = addrs(&["[::1]:1", "127.0.0.1:1"]);
        names.names[0].take(Ok(one.clone()));
        assert_eq!(names.hosts(), ["all:1"]);
        assert_eq!(
            [0, 1].map(|at| names.resolve("all:1", at)),
            [Ok(one[0]), Ok(one[1])]
        );
        names.names[0].take(Ok(addrs(&["127.0.0.1:1", "127.0.0.2:1"])));
        names.names[0].take(Err(io::Error::other("no answer")));
        names.set(vec!["127.0.0.3:1".into(), "all:1".into()]);
        assert_eq!(names.hosts(), ["127.0.0.3:1", "127.0.0.1:1", "127.0.0.2:1"]);
    }
}
