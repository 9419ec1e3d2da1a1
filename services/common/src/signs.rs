//! Reports the clients' signs of life to the leader, and finds out up to which time they count.
//!
//! The leader expires a client of which it does not hear, so a server may accept signs of life only
//! while its reports arrive. A report is *confirmed* when two things are known:
//!
//! 1. The leader's server has counted it, and has answered.
//! 2. No later leader was elected before the report was made ([`Node::commit_bound`]). One that is
//!    elected afterwards starts every timeout afresh.
//!
//! Neither needs an entry or a flush, once a leader has committed in its term. All times are those
//! of this server's clock.
//!
//! A *fence* is an empty report that travels behind the server's commands. Its answer shows that
//! they have reached the leader's log, unless they fail.
//!
//! ```text
//! list     kind u8 | key, 8 bytes | key | ...
//! report   0xF0 | number u64 | list or nothing
//! answer   0xF1 | number u64 | the keys that the leader has refused
//! ```
//!
//! A report and its answer bypass the consensus stage and all queued entries. The confirmation also
//! gives a commit index, which tells the server how old its state may be. The server judges that on
//! the threads that answer its clients.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use ringraft::status::Role;
use ringraft::watch::Watch;
use ringraft::{Index, Node, NodeId, Term};

use crate::health::Health;
use crate::timing::Timing;
use crate::watchdog::Watchdog;

const REPORT: u8 = 0xF0;
const ANSWER: u8 = 0xF1;
/// A message has 16 KiB of keys at most.
const MAX_KEYS: usize = 2048;
/// A poll sends no further message after these bytes, so that heartbeats find free capacity in
/// their lane.
const MAX_POLL_BYTES: usize = 96 << 10;
/// With so many messages in flight, signs of life gather for a later report.
const MAX_IN_FLIGHT: usize = 64;
/// The commit bounds that a server keeps: those of more polls than it takes to become stale.
const MAX_UNAPPLIED: usize = 1024;
/// A message without an answer is repeated after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A server is unconfirmed after this time, or four election timeouts.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(4);
/// A server is stale after this time, or four election timeouts. It outlasts several slow flushes.
const STALE_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer time between two polls is a pause of the server, after which it has time to catch up.
const MAX_POLL_GAP: Duration = Duration::from_secs(1);

/// Names a session, an instance or the like.
pub type Key = [u8; 8];

/// One server's end of the reports. It takes all messages of its node. If its polls end, the
/// node gives up the leadership (`watchdog.rs`).
#[derive(Debug)]
pub struct Reporter {
    node: Node,
    watch: Watch,
    health: Health,
    watchdog: Watchdog,
    timing: Timing,
    /// The receiver of the messages in flight.
    leader: Option<(NodeId, Term)>,
    /// The signs of life for the next report, by their kind.
    gathered: BTreeMap<u8, HashSet<Key>>,
    in_flight: VecDeque<Message>,
    /// Begins at random, so that an answer to an earlier process confirms nothing.
    last_number: u64,
    /// The time of the last report.
    reported: Instant,
    confirmed: Progress,
    /// Commit bounds whose indexes this node has yet to apply.
    unapplied: VecDeque<(Instant, Index)>,
    current: Progress,
    polled: Instant,
    /// The fences in flight, the oldest first.
    fences: VecDeque<Fence>,
    ordered: Instant,
}

#[derive(Debug)]
struct Message {
    number: u64,
    list: Vec<u8>,
    /// The time of its report.
    made: Instant,
    /// The report has no further message.
    is_last: bool,
    sent: Option<Instant>,
    is_answered: bool,
}

#[derive(Debug)]
struct Fence {
    number: u64,
    sent: Instant,
}

/// A time that only advances.
#[derive(Clone, Copy, Debug)]
struct Progress {
    time: Instant,
    /// Leaves out the pauses of the server.
    age: Duration,
}

impl Progress {
    fn advance(&mut self, time: Instant, now: Instant) {
        self.time = self.time.max(time);
        self.age = self.age.min(now.saturating_duration_since(time));
    }
}

impl Reporter {
    /// `timing` is that of the node.
    pub fn new(node: &Node, timing: Timing) -> Self {
        let now = Instant::now();
        let start = Progress {
            time: now,
            age: Duration::ZERO,
        };
        let watchdog = Watchdog::start(timing, Some(node.clone()));
        Self {
            node: node.clone(),
            watch: node.watch(),
            health: Health::new(
                node,
                watchdog.liveness(),
                timing.request_timeout(UNCONFIRMED_TIMEOUT),
            ),
            watchdog,
            timing,
            leader: None,
            gathered: BTreeMap::new(),
            in_flight: VecDeque::new(),
            last_number: RandomState::new().hash_one(()) >> 1,
            reported: now,
            confirmed: start,
            unapplied: VecDeque::new(),
            current: start,
            polled: now,
            fences: VecDeque::new(),
            ordered: now,
        }
    }

    /// The server's health, which the polls keep up to date.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// The signs of life that were reported up to this time count, except for refused ones.
    pub fn confirmed(&self) -> Instant {
        self.confirmed.time
    }

    /// This node has applied all that was committed up to this time.
    pub fn current(&self) -> Instant {
        self.current.time
    }

    /// The commands that were proposed up to this time precede all that any server proposes from
    /// now on, or fail.
    pub fn ordered(&self) -> Instant {
        self.ordered
    }

    /// Sends a fence, whose answer advances [`ordered`](Self::ordered) to `now`. It may be lost.
    pub fn send_fence(&mut self, now: Instant) {
        if self.fences.len() == MAX_IN_FLIGHT {
            self.fences.pop_front();
        }
        self.last_number += 1;
        self.fences.push_back(Fence {
            number: self.last_number,
            sent: now,
        });
        let _ = self
            .node
            .message_leader(&encode(REPORT, self.last_number, &[]));
    }

    /// Whether there is another server. One that is alone counts every sign of life itself, and is
    /// never stale.
    pub fn has_peers(&self) -> bool {
        self.node.members().list.len() > 1
    }

    /// Adds signs of life to the next report. `kind` is below 0xF0.
    pub fn add(&mut self, kind: u8, keys: impl IntoIterator<Item = Key>) {
        debug_assert!(kind < REPORT);
        self.gathered.entry(kind).or_default().extend(keys);
    }

    /// Makes a report, for which all signs of life up to `now` were added. Call it several times a
    /// second, also without any.
    pub fn report(&mut self, now: Instant) {
        self.reported = now;
        if self.leader.is_none() || self.in_flight.len() >= MAX_IN_FLIGHT {
            return;
        }
        let mut lists = Vec::new();
        for (kind, keys) in std::mem::take(&mut self.gathered) {
            let list = |keys: &[Key]| [&[kind], keys.as_flattened()].concat();
            lists.extend(Vec::from_iter(keys).chunks(MAX_KEYS).map(list));
        }
        let last = (lists.pop().unwrap_or_default(), true);
        for (list, is_last) in lists.into_iter().map(|it| (it, false)).chain([last]) {
            self.last_number += 1;
            self.in_flight.push_back(Message {
                number: self.last_number,
                list,
                made: now,
                is_last,
                sent: None,
                is_answered: false,
            });
        }
    }

    /// Sends and receives, and returns the keys that the leader has refused. Call it at least as
    /// often as [`report`](Self::report).
    ///
    /// On the leader, `count` gets each list and each other message with its sender, and returns
    /// the keys that it refuses.
    pub fn poll(&mut self, count: impl FnMut(NodeId, &[u8]) -> Vec<Key>) -> Vec<Key> {
        // In this order, the bound seems no younger than it is, and is not that of a later leader.
        let now = Instant::now();
        let bound = self.node.commit_bound();
        let state = self.watch.state();
        let bound = bound.and_then(|(age, index)| Some((now.checked_sub(age)?, index)));
        self.follow(state.leader.map(|id| (id, state.term)));
        if let Some(leader) = state.leader {
            self.send(leader, now);
            if bound.is_none_or(|(time, _)| time < self.reported) {
                self.node.renew_commit_bound();
            }
        }
        let refused = self.receive(state.role == Role::Leader, count);
        self.measure(bound, now);
        self.watchdog.feed();
        refused
    }

    /// A new leader gets all that is not confirmed.
    fn follow(&mut self, leader: Option<(NodeId, Term)>) {
        if std::mem::replace(&mut self.leader, leader) == leader {
            return;
        }
        for message in std::mem::take(&mut self.in_flight) {
            if let Some((kind, keys)) = message.list.split_first() {
                self.add(*kind, keys.as_chunks().0.iter().copied());
            }
        }
        self.report(self.reported);
    }

    fn send(&mut self, leader: NodeId, now: Instant) {
        let is_due = |it: &&mut Message| {
            !it.is_answered && it.sent.is_none_or(|sent| sent + REPEAT_INTERVAL <= now)
        };
        let mut bytes = 0;
        for message in self.in_flight.iter_mut().filter(is_due) {
            let report = encode(REPORT, message.number, &message.list);
            if self.node.message_member(leader, &report) != Ok(true) {
                return; // The next poll tries again.
            }
            message.sent = Some(now);
            bytes += report.len();
            if bytes >= MAX_POLL_BYTES {
                break;
            }
        }
    }

    fn receive(
        &mut self,
        leads: bool,
        mut count: impl FnMut(NodeId, &[u8]) -> Vec<Key>,
    ) -> Vec<Key> {
        let mut refused = Vec::new();
        while let Some((from, message)) = self.node.next_message() {
            match decode(&message) {
                Some((ANSWER, number, keys)) => {
                    if let Some(asked) = self.in_flight.iter_mut().find(|it| it.number == number) {
                        asked.is_answered = true;
                        refused.extend_from_slice(keys.as_chunks().0);
                    } else if let Some(at) = self.fences.iter().position(|it| it.number == number) {
                        self.ordered = self.fences[at].sent;
                        self.fences.drain(..=at);
                    }
                }
                _ if !leads => {}
                Some((REPORT, number, list)) => {
                    let answer = encode(ANSWER, number, count(from, list).as_flattened());
                    // If it is lost, the report is repeated.
                    let _ = self.node.message_member(from, &answer);
                }
                _ => drop(count(from, &message)),
            }
        }
        refused
    }

    fn measure(&mut self, bound: Option<(Instant, Index)>, now: Instant) {
        let passed = (now - std::mem::replace(&mut self.polled, now)).min(MAX_POLL_GAP);
        self.confirmed.age += passed;
        self.current.age += passed;
        let is_covered = |it: &Message| bound.is_some_and(|(time, _)| it.made <= time);
        while let Some(first) = self.in_flight.front()
            && first.is_answered
            && is_covered(first)
        {
            if first.is_last {
                self.confirmed.advance(first.made, now);
            }
            self.in_flight.pop_front();
        }
        let is_new = |(_, index): &(Instant, Index)| {
            self.unapplied.back().is_none_or(|last| last.1 < *index)
        };
        if self.unapplied.len() < MAX_UNAPPLIED {
            self.unapplied.extend(bound.filter(is_new));
        }
        let applied = self.node.applied();
        while let Some(&(time, index)) = self.unapplied.front()
            && index <= applied
        {
            self.current.advance(time, now);
            self.unapplied.pop_front();
        }
        let left = |progress: Progress, usual| {
            self.timing
                .request_timeout(usual)
                .saturating_sub(progress.age)
        };
        self.health
            .set_confirmed_for(left(self.confirmed, UNCONFIRMED_TIMEOUT));
        self.health
            .set_stale(left(self.current, STALE_TIMEOUT).is_zero() && self.has_peers());
    }
}

fn encode(kind: u8, number: u64, rest: &[u8]) -> Vec<u8> {
    [&[kind][..], &number.to_le_bytes(), rest].concat()
}

fn decode(message: &[u8]) -> Option<(u8, u64, &[u8])> {
    let (kind, rest) = message.split_first()?;
    let (number, rest) = rest.split_first_chunk()?;
    Some((*kind, u64::from_le_bytes(*number), rest))
}
