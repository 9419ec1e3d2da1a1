//! Where answers go: a ring of answered slots for callers with a `Pending`, and one for each completion queue.
//!
//! The reply stage reads sink 0. Every other sink is a [`CompletionQueue`](crate::CompletionQueue), read by the embedder; the stage that
//! answers calls its `notify`, or leaves that to the reply stage.
//!
//! Invariant: a thread that must not wait for user code ([`own_thread`]) runs none of it: no waker, no callback, no `notify`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ringbuf::{ManySender, Notify, Receiver, Sleeper, Waker};

use crate::request::own_thread;
use crate::request::token::Token;
use crate::util::panic;

/// The most answers delivered in one turn. A ring with many writers is read best in large batches.
pub(crate) const TURN: usize = 4096;
/// The reply stage, and the most completion queues open at a time. A power of two.
pub(super) const SINKS: usize = 16;

#[derive(Default)]
pub(crate) struct Answered(pub(crate) AtomicU64);

/// Names a sink and its reader: `generation << 4 | place`. The reply stage is 0. The generation of a completion queue is above 0 and
/// never reused in its place.
pub(crate) type SinkId = u64;

pub(super) const PLACE: u64 = SINKS as u64 - 1;

/// The rings of answered slots, one per sink. A completion queue that is dropped leaves its ring to the next one in its place.
pub(crate) struct Sinks {
    replied: ManySender<Answered>,
    /// The completion queues, by their places; the first place has none. Made with the first queue.
    queues: OnceLock<Box<[Queue; SINKS]>>,
    capacity: usize,
    pub(crate) notifiers: Arc<Notifiers>,
    /// Sink 0 was full: the reply stage searches the whole table.
    pub(crate) missed: AtomicBool,
    pub(super) reply_stage: Waker,
}

#[derive(Default)]
struct Queue {
    ring: OnceLock<ManySender<Answered>>,
    /// The id of the open completion queue; 0 for none. Written under the lock of the place.
    reader: AtomicU64,
    place: Mutex<Place>,
}

/// A place for one completion queue at a time.
#[derive(Default)]
pub(super) struct Place {
    generation: u64,
    is_open: bool,
    /// The reading end while no queue is open. A stage that sends an answer before it sees that the queue was closed removes it here
    /// again.
    parked: Option<Box<Reading>>,
}

pub(super) struct Reading {
    pub(super) ring: Receiver<Answered>,
    pub(super) sleeper: Sleeper,
}

impl Reading {
    /// Frees the slots of answers without a reader.
    fn discard(&mut self, discard: &impl Fn(Token)) {
        let mut discarded =
            |answered: &Answered| discard(Token(answered.0.load(Ordering::Relaxed)));
        while self.ring.drain(TURN, &mut discarded) > 0 {}
    }
}

type Notified = Mutex<Option<Arc<dyn Notify>>>;

/// The `notify` of each completion queue.
#[derive(Default)]
pub(crate) struct Notifiers {
    notify: OnceLock<Box<[Notified; SINKS]>>,
    /// A bit for each queue that the reply stage has to notify.
    pub(crate) owed: AtomicU64,
}

impl Notifiers {
    fn place(&self, at: usize) -> MutexGuard<'_, Option<Arc<dyn Notify>>> {
        let place = self.notify.get_or_init(Box::default)[at].lock();
        place.unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, at: usize, notify: Option<Arc<dyn Notify>>) {
        let before = std::mem::replace(&mut *self.place(at), notify);
        drop(before); // After the lock is released, because this may run user code.
    }

    /// Calls the `notify`; a panic in it is logged.
    fn notify_queue(&self, at: usize) {
        let notify = self.place(at).clone();
        if let Some(notify) = notify {
            panic::contain("the notify of a completion queue", || notify.notify());
        }
    }

    /// Sends the pending notifications. Returns how many there were.
    pub(crate) fn notify_owed(&self) -> usize {
        if self.owed.load(Ordering::Acquire) == 0 {
            return 0;
        }
        let owed = self.owed.swap(0, Ordering::AcqRel);
        for at in (0..SINKS).filter(|at| owed & (1 << at) != 0) {
            self.notify_queue(at);
        }
        owed.count_ones() as usize
    }
}

impl Sinks {
    /// `capacity` is the number of slots in the table.
    pub(crate) fn new(capacity: usize, reply_stage: Waker) -> (Self, Receiver<Answered>) {
        let capacity = capacity.next_power_of_two();
        // Writers: any stage that answers a request. Reader: the reply stage. It may be full, when callers take their answers before the
        // reply stage reads them.
        let (replied, receiver) =
            ringbuf::ring_many("replied", capacity, Answered::default, reply_stage.clone());
        let sinks = Self {
            replied,
            queues: OnceLock::new(),
            capacity,
            notifiers: Arc::default(),
            missed: AtomicBool::new(false),
            reply_stage,
        };
        (sinks, receiver)
    }

    fn queue(&self, at: usize) -> &Queue {
        &self.queues.get_or_init(Box::default)[at]
    }

    fn place(&self, at: usize) -> MutexGuard<'_, Place> {
        let place = self.queue(at).place.lock();
        place.unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a completion queue; `None` when all places are taken.
    pub(super) fn open(
        &self,
        discard: &impl Fn(Token),
        notify: impl Notify + 'static,
    ) -> Option<(SinkId, Reading)> {
        for at in 1..SINKS {
            let mut place = self.place(at);
            if place.is_open {
                continue;
            }
            let parked = place.parked.take().map(|parked| *parked);
            let mut reading = parked.unwrap_or_else(|| {
                let sleeper = Sleeper::new(self.notifier(at));
                // Writers: any stage that answers a request. Each request of the table can have an answer in the batch that is being
                // read, and its successor one behind that. So the queue is never full.
                let (capacity, reader) = (2 * self.capacity, sleeper.waker());
                let (sender, ring) =
                    ringbuf::ring_many("completions", capacity, Answered::default, reader);
                let set = self.queue(at).ring.set(sender);
                assert!(set.is_ok(), "sink {at} made twice");
                Reading { ring, sleeper }
            });
            reading.discard(discard);
            place.is_open = true;
            place.generation += 1;
            let id = place.generation << PLACE.count_ones() | at as u64;
            self.notifiers.set(at, Some(Arc::new(notify)));
            self.queue(at).reader.store(id, Ordering::SeqCst);
            return Some((id, reading));
        }
        None
    }

    /// Closes a completion queue: the answers in its ring, and those still to come, are discarded.
    pub(super) fn close(&self, id: SinkId, mut reading: Reading, discard: &impl Fn(Token)) {
        let at = (id & PLACE) as usize;
        self.queue(at).reader.store(0, Ordering::SeqCst);
        self.notifiers.set(at, None);
        fence(Ordering::SeqCst);
        let mut place = self.place(at);
        reading.discard(discard);
        place.parked = Some(Box::new(reading));
        place.is_open = false;
    }

    /// Whether the sink still has its reader.
    pub(crate) fn is_open(&self, id: SinkId) -> bool {
        id == 0
            || self
                .queue((id & PLACE) as usize)
                .reader
                .load(Ordering::SeqCst)
                == id
    }

    /// Notifies the queue at `at`: at once, or through the reply stage if this thread must not run user code.
    fn notifier(&self, at: usize) -> impl Notify + 'static {
        let (notifiers, reply_stage) = (self.notifiers.clone(), self.reply_stage.clone());
        move || {
            if own_thread::runs_user_code() {
                notifiers.notify_queue(at);
            } else {
                notifiers.owed.fetch_or(1 << at, Ordering::AcqRel);
                reply_stage.wake();
            }
        }
    }

    /// Sink 0 was full: makes the reply stage search the table.
    pub(crate) fn miss(&self) {
        self.missed.store(true, Ordering::Release);
        self.reply_stage.wake();
    }

    pub(crate) fn has_missed(&self) -> bool {
        self.missed.load(Ordering::Acquire)
    }

    /// Sends an answered slot. False if sink 0 is full: call [`miss`](Sinks::miss).
    pub(crate) fn push(&self, id: SinkId, token: Token, discard: &impl Fn(Token)) -> bool {
        let at = (id & PLACE) as usize;
        let ring = match at {
            0 => &self.replied,
            _ => self.queue(at).ring.get().expect("the queue was opened"),
        };
        let sent = ring.try_send(|answered| answered.0.store(token.0, Ordering::Relaxed));
        // Sending ends with a fence, for a reader that may be asleep. So either this sees that the queue was closed, or closing the queue
        // saw this answer.
        if !self.is_open(id)
            && let Some(parked) = &mut self.place(at).parked
        {
            parked.discard(discard);
        }
        sent.is_ok()
    }
}
