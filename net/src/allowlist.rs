//! The allowlist of a node: the machines that may connect without a shared key or a certificate.
//!
//! These are its own machine and those of the members. A host name counts with the addresses that
//! it has now, because the former address of a container soon belongs to another one. No call waits
//! for a lookup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::names::{Lookup, MIN_LOOKUP_INTERVAL, PeerAddress, Resolver};

/// A name that led to the address of a connection so recently is not looked up again.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(5);
/// How long a connection waits for lookups. After that, the previous addresses of a name count.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits before a refusal. The lookup for that may have to wait for its turn.
const REFUSAL_TIMEOUT: Duration = MIN_LOOKUP_INTERVAL.saturating_add(LOOKUP_TIMEOUT);
/// How long a machine stays after its last member has left, so that a tool on it can see the end
/// of the change that has removed the member.
const FORMER_MEMBER_LIFETIME: Duration = Duration::from_secs(60);

/// Whether a connection from `remote` to the address `local` comes from this machine.
pub fn is_local(remote: IpAddr, local: IpAddr) -> bool {
    let remote = remote.to_canonical();
    // Not all of 127.0.0.0/8: the sidecar of a service mesh passes on the connections of other
    // machines from 127.0.0.6.
    remote == local.to_canonical() || remote == Ipv4Addr::LOCALHOST
}

/// The machines that a node admits without a guard. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct Allowlist(Arc<Mutex<Machines>>);

#[derive(Debug, Default)]
struct Machines {
    resolver: Resolver,
    /// By `host:port`.
    all: BTreeMap<String, Machine>,
    is_unclaimed: bool,
}

#[derive(Debug)]
struct Machine {
    address: PeerAddress,
    /// Whether each [`List`] has it.
    is_in: [bool; 2],
    /// When a list has last dropped it.
    dropped_at: Instant,
}

/// Where the addresses of the machines come from.
#[derive(Clone, Copy)]
enum List {
    Peers,
    Others,
}

impl Allowlist {
    pub(crate) fn new(resolver: Resolver) -> Self {
        Self(Arc::new(Mutex::new(Machines {
            resolver,
            ..Machines::default()
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Machines> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the addresses of the node and its peers.
    pub(crate) fn set_peers<'a>(&self, addresses: impl Iterator<Item = &'a str>) {
        self.lock().set(List::Peers, addresses.collect());
    }

    /// Replaces the addresses, each `host:port`, of the members that are no peers of this node.
    pub fn set_others<'a>(&self, addresses: impl Iterator<Item = &'a str>) {
        self.lock().set(List::Others, addresses.collect());
    }

    /// Says whether the node has no data, and waits for a cluster to add it.
    pub fn set_unclaimed(&self, is_unclaimed: bool) {
        self.lock().is_unclaimed = is_unclaimed;
    }

    /// Whether the node waits to be added, and knows no member. It cannot tell its future leader
    /// from anybody else then.
    pub fn is_unclaimed(&self) -> bool {
        let machines = self.lock();
        machines.is_unclaimed && machines.is_empty()
    }

    /// Whether the node knows no member, as before it has opened its data.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Whether a connection from `remote` to `local`, which began at `since`, comes from this
    /// machine or a member's. `None` while names are looked up: ask again in a moment.
    pub fn contains(
        &self,
        (remote, local): (IpAddr, IpAddr),
        since: Instant,
        now: Instant,
    ) -> Option<bool> {
        if is_local(remote, local) {
            return Some(true);
        }
        self.lock().contains(remote.to_canonical(), since, now)
    }
}

impl Machines {
    fn is_empty(&self) -> bool {
        !self.all.values().any(Machine::is_listed)
    }

    fn set(&mut self, list: List, mut addresses: BTreeSet<&str>) {
        let now = Instant::now();
        self.all.retain(|name, machine| {
            let is_in = addresses.remove(name.as_str());
            if std::mem::replace(&mut machine.is_in[list as usize], is_in) && !is_in {
                machine.dropped_at = now;
            }
            machine.counts(now)
        });
        for name in addresses {
            let mut machine = Machine {
                address: PeerAddress::new(name),
                is_in: [false; 2],
                dropped_at: now,
            };
            machine.is_in[list as usize] = true;
            self.all.insert(name.to_owned(), machine);
        }
    }

    fn contains(&mut self, ip: IpAddr, since: Instant, now: Instant) -> Option<bool> {
        self.all.retain(|_, machine| machine.counts(now));
        let resolver = &self.resolver;
        // Whether the addresses are from a lookup that began at most `age` before the connection.
        let is_current = |address: &mut PeerAddress, age, timeout| {
            let is_current = address.is_resolved_since(since.checked_sub(age).unwrap_or(since));
            if !is_current {
                address.start_lookup(resolver, None, now);
            }
            is_current || now >= since + timeout
        };
        // A name that led there is confirmed first, so that a member causes no other lookup.
        let mut is_confirming = false;
        for Machine { address, .. } in self.all.values_mut() {
            // The name of a stopped container leads nowhere, and another one gets its address.
            if let Lookup::Failed = address.take_result() {
                address.forget();
            }
            if address.has_ip(ip) {
                if is_current(address, CONFIRMATION_LIFETIME, LOOKUP_TIMEOUT) {
                    return Some(true);
                }
                is_confirming = true;
            }
        }
        if is_confirming {
            return None;
        }
        // An earlier lookup may have missed a container that has just started.
        let mut is_final = true;
        for Machine { address, .. } in self.all.values_mut() {
            is_final &= is_current(address, Duration::ZERO, REFUSAL_TIMEOUT);
        }
        is_final.then_some(false)
    }
}

impl Machine {
    fn is_listed(&self) -> bool {
        self.is_in.contains(&true)
    }

    fn counts(&self, now: Instant) -> bool {
        self.is_listed() || now < self.dropped_at + FORMER_MEMBER_LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::mpsc::channel;

    use test_support::wait::until_some;

    use super::*;

    /// From this address of the documentation's range to another one. Nothing is sent there.
    fn from(last: u8) -> (IpAddr, IpAddr) {
        ([192, 0, 2, last].into(), [192, 0, 2, 100].into())
    }

    fn at(list: &Allowlist, last: u8, now: Instant) -> bool {
        until_some("the lookups end", || list.contains(from(last), now, now))
    }

    #[test]
    fn only_a_connection_from_this_machine_is_local() {
        for (ip, own, expected) in [
            ("127.0.0.1", "127.0.0.2", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.2", true),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.2", "192.0.2.1", false),
            ("127.0.0.6", "192.0.2.1", false),
        ] {
            let found = is_local(ip.parse().unwrap(), own.parse().unwrap());
            assert_eq!(found, expected, "{ip}");
        }
    }

    #[test]
    fn a_machine_counts_while_a_list_has_it_and_for_a_minute_more() {
        let list = Allowlist::default();
        list.set_peers(["192.0.2.1:1", "192.0.2.2:1"].into_iter());
        list.set_others(["192.0.2.2:1", "[::ffff:192.0.2.3]:1"].into_iter());
        list.set_peers([].into_iter());
        let found = |now| [1, 2, 3, 4].map(|last| at(&list, last, now));
        assert_eq!(found(Instant::now()), [true, true, true, false]);
        let later = Instant::now() + FORMER_MEMBER_LIFETIME;
        assert_eq!(found(later), [false, true, true, false]);
    }

    #[test]
    fn a_name_counts_with_its_present_address() {
        let address = Arc::new(Mutex::new(SocketAddr::new(from(1).0, 1)));
        let present = address.clone();
        let list = Allowlist::new(Resolver::new(move |_| Ok(vec![*present.lock().unwrap()])));
        list.set_peers(["pod:1"].into_iter());
        let start = Instant::now();
        assert!(at(&list, 1, start) && !at(&list, 2, start));

        address.lock().unwrap().set_ip(from(2).0);
        let later = start + 2 * CONFIRMATION_LIFETIME;
        assert!(!at(&list, 1, later), "another pod has the former address");
        assert!(at(&list, 2, later));
    }

    /// The peer on a new pod has dialed before its name led there, and a tool on that pod follows.
    #[test]
    fn a_lookup_from_before_a_connection_refuses_nobody() {
        let address = Arc::new(Mutex::new(SocketAddr::new(from(1).0, 1)));
        let present = address.clone();
        let list = Allowlist::new(Resolver::new(move |_| Ok(vec![*present.lock().unwrap()])));
        list.set_peers(["pod:1"].into_iter());
        let start = Instant::now();
        assert!(!at(&list, 2, start));

        address.lock().unwrap().set_ip(from(2).0);
        let since = start + Duration::from_millis(1);
        let now = since + MIN_LOOKUP_INTERVAL;
        assert_eq!(list.contains(from(2), since, since), None);
        assert!(until_some("the lookup ends", || list.contains(
            from(2),
            since,
            now
        )));
    }

    #[test]
    fn a_name_that_no_longer_resolves_admits_nobody() {
        let addresses = Arc::new(Mutex::new(vec![SocketAddr::new(from(1).0, 1)]));
        let present = addresses.clone();
        let list = Allowlist::new(Resolver::new(move |_| Ok(present.lock().unwrap().clone())));
        list.set_peers(["pod:1"].into_iter());
        let start = Instant::now();
        assert!(at(&list, 1, start));
        addresses.lock().unwrap().clear();
        assert!(!at(&list, 1, start + 2 * CONFIRMATION_LIFETIME));
    }

    #[test]
    fn a_lookup_that_hangs_delays_only_the_refusal_of_a_stranger() {
        let (_release, released) = channel::<()>();
        let released = Mutex::new(released);
        let list = Allowlist::new(Resolver::new(move |name| {
            if name == "hangs:1" {
                let _ = released.lock().unwrap().recv();
            }
            Ok(vec![SocketAddr::new(from(1).0, 1)])
        }));
        list.set_peers(["hangs:1", "answers:1"].into_iter());
        let now = Instant::now();
        assert!(at(&list, 1, now));
        assert_eq!(list.contains(from(2), now, now), None);
        let late = now + REFUSAL_TIMEOUT;
        assert_eq!(list.contains(from(2), now, late), Some(false));
    }
}
