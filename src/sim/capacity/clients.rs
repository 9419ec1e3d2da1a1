//! The clients of a testbed, and the record of their answers, by which the checks judge.

use std::collections::BTreeSet;

use crate::error::{ProposeError, RequestError};
use crate::node::Consistency;
use crate::request::completion_queue::CompletionQueue;
use crate::sim::capacity::Testbed;
use crate::sim::counts::Counts;
use crate::sim::nodes::Replica;
use crate::sim::rng::Rng;
use crate::sim::world::trace;

/// The mean pause of a waiting client after an answer, and after an error.
const THINK_US: u64 = 10_000;
const RETRY_US: u64 = 100_000;

/// The counter of the commands whose outcome is unknown.
pub(super) const UNKNOWN: &str = "answer: unknown";

#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Write { bytes: u64 },
    Read,
}

/// When the clients of each node send their requests.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pace {
    /// At this mean interval, whatever the answers are.
    Open { interval_us: u64 },
    /// Each of so many clients waits for its answer.
    Closed { clients: u64 },
    /// So many requests at once, and no more.
    Burst { requests: u64 },
}

#[derive(Clone, Copy, Debug)]
struct Client {
    at: Replica,
    request: Request,
    pace: Pace,
}

/// A request that has succeeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Success {
    pub(super) at: Replica,
    pub(super) begun_us: u64,
    pub(super) ended_us: u64,
}

#[derive(Debug)]
pub(super) struct Clients {
    all: Vec<Client>,
    /// The nodes that have clients, and since when.
    pub(super) loaded: Vec<(Replica, u64)>,
    /// The time of each client's next request, and its number.
    due: BTreeSet<(u64, usize)>,
    /// By the tag of a request: its client, and when it began.
    requests: Vec<(usize, u64)>,
    /// In the order of their ends.
    successes: Vec<Success>,
    pub(super) unanswered: u64,
    pub(super) counts: Counts,
    rng: Rng,
}

impl Clients {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            all: Vec::new(),
            loaded: Vec::new(),
            due: BTreeSet::new(),
            requests: Vec::new(),
            successes: Vec::new(),
            unanswered: 0,
            counts: Counts::default(),
            rng,
        }
    }

    /// Ends all loads.
    pub(super) fn stop(&mut self) {
        for client in &mut self.all {
            client.pace = Pace::Burst { requests: 0 };
        }
        self.due.clear();
        self.loaded.clear();
    }

    pub(super) fn request_count(&self) -> u64 {
        self.requests.len() as u64
    }

    pub(super) fn next_us(&self) -> u64 {
        self.due.first().map_or(u64::MAX, |due| due.0)
    }

    /// The successes that have ended after this time.
    pub(super) fn successes_since(&self, since_us: u64) -> &[Success] {
        let first = self.successes.partition_point(|it| it.ended_us <= since_us);
        &self.successes[first..]
    }

    pub(super) fn take_answers(&mut self, queue: &mut CompletionQueue, now_us: u64) {
        queue.drain(usize::MAX, |answer| {
            self.end(answer.tag, answer.result.err(), now_us)
        });
    }

    fn end(&mut self, tag: u64, error: Option<RequestError>, ended_us: u64) {
        let (client, begun_us) = self.requests[tag as usize];
        let Client { at, pace, .. } = self.all[client];
        self.unanswered -= 1;
        self.counts.add(match error {
            None => "answer: success",
            Some(RequestError::Propose(ProposeError::Busy)) => "answer: busy",
            Some(RequestError::Propose(ProposeError::Unknown)) => UNKNOWN,
            Some(_) => "answer: refused",
        });
        if error.is_none() {
            self.successes.push(Success {
                at,
                begun_us,
                ended_us,
            });
        }
        if let Pace::Closed { .. } = pace {
            let pause_us = self.rng.around(error.map_or(THINK_US, |_| RETRY_US));
            self.due.insert((ended_us + pause_us, client));
        }
    }
}

impl Testbed<'_> {
    /// Gives each node of these servers clients, which go on until the run ends.
    pub(super) fn add_load(&mut self, hosts: &[usize], request: Request, pace: Pace) {
        trace!(self, "load on hosts {hosts:?}: {request:?}, {pace:?}");
        for at in self.plan.nodes_of(hosts) {
            self.add_clients(at, request, pace);
        }
    }

    pub(super) fn add_clients(&mut self, at: Replica, request: Request, pace: Pace) {
        let (count, spread_us) = match pace {
            Pace::Open { interval_us } => (1, interval_us),
            Pace::Closed { clients } => (clients, RETRY_US),
            Pace::Burst { requests } => (requests, 1),
        };
        let clients = &mut self.clients;
        if !matches!(pace, Pace::Burst { .. }) {
            clients.loaded.push((at, self.now_us));
        }
        for _ in 0..count {
            let first_us = self.now_us + clients.rng.below(spread_us);
            clients.due.insert((first_us, clients.all.len()));
            clients.all.push(Client { at, request, pace });
        }
    }

    /// Sends the requests that are due.
    pub(super) fn run_clients(&mut self) {
        let (clients, now_us) = (&mut self.clients, self.now_us);
        while clients.next_us() <= now_us
            && let Some((_, client)) = clients.due.pop_first()
        {
            let Client { at, request, pace } = clients.all[client];
            if let Pace::Open { interval_us } = pace {
                let pause_us = clients
                    .rng
                    .between(interval_us * 9 / 10, interval_us * 11 / 10);
                clients.due.insert((now_us + pause_us, client));
            }
            let tag = clients.request_count();
            clients.requests.push((client, now_us));
            clients.unanswered += 1;
            let Some(running) = &mut self.servers[at.host].running else {
                clients.end(tag, Some(ProposeError::Stopped.into()), now_us);
                continue;
            };
            let process = &running.nodes.all[at.group].process;
            let (node, queue) = (&process.node, process.queue.id());
            let sent = match request {
                Request::Write { bytes } => {
                    let command = vec![0; bytes as usize];
                    node.propose_to(queue, tag, &command).map_err(Into::into)
                }
                Request::Read => {
                    let level = Consistency::Linearizable;
                    node.read_to(queue, tag, &[], level).map_err(Into::into)
                }
            };
            running.nodes.wake(at.group);
            if let Err(error) = sent {
                clients.end(tag, Some(error), now_us);
            }
        }
    }
}
