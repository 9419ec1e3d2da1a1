//! Breadth-first search over all states of the model, so a counterexample is a shortest one.

use std::collections::{HashSet, VecDeque};
use std::fmt::{self, Write};

use crate::fingerprint::fingerprint;
use crate::nodes::{self, Step};
use crate::operator::{self, Move};
use crate::promises;
use crate::rules::Rules;
use crate::world::{Location, World};

/// The number of the promise that the advice ends well.
pub const ADVICE: u8 = 6;

#[derive(Clone, Copy, Debug)]
enum Event {
    Nodes(Step),
    Operator(Move),
}

/// The kinds of moves that the operator makes.
#[derive(Clone, Copy)]
pub struct Moves {
    pub name: &'static str,
    pub allows: fn(&Move) -> bool,
}

#[derive(Clone, Copy)]
pub struct Model {
    pub rules: Rules,
    pub node_count: usize,
    /// The last node is a learner.
    pub has_learner: bool,
    /// See [`World::keeps_house`].
    pub keeps_house: bool,
    pub move_count: u8,
    /// See [`World::faults_left`].
    pub fault_count: Option<u8>,
    /// All initial members have connected before anything else happens, which saves most states of
    /// a large group.
    pub starts_connected: bool,
    pub moves: Moves,
    /// The promises to check, from 1 to 5, and [`ADVICE`].
    pub promises: &'static [u8],
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = if self.starts_connected {
            " connected"
        } else {
            ""
        };
        let faults = self
            .fault_count
            .map_or("any".into(), |count| count.to_string());
        let (nodes, moves, kinds) = (self.node_count, self.move_count, self.moves.name);
        let learner = if self.has_learner { ", a learner" } else { "" };
        let house = if self.keeps_house {
            ", housekeeping"
        } else {
            ""
        };
        write!(
            f,
            "{nodes}{start} nodes{learner}{house}, {moves} moves ({kinds}), {faults} faults"
        )
    }
}

impl Model {
    pub fn with_faults(self, fault_count: Option<u8>) -> Self {
        Self {
            fault_count,
            ..self
        }
    }

    pub fn connected(self) -> Self {
        Self {
            starts_connected: true,
            ..self
        }
    }

    pub fn with_learner(self) -> Self {
        Self {
            has_learner: true,
            ..self
        }
    }

    pub fn with_housekeeping(self) -> Self {
        Self {
            keeps_house: true,
            ..self
        }
    }

    /// Returns the number of states, or a counterexample.
    pub fn search(&self) -> Result<usize, String> {
        let start = self.start();
        let mut seen = HashSet::from([fingerprint(&start)]);
        // For each state: its parent, and which of the parent's successors it is.
        let mut parents = vec![(0_u32, 0_u16)];
        let mut queue = VecDeque::from([start]);
        let mut state = 0;
        while let Some(world) = queue.pop_front() {
            let (successors, result) = self.expand(&world);
            if let Err(text) = result {
                return Err(self.trace(&parents, state) + &text);
            }
            for (choice, (_, next)) in successors.into_iter().enumerate() {
                if seen.insert(fingerprint(&next)) {
                    parents.push((state, choice as u16));
                    queue.push_back(next);
                }
            }
            state += 1;
        }
        Ok(seen.len())
    }

    fn start(&self) -> World {
        let mut world = World::new(self.node_count, self.move_count, self.fault_count);
        world.voter_count -= usize::from(self.has_learner);
        world.keeps_house = self.keeps_house;
        for id in 0..self.node_count {
            world.disks.push(world.initial_member(id as u8));
        }
        if self.starts_connected {
            for b in 0..self.node_count {
                for a in 0..b {
                    world = nodes::take(&self.rules, &world, &[], Step::Connect(a, b));
                }
            }
        }
        world
    }

    /// The successors of a state, and whether the state and its steps keep the promises.
    fn expand(&self, world: &World) -> (Vec<(Event, World)>, Result<(), String>) {
        let rules = &self.rules;
        let leaders = nodes::leaders(rules, world);
        let mut successors = Vec::new();
        let mut result = Ok(());
        let mut check = |promise, step: Option<Step>, outcome: &dyn Fn() -> Result<(), String>| {
            if result.is_ok() && self.promises.contains(&promise) {
                let step = || step.map_or(String::new(), |step| format!("{step:?}\n"));
                result = outcome().map_err(|text| format!("{}promise {promise}: {text}", step()));
            }
        };
        let mut unconnected = Vec::new();
        let (mut have_judged, mut have_replicated) = (true, true);
        for (step, is_fair) in nodes::steps(rules, world, &leaders) {
            let next = nodes::take(rules, world, &leaders, step);
            if next.disks == world.disks
                && next.acknowledged == world.acknowledged
                && next.committed.iter().all(|it| world.committed.contains(it))
            {
                continue;
            }
            match step {
                Step::Meet(..) => {
                    have_judged &=
                        !is_fair || next.select(|at, disk| disk.stop != world.disks[at].stop) == 0;
                    check(2, Some(step), &|| {
                        promises::spares_holders(world, step, &next)
                    });
                }
                Step::Connect(a, b) => unconnected.push(1 << a | 1 << b),
                Step::Restart(_) => {}
                _ => have_replicated &= !is_fair,
            }
            check(1, Some(step), &|| promises::keeps_commands(world, &next));
            successors.push((Event::Nodes(step), next));
        }
        check(2, None, &|| {
            promises::majorities_serve(world, &leaders, &unconnected)
        });
        check(3, None, &|| promises::copies_do_not_split(world, &leaders));
        check(4, None, &|| promises::both_refuse(rules, world));
        if have_judged {
            check(5, None, &|| promises::yields_to_data(world, &leaders));
        }
        // Every other state leads to such a state when nothing fails.
        if have_judged && have_replicated {
            check(ADVICE, None, &|| promises::recovers(rules, world));
        }
        for action in operator::errors(world)
            .into_iter()
            .filter(self.moves.allows)
        {
            let mut next = world.clone();
            next.moves_left -= u8::from(!action.is_free());
            operator::make(&mut next, action);
            successors.push((Event::Operator(action), next));
        }
        (successors, result)
    }

    /// The events that lead to a state, and its directories.
    fn trace(&self, parents: &[(u32, u16)], mut state: u32) -> String {
        let mut choices = Vec::new();
        while state != 0 {
            let (parent, choice) = parents[state as usize];
            choices.push(choice);
            state = parent;
        }
        let mut text = String::from("Numbers are directories, and sets are bit masks.\n");
        let mut world = self.start();
        for &choice in choices.iter().rev() {
            let event;
            (event, world) = self.expand(&world).0.swap_remove(choice.into());
            match event {
                Event::Nodes(step) => writeln!(text, "{step:?}").unwrap(),
                Event::Operator(action) => writeln!(text, "operator: {action:?}").unwrap(),
            }
        }
        for (at, disk) in world
            .disks
            .iter()
            .enumerate()
            .filter(|(_, disk)| disk.place != Location::Destroyed)
        {
            let (log, history) = (&disk.log, disk.history());
            let slots = &log.slots[..self.node_count];
            let addresses = &log.addresses[..self.node_count];
            writeln!(
                text,
                "  {at}: node {} {:?} {:?} {history:x?} version {} commands {:b} {slots:?} {addresses:?} {:?}",
                disk.id, disk.address, disk.place, log.version, log.commands, disk.stop
            )
            .unwrap();
        }
        text
    }
}
