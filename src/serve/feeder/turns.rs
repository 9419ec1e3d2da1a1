//! The loop of the feeder's thread. The streams take turns, one batch each. A fetch at the end
//! of the feed is *idle*: it costs nothing until an entry is applied or its time is over.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::task::{Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use ringraft_session::wire::Outcome;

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
    Pause { slot: usize, is_paused: bool },
    Close { slot: usize },
}

pub(super) enum Job {
    Fetch(Box<OpenFetch>),
    Hold(HoldChange),
}

/// The requests of one stream.
struct Queue {
    ready: VecDeque<(Tag, Job)>,
    idle: Vec<(Tag, Box<OpenFetch>)>,
    is_paused: bool,
    /// It is in [`Turns::next`].
    has_turn: bool,
    applied: Arc<Applied>,
    /// Wakes `applied`.
    waker: Waker,
}

struct Turns<'a> {
    answer: &'a dyn Fn(Fetched),
    /// By the slots of their streams.
    queues: BTreeMap<usize, Queue>,
    /// The slots that get a turn, in their order. The others cost no time.
    next: VecDeque<usize>,
    /// Takes the slots whose groups have applied an entry.
    woken: Sender<usize>,
    /// When the idle fetches are searched for those whose time is over.
    due: Option<Instant>,
    replies: Replies,
}

/// The waker of a stream's subscriptions, so that a busy group resumes no fetch of another one.
struct Applied {
    slot: usize,
    has_news: AtomicBool,
    woken: Sender<usize>,
    thread: Thread,
}

impl Wake for Applied {
    fn wake(self: Arc<Self>) {
        if !self.has_news.swap(true, Ordering::AcqRel) && self.woken.send(self.slot).is_ok() {
            self.thread.unpark();
        }
    }
}

pub(super) fn run(orders: &Receiver<Order>, answer: &dyn Fn(Fetched)) {
    let (woken, news) = mpsc::channel();
    let mut turns = Turns {
        answer,
        queues: BTreeMap::new(),
        next: VecDeque::new(),
        woken,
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
        // Each slot arrives once at most before its turn.
        news.try_iter().for_each(|slot| _ = turns.touch(slot));
        let now = Instant::now();
        if turns.due.is_some_and(|due| due <= now) {
            turns.resume_overdue(now);
        }
        has_worked |= !turns.next.is_empty();
        turns.serve(now);
        let expiry = turns.replies.expire(now);
        // An answer that has waited for capacity may have used up an unpark.
        if !has_worked {
            match turns.due.into_iter().chain(expiry).min() {
                Some(due) => thread::park_timeout(due.saturating_duration_since(now)),
                None => thread::park(),
            }
        }
    }
}

impl Queue {
    fn new(slot: usize, woken: Sender<usize>) -> Self {
        let applied = Arc::new(Applied {
            slot,
            has_news: AtomicBool::new(false),
            woken,
            thread: thread::current(),
        });
        Self {
            ready: VecDeque::new(),
            idle: Vec::new(),
            is_paused: false,
            has_turn: false,
            waker: applied.clone().into(),
            applied,
        }
    }

    fn resume_idle(&mut self, is_due: impl Fn(&OpenFetch) -> bool) {
        let due = self.idle.extract_if(.., |(_, fetch)| is_due(fetch));
        self.ready
            .extend(due.map(|(tag, fetch)| (tag, Job::Fetch(fetch))));
    }

    fn give_turn(&mut self, next: &mut VecDeque<usize>) {
        if !std::mem::replace(&mut self.has_turn, true) {
            next.push_back(self.applied.slot);
        }
    }
}

impl Turns<'_> {
    fn take(&mut self, order: Order) {
        match order {
            Order::Serve(tag, job) => self.touch(tag.slot()).ready.push_back((tag, job)),
            Order::Cancel(tag) => self.cancel(tag.slot(), |other| other.0 == tag.0),
            Order::Pause { slot, is_paused } => self.touch(slot).is_paused = is_paused,
            Order::Close { slot } => {
                self.cancel(slot, |_| true);
                self.touch(slot).is_paused = false;
            }
        }
    }

    /// Gives a stream a turn, and returns its queue.
    fn touch(&mut self, slot: usize) -> &mut Queue {
        let new = || Queue::new(slot, self.woken.clone());
        let queue = self.queues.entry(slot).or_insert_with(new);
        queue.give_turn(&mut self.next);
        queue
    }

    fn cancel(&mut self, slot: usize, is_cancelled: impl Fn(Tag) -> bool) {
        let answer = self.answer;
        let stays = |tag| {
            let ends = is_cancelled(tag);
            if ends {
                answer(Fetched::text(tag, Outcome::Unavailable, "cancelled"));
            }
            !ends
        };
        let queue = self.touch(slot);
        queue.ready.retain(|(tag, _)| stays(*tag));
        queue.idle.retain(|(tag, _)| stays(*tag));
    }

    fn resume_overdue(&mut self, now: Instant) {
        for queue in self.queues.values_mut() {
            queue.resume_idle(|fetch| fetch.deadline <= now);
            if !queue.ready.is_empty() {
                queue.give_turn(&mut self.next);
            }
        }
        let idle = self.queues.values().flat_map(|queue| &queue.idle);
        self.due = idle
            .map(|(_, fetch)| fetch.deadline)
            .min()
            .map(|first| first + DEADLINE_SLACK);
    }

    /// Lets each stream that has a turn take it, and forgets those without a request.
    fn serve(&mut self, now: Instant) {
        for _ in 0..self.next.len() {
            let slot = self.next.pop_front().expect("counted above");
            let queue = self
                .queues
                .get_mut(&slot)
                .expect("removed only in its turn");
            queue.has_turn = false;
            if queue.applied.has_news.swap(false, Ordering::AcqRel) {
                queue.resume_idle(|_| true);
            }
            if queue.is_paused {
                continue;
            }
            match queue.ready.pop_front() {
                None => {}
                Some((tag, Job::Hold(change))) => (self.answer)(change.apply(tag)),
                Some((tag, Job::Fetch(mut fetch))) => {
                    match fetch.step(tag, &mut self.replies, now, &queue.waker) {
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
            if !queue.ready.is_empty() {
                queue.give_turn(&mut self.next);
            } else if queue.idle.is_empty() {
                self.queues.remove(&slot);
            }
        }
    }
}
