//! Slow, fragmented and half-closed connections between nodes.

use test_support::error::{Error, Fallible};
use test_support::network::{self, Fault, between};
use test_support::rng::Rng;

use super::{Nemesis, victim};
use crate::cluster::TIMEOUT;
use crate::proxy::{LinkFaults, LinkProxies, port};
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
    fn faults(&self, rng: &mut Rng) -> LinkFaults {
        let none = LinkFaults::default();
        match self.0 {
            Kind::Delay => LinkFaults {
                delay_ms: [5, 20, 60, 200][rng.below(4)],
                ..none
            },
            Kind::Throttle => LinkFaults {
                bytes_per_second: Some([5_000, 20_000, 100_000][rng.below(3)]),
                ..none
            },
            Kind::Fragments => LinkFaults {
                max_chunk_bytes: Some(1 + rng.below(3)),
                ..none
            },
            Kind::HalfClose => LinkFaults {
                half_close_ms: Some(100 + rng.below(600) as u64),
                ..none
            },
            Kind::LateDelivery => LinkFaults {
                delay_ms: 150 + rng.below(400) as u64,
                hang_up_ms: Some(200 + rng.below(500) as u64),
                ..none
            },
        }
    }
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
        let ids = world.cluster().ids();
        let one = victim(world, rng);
        let every = rng.flip();
        let links: Vec<(usize, usize)> = ids
            .iter()
            .flat_map(|&from| ids.iter().map(move |&to| (from, to)))
            .filter(|&(from, to)| from != to && (every || from == one || to == one))
            .collect();
        let proxies = LinkProxies::open(&links, self.faults(rng), rng.next())?;
        let redirect = |&(from, to): &(usize, usize)| ((from, to), Fault::Redirect(port(from, to)));
        // Existing connections have to end before the redirect applies: their next heartbeat gets a
        // reset.
        world.network.set(between(&ids, &ids, Fault::Reset))?;
        sleep(rng.millis(120, 200))?;
        world.network.set(links.iter().map(redirect))?;
        let redirected = poll(TIMEOUT, || Ok((proxies.accepted() > 0).then_some(())))?;
        redirected.ok_or_else(|| Error::Harness("no connection was redirected".to_owned()))?;
        sleep(rng.millis(700, 2500))?;
        world.network.heal()?;
        drop(proxies);
        Ok(())
    }
}
