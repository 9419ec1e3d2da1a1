//! Network partitions and packet loss.

use test_support::error::Fallible;
use test_support::network::{self, Fault, between};
use test_support::rng::Rng;

use super::{Nemesis, victim};
use crate::wait::sleep;
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    let kinds = [
        Kind::Isolate,
        Kind::Ring,
        Kind::Bridge,
        Kind::OneWay,
        Kind::Loss,
        Kind::Reset,
    ];
    kinds
        .into_iter()
        .map(|kind| Box::new(Partition(kind)) as Box<dyn Nemesis>)
        .collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Isolate,
    Ring,
    Bridge,
    OneWay,
    Loss,
    Reset,
}

struct Partition(Kind);

impl Nemesis for Partition {
    fn name(&self) -> &'static str {
        match self.0 {
            Kind::Isolate => "isolate",
            Kind::Ring => "ring",
            Kind::Bridge => "bridge",
            Kind::OneWay => "one-way",
            Kind::Loss => "packet-loss",
            Kind::Reset => "reset",
        }
    }

    fn description(&self) -> &'static str {
        match self.0 {
            Kind::Isolate => "one node, often the leader, is cut off from the others",
            Kind::Ring => "five nodes, each of which sees a different majority",
            Kind::Bridge => "two nodes can reach each other only through the third",
            Kind::OneWay => "some links lose all packets in one direction",
            Kind::Loss => "2 to 50 % of packets are lost, on all links or those of one node",
            Kind::Reset => "connections between nodes are reset repeatedly",
        }
    }

    fn missing_requirement(&self) -> Option<String> {
        network::missing_requirement()
    }

    fn nodes(&self) -> usize {
        if self.0 == Kind::Ring { 5 } else { 3 }
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let mut ids = Vec::from_iter(world.cluster().ids());
        let one = victim(world, rng);
        let others: Vec<usize> = ids.iter().copied().filter(|&id| id != one).collect();
        rng.shuffle(&mut ids);
        let span = rng.millis(300, 2000);
        match self.0 {
            Kind::Isolate => world.network.set(between(&[one], &others, Fault::Cut))?,
            Kind::Ring => {
                // Each node reaches its two neighbours: with itself, a majority of five.
                let apart = (0..ids.len()).flat_map(|at| {
                    let across = ids[(at + 2) % ids.len()];
                    between(&[ids[at]], &[across], Fault::Cut)
                });
                world.network.set(apart.collect::<Vec<_>>())?;
            }
            Kind::Bridge => {
                // `one`, often the leader, loses one of its two links.
                let other = others[rng.below(others.len())];
                world.network.set(between(&[one], &[other], Fault::Cut))?;
            }
            Kind::OneWay => {
                let links = match rng.below(4) {
                    0 => (0..3).map(|at| (ids[at], ids[(at + 1) % 3])).collect(),
                    1 => others.iter().map(|&other| (one, other)).collect(),
                    2 => others.iter().map(|&other| (other, one)).collect(),
                    _ => vec![(one, others[rng.below(others.len())])],
                };
                let links: Vec<(usize, usize)> = links;
                world
                    .network
                    .set(links.into_iter().map(|link| (link, Fault::Cut)))?;
            }
            Kind::Loss => {
                let percent = [2, 5, 10, 25, 50][rng.below(5)];
                let fault = Fault::Loss(percent);
                let some = if rng.flip() { ids.clone() } else { vec![one] };
                world.network.set(between(&some, &ids, fault))?;
            }
            Kind::Reset => {
                for _ in 0..1 + rng.below(5) {
                    let some = if rng.flip() { ids.clone() } else { vec![one] };
                    world.network.set(between(&some, &ids, Fault::Reset))?;
                    sleep(rng.millis(5, 250))?;
                    world.network.heal()?;
                    sleep(rng.millis(5, 250))?;
                }
                return Ok(());
            }
        }
        sleep(span)
    }
}
