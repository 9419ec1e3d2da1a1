//! A completion queue for all groups of a host: a queue in each group, and marks for those that
//! have answers.
//!
//! Invariant: a group's queue is either *due*, and is read in its turn, or *armed*, and its next
//! answer marks it. So the reader never looks at an idle group.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use ringbuf::{Notify, ReadySet, Sleeper, Waker};
use storage::lock::Mutex;

use crate::request::group_queue::{Completion, GroupQueue};
use crate::request::table::Table;
use crate::util::panic;

/// The mark for new groups. The others are the numbers of the groups on the threads, from 1.
const ARRIVALS: usize = 0;

pub(crate) struct HostQueue {
    inbox: Arc<QueueInbox>,
    marks: ReadySet,
    sleeper: Sleeper,
    /// By mark.
    slots: Vec<GroupQueues>,
    /// The slots that may have answers, in the order of their turns.
    due: VecDeque<usize>,
    /// The slot that has had the last answer.
    last: usize,
}

#[derive(Default)]
struct GroupQueues {
    /// Several if a closed group, which had the same number, may still have answers. The oldest is
    /// first.
    queues: Vec<GroupQueue>,
    is_due: bool,
}

/// Takes the groups that the host opens to the reader.
pub(crate) struct QueueInbox {
    /// Unique in this process, and never 0.
    pub(super) number: u64,
    arrivals: Mutex<Vec<(usize, GroupQueue)>>,
    waker: Waker,
}

impl QueueInbox {
    /// Lets the queue serve a group, unless it does already. False if the group has no capacity for
    /// another queue.
    pub(crate) fn add(&self, mark: usize, group: u32, table: &Arc<Table>) -> bool {
        let mut arrivals = self.arrivals();
        if table.sinks().of_host_queue(self.number).is_some() {
            return true;
        }
        let waker = self.waker.of_reader(mark);
        let Some(queue) = GroupQueue::open(table.clone(), group, self.number, move || waker.wake())
        else {
            return false;
        };
        arrivals.push((mark, queue));
        drop(arrivals);
        panic::contain("the notify of a completion queue", || self.waker.wake());
        true
    }

    fn arrivals(&self) -> MutexGuard<'_, Vec<(usize, GroupQueue)>> {
        self.arrivals.lock()
    }
}

impl HostQueue {
    pub(crate) fn new(max_groups: usize, notify: impl Notify + 'static) -> Self {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        let (marks, sleeper) = (ReadySet::new(max_groups + 1), Sleeper::new(notify));
        let inbox = Arc::new(QueueInbox {
            number: NUMBERS.fetch_add(1, Ordering::Relaxed),
            arrivals: Mutex::default(),
            waker: marks.waker(ARRIVALS, &sleeper),
        });
        Self {
            inbox,
            marks,
            sleeper,
            slots: Vec::new(),
            due: VecDeque::new(),
            last: ARRIVALS,
        }
    }

    pub(crate) fn inbox(&self) -> &Arc<QueueInbox> {
        &self.inbox
    }

    /// Gives each group with answers one turn at most. The next call begins with those that got
    /// none.
    pub(super) fn drain(&mut self, limit: usize, mut each: impl FnMut(Completion<'_>)) -> usize {
        self.take_marks();
        let mut count = 0;
        for _ in 0..self.due.len() {
            if count == limit {
                break;
            }
            self.last = self.due[0];
            let slot = &mut self.slots[self.last];
            debug_assert!(slot.is_due, "mark {} has a turn, but is not due", self.last);
            self.due.rotate_left(1); // It stays due if `each` panics.
            for queue in &mut slot.queues {
                count += queue.drain(limit - count, &mut each);
            }
            if slot.queues.iter_mut().all(GroupQueue::arm) {
                debug_assert_eq!(self.due.back(), Some(&self.last));
                slot.is_due = false;
                self.due.pop_back();
            }
        }
        count
    }

    /// The queue of the group that has answered last.
    pub(super) fn last(&mut self) -> Option<&mut GroupQueue> {
        self.slots.get_mut(self.last)?.queues.last_mut()
    }

    /// False also for a group that is new to the queue.
    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty() && self.marks.is_empty()
    }

    pub(super) fn sleep(&mut self, sleep: impl FnOnce()) -> bool {
        self.due.is_empty() && self.sleeper.sleep(|| !self.marks.is_empty(), sleep)
    }

    fn take_marks(&mut self) {
        let mut has_arrivals = false;
        self.marks.take(|mark| match mark {
            ARRIVALS => has_arrivals = true,
            // A queue that has not arrived yet is due when it does.
            _ => {
                if let Some(slot) = self.slots.get_mut(mark) {
                    slot.make_due(mark, &mut self.due);
                }
            }
        });
        if has_arrivals {
            self.take_arrivals();
        }
    }

    /// Adds the new queues, and forgets the groups that are gone, so that opening and closing does
    /// not accumulate memory.
    #[cold]
    fn take_arrivals(&mut self) {
        for slot in &mut self.slots {
            slot.queues.retain_mut(|queue| !queue.is_finished());
        }
        for (mark, queue) in self.inbox.arrivals().drain(..) {
            if self.slots.len() <= mark {
                self.slots.resize_with(mark + 1, GroupQueues::default);
            }
            let slot = &mut self.slots[mark];
            slot.queues.reserve_exact(1);
            slot.queues.push(queue);
            slot.make_due(mark, &mut self.due);
        }
        self.due.reserve(self.slots.len());
    }
}

impl GroupQueues {
    fn make_due(&mut self, mark: usize, due: &mut VecDeque<usize>) {
        if !std::mem::replace(&mut self.is_due, true) {
            due.push_back(mark);
        }
    }
}
