//! The clients of a site. They send commands and linearizable reads to any server that runs,
//! whatever history that has.

use std::collections::BTreeMap;

use crate::node::Consistency;
use crate::session::{Answer, Request};
use crate::sim::invariants::{Violation, violation};
use crate::sim::node::task::ALL_TASKS;
use crate::sim::site::Site;
use crate::sim::site::ledger::State;

/// The mean time between two requests.
const INTERVAL_US: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) next_us: u64,
    /// By the number of a request: when it began, and whether it is a command.
    begun_us: Vec<(u64, bool)>,
    /// By server: the begin of the latest request that it has answered, and the history of that
    /// answer.
    answered: BTreeMap<usize, (u64, usize)>,
}

impl Clients {
    pub(super) fn count(&self) -> u64 {
        self.begun_us.len() as u64
    }

    /// The history from which a server has answered a request that began at this time or later.
    pub(super) fn served(&self, at: usize, since_us: u64) -> Option<usize> {
        let (begun_us, history) = self.answered.get(&at)?;
        (*begun_us >= since_us).then_some(*history)
    }
}

impl Site<'_> {
    pub(super) fn on_client_time(&mut self) {
        self.clients.next_us = self.now_us + self.rng.around(INTERVAL_US);
        let at = self.rng.below(self.servers.len() as u64) as usize;
        let mut servers = (at..self.servers.len()).chain(0..at);
        if let Some(at) = servers.find(|at| self.servers[*at].running.is_some()) {
            // Some commands are longer than what other nodes would accept.
            let padding = self.rng.pick(&[0, 0, 0, 0, 100, 3_000]);
            match self.rng.below(10) {
                0 if self.plan.has_sessions => self.request(at, Request::Open, Some(0)),
                0..3 => self.request(at, Request::Plain, None),
                _ => self.request(at, Request::Plain, Some(padding)),
            }
        }
    }

    /// Sends a command with this padding to a server if it runs, or else a read. It may refuse
    /// both.
    pub(super) fn request(&mut self, at: usize, header: Request, padding: Option<usize>) {
        let Some(running) = &mut self.servers[at].running else {
            return;
        };
        let (number, mut bytes) = (self.clients.count(), Vec::new());
        self.clients.begun_us.push((self.now_us, padding.is_some()));
        if self.plan.has_sessions {
            header.encode(&mut bytes);
        }
        let (node, queue) = (&running.process.node, running.process.queue.id());
        match padding {
            Some(padding) => {
                if header == Request::Plain {
                    bytes.extend_from_slice(&number.to_le_bytes());
                    bytes.resize(bytes.len() + padding, 0);
                }
                drop(node.propose_to(queue, number, &bytes));
            }
            None => drop(node.read_to(queue, number, &bytes, Consistency::Linearizable)),
        }
        running.runnable = ALL_TASKS;
    }

    /// Takes the answers of a server, and checks them. Returns how many there were.
    pub(super) fn take_answers(&mut self, at: usize) -> Result<usize, Violation> {
        let running = self.servers[at].running.as_mut().expect("it runs");
        let (has_sessions, mut replies) = (self.plan.has_sessions, Vec::new());
        let count = running.process.queue.drain(usize::MAX, |answer| {
            let reply = match has_sessions.then(|| Answer::decode(answer.reply)) {
                _ if answer.result.is_err() => return,
                Some(Answer::Opened { .. }) => return,
                Some(Answer::Applied(reply)) => reply,
                _ => answer.reply,
            };
            replies.push((answer.tag, State::decode(reply)));
        });
        for (number, state) in replies {
            let Some(state) = state else {
                violation("replies are correct", format!("s{at}, request {number}"))?;
                continue;
            };
            let (begun_us, is_command) = self.clients.begun_us[number as usize];
            let history = self.check_answer(at, begun_us, state)?;
            if is_command {
                let of = &mut self.histories[history];
                of.is_written = true;
                of.written_count = of.written_count.min(state.count);
            }
            let latest = self.clients.answered.entry(at).or_default();
            *latest = (*latest).max((begun_us, history));
            self.counts.add("answers");
        }
        Ok(count)
    }
}
