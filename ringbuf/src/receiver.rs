//! The reading side of a ring: batches of limited size, whose slots are freed together.
//!
//! How a partly taken batch is freed: the `disruptor` crate's guard over a batch frees all its
//! slots when it is dropped, whether they were read or not. So the guard is dropped only if all
//! slots were taken, and forgotten otherwise; a forgotten guard frees nothing and holds nothing.
//! The taken slots are then freed by polling again for exactly that many, and dropping that guard.

use std::fmt;
use std::mem::ManuallyDrop;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, TryLockError};

use disruptor::{EventGuard, EventPoller, MultiProducerBarrier, Polling, SingleProducerBarrier};

use crate::gauge::{Counters, Gauge};
use crate::sleeper::Waker;

/// The reader's decision on a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Take {
    /// The slot is done; continue with the next.
    Taken,
    /// The slot is not taken, and the batch ends. The next batch starts with it.
    Stop,
}

/// The single reader of a ring. Once it is dropped, the ring fills up and writers get
/// [`Full`](crate::Full).
pub struct Receiver<T> {
    poller: Poller<T>,
    progress: Progress,
}

pub(crate) type OnePoller<T> = EventPoller<Slot<T>, SingleProducerBarrier>;

pub(crate) type ManyPoller<T> = EventPoller<Slot<T>, MultiProducerBarrier>;

/// The `disruptor` crate's poller for each kind of ring; `None` while the ring has no slots.
pub(crate) enum Poller<T> {
    /// With the number of marks that have led it to another array.
    One(Option<Box<OnePoller<T>>>, u16),
    /// With whether `is_empty` has found a slot since the last batch. Each look at the ring scans
    /// all its published slots.
    Many(Option<Box<ManyPoller<T>>>, AtomicBool),
}

impl<T: Send + Sync + 'static> Receiver<T> {
    pub(crate) fn new(poller: Poller<T>, counters: Arc<Counters>) -> Self {
        Self {
            poller,
            progress: Progress {
                counters,
                received: 0,
                writer: Waker::none(),
            },
        }
    }

    /// Wakes `writer` at the end of a batch that released slots, if the single writer has been
    /// refused: by `try_send`, `has_capacity` or `has_free_slot`, or because `release_slots` had to
    /// keep the slots. Each refusal leads to one wake-up at most.
    pub fn wake_on_request(&mut self, writer: Waker) {
        self.progress.writer = writer;
        self.progress.counters.wakes_on_request.store(true, Relaxed);
    }

    /// Passes up to `limit` slots to `each`, in the order in which they were sent, and then frees
    /// them all. Returns their number. Never blocks.
    ///
    /// If `each` panics, the current slot counts as taken, like those before it: a slot that makes
    /// the reader panic is not delivered again. The slots after it are.
    #[inline]
    pub fn drain(&mut self, limit: usize, mut each: impl FnMut(&T)) -> usize {
        self.drain_while(limit, |slot| {
            each(slot);
            Take::Taken
        })
    }

    /// Like [`Receiver::drain`], until `each` returns [`Take::Stop`]. That slot is not taken, and
    /// is delivered again by the next batch. Returns the number of slots taken.
    pub fn drain_while(&mut self, limit: usize, mut each: impl FnMut(&T) -> Take) -> usize {
        let progress = &mut self.progress;
        let mut taken = 0;
        let array = match &mut self.poller {
            Poller::One(_, marks) if !progress.has_more(*marks) => return 0,
            Poller::One(array, marks) => loop {
                if let Some(poller) = array {
                    let mut has_moved = false;
                    taken += progress.batch(&mut **poller, limit - taken, |slot| {
                        has_moved = slot.mark == Mark::Moved;
                        if has_moved {
                            Take::Stop
                        } else {
                            each(&slot.value)
                        }
                    });
                    if !has_moved {
                        return taken;
                    }
                    *marks = marks.wrapping_add(1);
                } else if !progress.counters.has_larger() {
                    return taken;
                }
                follow(array, &progress.counters);
            },
            Poller::Many(array, has_slot) => {
                *has_slot.get_mut() = false;
                array
            }
        };
        loop {
            let mut skipped = 0;
            let mut stopped = false;
            let released = array.as_deref_mut().map_or(0, |poller| {
                progress.batch(poller, limit - taken, |slot| {
                    if slot.mark == Mark::Failed {
                        skipped += 1;
                        return Take::Taken;
                    }
                    let take = each(&slot.value);
                    stopped = take == Take::Stop;
                    take
                })
            });
            taken += released - skipped;
            if stopped || taken == limit {
                return taken;
            }
            // Skipped slots do not count towards the limit, so there may be more to take.
            if skipped == 0 {
                // Read first: then all that was sent in this array is seen below.
                if !progress.counters.has_larger() {
                    return taken;
                }
                if !has_available(array) {
                    follow(array, &progress.counters);
                }
            }
        }
    }

    /// Gives back the memory of the slots of a ring with many writers, if none is waiting and no
    /// writer is sending. The next send makes new ones. Does nothing for a ring with one writer,
    /// which can do that itself.
    pub fn release_slots(&mut self) {
        let Poller::Many(array, _) = &mut self.poller else {
            return;
        };
        if array.is_none() || self.progress.counters.is_preallocated.load(Relaxed) {
            return;
        }
        let counters = &self.progress.counters;
        let stripes = counters
            .stripes
            .get()
            .into_iter()
            .flat_map(|all| all.iter());
        let handles = stripes.map(|stripe| match stripe.0.handle.try_lock() {
            Err(TryLockError::Poisoned(handle)) => Some(handle.into_inner()),
            handle => handle.ok(),
        });
        // Whoever holds all handles is the only one who can send.
        let Some(mut handles) = handles.collect::<Option<Vec<_>>>() else {
            return;
        };
        if has_available(array) || counters.has_larger() {
            return;
        }
        handles.iter_mut().for_each(|handle| **handle = None);
        *array = None;
    }

    /// Whether no slot is waiting. Exact for sends of this thread and for those it was woken for; a
    /// concurrent send may or may not be seen.
    pub fn is_empty(&self) -> bool {
        !match &self.poller {
            Poller::One(_, marks) => self.progress.has_more(*marks),
            Poller::Many(array, has_slot) => {
                let is_available = has_slot.load(Relaxed) || has_available(array);
                has_slot.store(is_available, Relaxed);
                is_available || self.progress.counters.has_larger()
            }
        }
    }

    /// The counters of the ring.
    pub fn gauge(&self) -> Gauge {
        Gauge::new(&self.progress.counters)
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Receiver of {:?}", self.progress.counters)
    }
}

/// The reader's progress, and the writer to wake when it advances.
struct Progress {
    counters: Arc<Counters>,
    received: u64,
    writer: Waker,
}

impl Progress {
    /// Whether a ring with one writer has something for the reader. Reads one cache line, where a
    /// look at the slots reads several: a thread with many rings mostly finds them empty.
    #[inline]
    fn has_more(&self, marks: u16) -> bool {
        self.counters.has_more(self.received, marks)
    }

    /// Processes one batch of up to `limit` slots, and returns the number of slots taken.
    #[inline]
    fn batch<P: Poll>(
        &mut self,
        poller: &mut P,
        limit: usize,
        each: impl FnMut(&P::Slot) -> Take,
    ) -> usize {
        if limit == 0 {
            return 0;
        }
        let mut batch = Batch {
            poller,
            progress: self,
            taken: 0,
            freed: false,
        };
        batch.deliver(limit, each);
        batch.taken
    }
}

/// A batch in progress. Dropping it frees the taken slots, also when `each` panics.
struct Batch<'a, P: Poll> {
    poller: &'a mut P,
    progress: &'a mut Progress,
    /// Slots at the front of the batch that were passed to `each` and not refused.
    taken: usize,
    /// The taken slots have already been freed.
    freed: bool,
}

impl<P: Poll> Batch<'_, P> {
    #[inline]
    fn deliver(&mut self, limit: usize, mut each: impl FnMut(&P::Slot) -> Take) {
        let Ok(guard) = self.poller.take(limit as u64) else {
            return;
        };
        let mut guard = ManuallyDrop::new(guard);
        let slots = &mut *guard;
        let available = slots.len();
        for slot in slots {
            self.taken += 1;
            if each(slot) == Take::Stop {
                self.taken -= 1;
                break;
            }
        }
        if self.taken == available {
            drop(ManuallyDrop::into_inner(guard));
            self.freed = true;
        }
    }
}

impl<P: Poll> Drop for Batch<'_, P> {
    #[inline]
    fn drop(&mut self) {
        if self.taken == 0 {
            return;
        }
        if !self.freed {
            let again = self.poller.take(self.taken as u64).map(|mut guard| {
                let slots = &mut guard;
                slots.len()
            });
            assert_eq!(
                again,
                Ok(self.taken),
                "the taken slots must still be available"
            );
        }
        // Only after the slots were freed: the writer relies on this order.
        self.progress.received += self.taken as u64;
        self.progress.counters.set_received(self.progress.received);
        let counters = &self.progress.counters;
        if counters.wakes_on_request.load(Relaxed) && counters.capacity_request.take() {
            self.progress.writer.wake();
        }
    }
}

/// The common interface of the two pollers. The `disruptor` crate's own trait for their barriers is
/// private.
trait Poll {
    type Slot;
    type Barrier;

    fn take(&mut self, limit: u64) -> Result<EventGuard<'_, Self::Slot, Self::Barrier>, Polling>;
}

impl<T> Poll for OnePoller<T> {
    type Slot = Slot<T>;
    type Barrier = SingleProducerBarrier;

    fn take(
        &mut self,
        limit: u64,
    ) -> Result<EventGuard<'_, Slot<T>, SingleProducerBarrier>, Polling> {
        EventPoller::take(self, limit)
    }
}

impl<T> Poll for EventPoller<Slot<T>, MultiProducerBarrier> {
    type Slot = Slot<T>;
    type Barrier = MultiProducerBarrier;

    fn take(
        &mut self,
        limit: u64,
    ) -> Result<EventGuard<'_, Slot<T>, MultiProducerBarrier>, Polling> {
        EventPoller::take(self, limit)
    }
}

fn has_available<T>(array: &Option<Box<ManyPoller<T>>>) -> bool {
    array.as_deref().is_some_and(EventPoller::has_available)
}

/// Goes on with the array of slots after this one. There may be none yet.
#[cold]
fn follow<P: 'static>(array: &mut Option<Box<P>>, counters: &Counters) {
    let next = counters.next_larger().map(|poller| poller.downcast::<P>());
    *array = next.map(|poller| poller.unwrap_or_else(|_| unreachable!("a poller of this ring")));
}

pub(crate) struct Slot<T> {
    pub(crate) value: T,
    pub(crate) mark: Mark,
}

impl<T> Slot<T> {
    pub(crate) fn new(value: T) -> Self {
        let mark = Mark::Value;
        Self { value, mark }
    }
}

/// The meaning of a slot to the reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Value,
    /// One of many writers panicked while it filled the slot, so the reader must skip it.
    Failed,
    /// The next slot is in another array.
    Moved,
}
