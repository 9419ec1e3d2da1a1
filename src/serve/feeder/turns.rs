//! The loop of the feeder's thread. The connections take turns, one batch each. A fetch at the end
//! of the feed is *idle*: it costs nothing until an entry is applied or its time is over.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::task::{Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use ringraft_session::wire::Outcome;

use crate::node::Node;
use crate::serve::answers::Tag;
use crate::serve::feeder::fetch::{Fetched, OpenFetch, Step};
use crate::serve::feeder::hold::HoldChange;
use crate::serve::feeder::replies::Replies;

/// The most orders between two turns.
const TURN_ORDERS: usize = 256;
/// A fetch may be answered so much late, so that one search finds many whose time is over.
const DEADLINE_SLACK: Duration = Duration::from_millis(10);

/// A message of the event loop.
pub(super) enum Order {
    Serve(Tag, Job),
    Cancel(Tag),
    Pause { connection: usize, is_paused: bool },
    Close { connection: usize },
}

pub(super) enum Job {
    Fetch(Box<OpenFetch>),
    Hold(HoldChange),
}

/// The requests of one connection.
#[derive(Default)]
struct Queue {
    ready: VecDeque<(Tag, Job)>,
    idle: Vec<(Tag, Box<OpenFetch>)>,
    is_paused: bool,
}

struct Turns<'a> {
    node: &'a Node,
    answer: &'a dyn Fn(Fetched),
    /// By the numbers of their connections.
    queues: BTreeMap<usize, Queue>,
    /// When the idle fetches are searched for those whose time is over.
    due: Option<Instant>,
    replies: Replies,
}

/// The waker of all subscriptions.
struct Applied {
    has_news: AtomicBool,
    thread: Thread,
}

impl Wake for Applied {
    fn wake(self: Arc<Self>) {
        if !self.has_news.swap(true, Ordering::AcqRel) {
            self.thread.unpark();
        }
    }
}

pub(super) fn run(node: &Node, orders: &Receiver<Order>, answer: &dyn Fn(Fetched)) {
    let applied = Arc::new(Applied {
        has_news: AtomicBool::new(false),
        thread: thread::current(),
    });
    let waker = Waker::from(applied.clone());
    let mut turns = Turns {
        node,
        answer,
        queues: BTreeMap::new(),
        due: None,
        replies: Replies::default(),
    };
    loop {
        let mut has_worked = false;
        for _ in 0..TURN_ORDERS {
            match orders.try_recv() {
                Ok(order) => turns.take(order),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return,
            }
            has_worked = true;
        }
        let (now, has_news) = (
            Instant::now(),
            applied.has_news.swap(false, Ordering::AcqRel),
        );
        if has_news || turns.due.is_some_and(|due| due <= now) {
            turns.resume_idle(|fetch| has_news || fetch.deadline <= now);
        }
        has_worked |= turns.serve(now, &waker);
        let expiry = turns.replies.expire(now);
        // An answer that has waited for room may have used up an unpark.
        if !has_worked {
            match turns.due.into_iter().chain(expiry).min() {
                Some(due) => thread::park_timeout(due.saturating_duration_since(now)),
                None => thread::park(),
            }
        }
    }
}

impl Turns<'_> {
    fn take(&mut self, order: Order) {
        match order {
            Order::Serve(tag, job) => self.queue(tag.connection()).ready.push_back((tag, job)),
            Order::Cancel(tag) => self.cancel(tag.connection(), |other| other.0 == tag.0),
            Order::Pause {
                connection,
                is_paused,
            } => self.queue(connection).is_paused = is_paused,
            Order::Close { connection } => {
                self.cancel(connection, |_| true);
                self.queues.remove(&connection);
            }
        }
    }

    fn queue(&mut self, connection: usize) -> &mut Queue {
        self.queues.entry(connection).or_default()
    }

    fn cancel(&mut self, connection: usize, is_cancelled: impl Fn(Tag) -> bool) {
        let answer = self.answer;
        let stays = |tag| {
            let ends = is_cancelled(tag);
            if ends {
                answer(Fetched::text(tag, Outcome::Unavailable, "cancelled"));
            }
            !ends
        };
        let queue = self.queue(connection);
        queue.ready.retain(|(tag, _)| stays(*tag));
        queue.idle.retain(|(tag, _)| stays(*tag));
    }

    fn resume_idle(&mut self, is_due: impl Fn(&OpenFetch) -> bool) {
        for Queue { ready, idle, .. } in self.queues.values_mut() {
            let due = idle.extract_if(.., |(_, fetch)| is_due(fetch));
            ready.extend(due.map(|(tag, fetch)| (tag, Job::Fetch(fetch))));
        }
        let idle = self.queues.values().flat_map(|queue| &queue.idle);
        self.due = idle
            .map(|(_, fetch)| fetch.deadline)
            .min()
            .map(|first| first + DEADLINE_SLACK);
    }

    /// Gives each connection a turn. Returns whether one had a use for it.
    fn serve(&mut self, now: Instant, waker: &Waker) -> bool {
        let mut has_worked = false;
        for queue in self.queues.values_mut().filter(|queue| !queue.is_paused) {
            match queue.ready.pop_front() {
                None => continue,
                Some((tag, Job::Hold(change))) => (self.answer)(change.apply(tag, self.node)),
                Some((tag, Job::Fetch(mut fetch))) => {
                    match fetch.step(tag, self.node, &mut self.replies, now, waker) {
                        Step::Answered(fetched) => (self.answer)(fetched),
                        Step::Ready => queue.ready.push_back((tag, Job::Fetch(fetch))),
                        Step::Idle => {
                            let due = fetch.deadline + DEADLINE_SLACK;
                            self.due = Some(self.due.map_or(due, |other| other.min(due)));
                            queue.idle.push((tag, fetch));
                        }
                    }
                }
            }
            has_worked = true;
        }
        self.queues
            .retain(|_, it| it.is_paused || !it.ready.is_empty() || !it.idle.is_empty());
        has_worked
    }
}
