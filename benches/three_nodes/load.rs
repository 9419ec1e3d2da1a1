//! A load generator on one thread, for one group or many.
//!
//! A closed loop keeps a number of commands in flight. An open loop sends them at a fixed rate, and measures each from its planned
//! start: a closed loop would stop sending while the cluster stalls, and so hide the stall.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use ringraft::session::{Answer, MAX_WINDOW, SequenceTracker, Session};
use ringraft::{CompletionQueue, Driver, Node, ProposeError};

/// The most commands of one call.
const BATCH: usize = 1024;
/// The longest sleep: while replies are awaited, and before a refused command is proposed again.
const LONGEST_SLEEP: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Must be used on the thread that has made it. After a change of the leader, its nodes forward the commands.
pub struct Load {
    clients: Vec<Client>,
    /// Tags and commands of a call. All commands are the same.
    batch: Vec<(u64, &'static [u8])>,
    payload: &'static [u8],
    /// The most commands in flight for each group.
    inflight: u64,
    /// Times are nanoseconds since this.
    epoch: Instant,
    /// In an open loop: the time between two commands of a group.
    interval_ns: Option<f64>,
    driver: Option<Driver>,
    /// Proposes each command with a call of its own. Sessions always do.
    pub single_calls: bool,
    /// Commands that were committed, and their latency.
    pub done: u64,
    pub latency: Histogram<u64>,
    /// Commands that were accepted and then failed, for example because the leader changed.
    pub failed: u64,
}

/// The load on one group.
struct Client {
    node: Node,
    completions: CompletionQueue,
    /// Without it, the tag of a command is its start time.
    session: Option<InSession>,
    sent: u64,
    answered: u64,
}

/// The tag of a command is its sequence number.
struct InSession {
    tracker: SequenceTracker,
    command: Vec<u8>,
    /// Start times, by the sequence number's place in the window.
    started_ns: Vec<u64>,
}

impl std::fmt::Debug for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Load {{ {} done }}", self.done)
    }
}

impl Load {
    pub fn new(node: &Node, payload: usize, inflight: usize) -> Self {
        Self::on_groups([node], payload, inflight)
    }

    /// With `inflight` commands for each of these groups.
    pub(super) fn on_groups<'a>(
        nodes: impl IntoIterator<Item = &'a Node>,
        payload: usize,
        inflight: usize,
    ) -> Self {
        Self {
            clients: nodes.into_iter().map(Client::new).collect(),
            batch: Vec::with_capacity(BATCH),
            payload: vec![0x5a; payload].leak(),
            inflight: inflight as u64,
            epoch: Instant::now(),
            interval_ns: None,
            driver: None,
            single_calls: false,
            done: 0,
            latency: Histogram::new_with_bounds(1, 600_000_000_000, 3).expect("sound bounds"),
            failed: 0,
        }
    }

    /// Like [`new`](Self::new), but sends the commands in a session. The cluster must have sessions.
    pub fn in_session(node: &Node, payload: usize, inflight: usize) -> Self {
        assert!(inflight < MAX_WINDOW as usize, "beyond any window");
        let session = Session::open([node.clone()], Duration::from_secs(10));
        let mut load = Self::new(node, payload, inflight);
        load.clients[0].session = Some(InSession {
            tracker: session.expect("a session is opened").into_tracker(),
            command: Vec::new(),
            started_ns: vec![0; MAX_WINDOW as usize],
        });
        load
    }

    /// Polls the host of its nodes itself, between proposals and replies.
    pub(super) fn drive(&mut self, driver: Driver) {
        self.driver = Some(driver);
    }

    /// Makes it an open loop with this many commands per second for all groups together. Waits for the commands in flight, and
    /// begins a new schedule.
    pub fn set_rate(&mut self, per_second: u64) {
        self.finish();
        for client in &mut self.clients {
            (client.sent, client.answered) = (0, 0);
        }
        self.interval_ns = Some(1e9 * self.clients.len() as f64 / per_second as f64);
        self.epoch = Instant::now();
    }

    /// In an open loop: the commands whose time has come, and that were not sent.
    pub fn unsent(&self) -> u64 {
        let planned = self.planned(self.now_ns()).unwrap_or(0);
        let clients = self.clients.iter();
        clients.map(|it| planned.saturating_sub(it.sent)).sum()
    }

    /// The status of each node that gets commands.
    pub fn status(&self) -> Vec<ringraft::Status> {
        self.clients.iter().map(|it| it.node.status()).collect()
    }

    /// Proposes what is due, then takes the replies. Sleeps if there are none.
    pub fn poll(&mut self) {
        let longest_sleep = self.propose();
        self.take_replies(longest_sleep);
    }

    /// Waits for the commands in flight.
    pub fn finish(&mut self) {
        while self.clients.iter().any(|it| it.answered < it.sent) {
            self.take_replies(LONGEST_SLEEP);
        }
    }

    fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    /// In an open loop: how many commands each group should have got by then.
    fn planned(&self, now_ns: u64) -> Option<u64> {
        self.interval_ns.map(|it| (now_ns as f64 / it) as u64 + 1)
    }

    /// Returns how long no further command is due, unless a reply makes room.
    fn propose(&mut self) -> Duration {
        let (now_ns, mut longest_sleep) = (self.now_ns(), LONGEST_SLEEP);
        let (planned, interval_ns) = (self.planned(now_ns), self.interval_ns);
        let start_ns = |number: u64| interval_ns.map_or(now_ns, |it| (number as f64 * it) as u64);
        for client in &mut self.clients {
            let room_ends = client.answered + self.inflight;
            let end = planned.map_or(room_ends, |planned| planned.min(room_ends));
            while client.sent < end {
                let accepted = if self.single_calls || client.session.is_some() {
                    client.propose_one(start_ns(client.sent), self.payload)
                } else {
                    let numbers = client.sent..end.min(client.sent + BATCH as u64);
                    self.batch.clear();
                    self.batch
                        .extend(numbers.map(|it| (start_ns(it), self.payload)));
                    client
                        .node
                        .propose_many_to(client.completions.id(), &self.batch)
                };
                match accepted {
                    Ok(count) => client.sent += count as u64,
                    Err(ProposeError::Busy | ProposeError::NotLeader { .. }) => {
                        longest_sleep = longest_sleep.min(RETRY_PAUSE);
                        break;
                    }
                    Err(error) => panic!("proposing: {error}"),
                }
            }
            if planned.is_some() && client.sent == end && end < room_ends {
                let until_next = Duration::from_nanos(start_ns(end).saturating_sub(now_ns));
                longest_sleep = longest_sleep.min(until_next);
            }
        }
        longest_sleep
    }

    fn take_replies(&mut self, longest_sleep: Duration) {
        if let Some(driver) = &mut self.driver {
            driver.poll();
        }
        if self.drain() > 0 {
            return;
        }
        match &mut self.driver {
            // A driver sleeps for whole milliseconds.
            Some(_) if longest_sleep < RETRY_PAUSE => std::thread::yield_now(),
            Some(driver) => driver.wait(longest_sleep),
            None => sleep_until_reply(&mut self.clients, longest_sleep),
        }
    }

    fn drain(&mut self) -> u64 {
        let mut count = 0;
        for client in &mut self.clients {
            let session = &mut client.session;
            // An answer may arrive during the drain, so the clock is read again for every few of them.
            let (mut seen, mut now_ns) = (0, 0);
            client.completions.drain(usize::MAX, |completion| {
                if seen % 64 == 0 {
                    now_ns = self.epoch.elapsed().as_nanos() as u64;
                }
                seen += 1;
                let started_ns = match session {
                    Some(session) => session.answered(completion.tag),
                    None => completion.tag,
                };
                if completion.result.is_err() {
                    self.failed += 1;
                    return;
                }
                if session.is_some() {
                    let answer = Answer::decode(completion.reply);
                    assert!(matches!(answer, Answer::Applied(_)), "{answer:?}");
                }
                self.latency.saturating_record(now_ns - started_ns);
                self.done += 1;
            });
            client.answered += seen;
            count += seen;
        }
        count
    }
}

/// Sleeps unless one of the groups has a reply. A reply in any of them ends the sleep.
fn sleep_until_reply(clients: &mut [Client], longest: Duration) {
    match clients {
        [] => std::thread::park_timeout(longest),
        [first, rest @ ..] => {
            first.completions.sleep(|| sleep_until_reply(rest, longest));
        }
    }
}

impl Client {
    fn new(node: &Node) -> Self {
        let thread = std::thread::current();
        let completions = node.completion_queue(move || thread.unpark());
        Self {
            node: node.clone(),
            completions: completions.expect("a completion queue is free"),
            session: None,
            sent: 0,
            answered: 0,
        }
    }

    /// Returns the number of accepted commands, which is one.
    fn propose_one(&mut self, start_ns: u64, payload: &[u8]) -> Result<usize, ProposeError> {
        let queue = self.completions.id();
        let Some(session) = &mut self.session else {
            return self.node.propose_to(queue, start_ns, payload).map(|()| 1);
        };
        let sequence = session.tracker.allocate().ok_or(ProposeError::Busy)?;
        session.started_ns[sequence as usize % MAX_WINDOW as usize] = start_ns;
        session.command.clear();
        session.tracker.encode(sequence, &mut session.command);
        session.command.extend_from_slice(payload);
        let proposed = self.node.propose_to(queue, sequence, &session.command);
        // A refused command is sent again under another number.
        proposed
            .map(|()| 1)
            .inspect_err(|_| session.tracker.ack(sequence))
    }
}

impl InSession {
    /// Returns the start time of the command.
    fn answered(&mut self, sequence: u64) -> u64 {
        self.tracker.ack(sequence);
        self.started_ns[sequence as usize % MAX_WINDOW as usize]
    }
}
