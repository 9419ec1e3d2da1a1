//! Slow, fragmented and half-closed connections between nodes.

use std::io;
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::network::{self, Fault, HUB, RAFT_PORT, addr, between};
use test_support::proxy::{self, Proxy};
use test_support::rng::Rng;

use super::{Nemesis, victim};
use crate::cluster::TIMEOUT;
use crate::wait::{poll, sleep};
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    let kinds = [
        Kind::Delay,
        Kind::Throttle,
        Kind::Fragments,
        Kind::HalfClose,
        Kind::LateDelivery,
    ];
    let nemesis = |kind| Box::new(Link(kind)) as Box<dyn Nemesis>;
    kinds.into_iter().map(nemesis).collect()
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Delay,
    Throttle,
    Fragments,
    HalfClose,
    LateDelivery,
}

struct Link(Kind);

impl Link {
    fn faults(&self, rng: &mut Rng) -> proxy::Link {
        let mut link = proxy::Link::default();
        let mut max_delay_ms = 0;
        match self.0 {
            Kind::Delay => max_delay_ms = [5, 20, 60, 200][rng.below(4)],
            Kind::Throttle => link.bytes_per_second = Some([5_000, 20_000, 100_000][rng.below(3)]),
            Kind::Fragments => link.max_write_bytes = Some(1 + rng.below(3)),
            Kind::HalfClose => link.half_close_after = Some(rng.millis(100, 700)),
            Kind::LateDelivery => {
                max_delay_ms = 150 + rng.below(400) as u64;
                link.hang_up_after = Some(rng.millis(200, 700));
            }
        }
        link.delay = Duration::from_millis(max_delay_ms / 4);
        link.jitter_ms = max_delay_ms - max_delay_ms / 4;
        link
    }
}

/// The port of a directed link's proxy on the hub.
fn port(from: usize, to: usize) -> u16 {
    8000 + (from * 10 + to) as u16
}

/// The hosts are unaware of the proxy: `Fault::Redirect` sends their connections to it.
fn open_proxy((from, to): (usize, usize), faults: &proxy::Link, seed: u64) -> io::Result<Proxy> {
    let target = format!("{}:{RAFT_PORT}", addr(to));
    let target = target.parse().expect("a valid address");
    let link = proxy::Link {
        seed,
        ..faults.clone()
    };
    Proxy::open((HUB, port(from, to)), target, link)
}

impl Nemesis for Link {
    fn name(&self) -> &'static str {
        match self.0 {
            Kind::Delay => "delay",
            Kind::Throttle => "throttle",
            Kind::Fragments => "fragments",
            Kind::HalfClose => "half-close",
            Kind::LateDelivery => "late-delivery",
        }
    }

    fn description(&self) -> &'static str {
        match self.0 {
            Kind::Delay => {
                "every connection between nodes is delayed, each direction by its own amount"
            }
            Kind::Throttle => "connections between nodes carry 5 to 100 kB/s",
            Kind::Fragments => "connections between nodes deliver one to three bytes at a time",
            Kind::HalfClose => "one direction of a connection closes, the other stays open",
            Kind::LateDelivery => {
                "a connection is cut, and its data in flight arrives after the next one is established"
            }
        }
    }

    fn missing_requirement(&self) -> Option<String> {
        network::missing_requirement()
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let ids = Vec::from_iter(world.cluster().ids());
        let one = victim(world, rng);
        let every = rng.flip();
        let links: Vec<(usize, usize)> = ids
            .iter()
            .flat_map(|&from| ids.iter().map(move |&to| (from, to)))
            .filter(|&(from, to)| from != to && (every || from == one || to == one))
            .collect();
        let faults = self.faults(rng);
        let open = |link: &(usize, usize)| open_proxy(*link, &faults, rng.next());
        let proxies = links.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let redirect = |&(from, to): &(usize, usize)| ((from, to), Fault::Redirect(port(from, to)));
        // Existing connections have to end before the redirect applies: their next heartbeat gets a
        // reset.
        world.network.set(between(&ids, &ids, Fault::Reset))?;
        sleep(rng.millis(120, 200))?;
        world.network.set(links.iter().map(redirect))?;
        let is_used = |proxy: &Proxy| proxy.connections() > 0;
        let redirected = poll(TIMEOUT, || Ok(proxies.iter().any(is_used).then_some(())))?;
        redirected.ok_or_else(|| Error::Harness("no connection was redirected".to_owned()))?;
        sleep(rng.millis(700, 2500))?;
        world.network.heal()?;
        drop(proxies);
        Ok(())
    }
}
