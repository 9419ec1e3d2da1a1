//! The one reader of the feed that all watches of a replica share, once they have caught up.
//!
//! The reader is a background task, which the apply stage wakes and so runs. It reads only what
//! that stage has just applied or written, which is in the page cache. It keeps the recent outputs,
//! and wakes the watches only if there are new ones. So a command without events costs the same
//! with any number of watches. A watch that falls behind the kept outputs, or whose reader fails,
//! goes back to its own subscription.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use storage::lock::Mutex;

use crate::feed::{AppliedBatch, FeedEvent, Position, Subscription};
use crate::session::client::background::Background;
use crate::types::Index;
use crate::util::panic;

/// The most memory for outputs that a watch has not taken yet, besides the latest batch.
const KEEP_BYTES: usize = 4 << 20;

/// The current reader of a replica, while it has watches.
#[derive(Default)]
pub(super) struct SharedReader(Mutex<Weak<Reader>>);

/// The place of one watch in the reader.
pub(super) struct Cursor {
    reader: Arc<Reader>,
    number: usize,
}

/// The outputs of one batch of the feed.
pub(super) struct Outputs {
    list: Vec<(Index, Position, Range<usize>)>,
    bytes: Vec<u8>,
    /// The position after the batch.
    end: Position,
}

struct Reader {
    state: Mutex<State>,
    task: OnceLock<Background>,
}

struct State {
    /// All outputs from entry `first` up to `position`, oldest first.
    kept: VecDeque<Arc<Outputs>>,
    kept_bytes: usize,
    first: Index,
    position: Position,
    has_failed: bool,
    /// By the numbers of the cursors.
    places: Vec<Option<Place>>,
    free_numbers: Vec<usize>,
}

struct Place {
    /// It lies between two entries. The watch has all outputs before it.
    position: Position,
    waker: Option<Waker>,
}

impl SharedReader {
    /// Returns a cursor at the position of a subscription that has just found no further entry.
    /// `None`: the reader does not cover that position.
    pub(super) fn attach(&self, own: &Subscription) -> Option<Cursor> {
        let position = own.position();
        let subscription = own.fork(position)?;
        let mut current = self.0.lock();
        let running = current.upgrade();
        if let Some(reader) = running.as_ref().filter(|it| !it.state.lock().has_failed) {
            drop(current);
            return Cursor::new(reader, position);
        }
        let reader = Arc::new(Reader {
            state: Mutex::new(State::at(position)),
            task: OnceLock::new(),
        });
        *current = Arc::downgrade(&reader);
        drop(current);
        let cursor = Cursor::new(&reader, position);
        let task = Background::start(read(subscription, Arc::downgrade(&reader)));
        reader.task.get_or_init(|| task);
        cursor
    }
}

/// The reader's task. It ends with the last cursor.
async fn read(mut subscription: Subscription, reader: Weak<Reader>) -> Option<()> {
    loop {
        let next = poll_fn(|task| {
            let next = subscription.poll_next(task);
            // The subscription also passes entries without any item, such as keep-alives.
            if let (Poll::Pending, Some(reader)) = (&next, reader.upgrade()) {
                reader.state.lock().position = subscription.position();
            }
            next
        });
        let batch = next.await;
        let reader = reader.upgrade()?;
        let wakers = match &batch {
            Ok(batch) => {
                let outputs = Outputs::of(batch);
                reader.state.lock().add(outputs)
            }
            // Each watch gets the error from its own subscription.
            Err(_) => reader.state.lock().fail(),
        };
        for waker in wakers {
            panic::contain("the waker of a watch", || waker.wake());
        }
        batch.ok()?;
    }
}

impl Cursor {
    fn new(reader: &Arc<Reader>, position: Position) -> Option<Self> {
        let state = &mut *reader.state.lock();
        if position.index() < state.first {
            return None;
        }
        let number = state.free_numbers.pop().unwrap_or_else(|| {
            state.places.push(None);
            state.places.len() - 1
        });
        let waker = None;
        state.places[number] = Some(Place { position, waker });
        let reader = reader.clone();
        Some(Self { reader, number })
    }

    /// Returns the next outputs, and the first entry among them that is new to this watch. `None`:
    /// the watch has to go on by itself, from [`position`](Self::position).
    pub(super) fn poll(&self, task: &Context<'_>) -> Poll<Option<(Arc<Outputs>, Index)>> {
        let mut waker = Some(task.waker().clone());
        let state = &mut *self.reader.state.lock();
        let from = state.position_of(self.number).index();
        if from < state.first {
            return Poll::Ready(None);
        }
        let next = state.first_from(from).cloned();
        let place = state.places[self.number].as_mut().expect("it has a cursor");
        match next {
            Some(outputs) => {
                place.position = outputs.end;
                Poll::Ready(Some((outputs, from)))
            }
            None if state.has_failed => Poll::Ready(None),
            None => {
                // The earlier waker is dropped after the lock is released.
                std::mem::swap(&mut place.waker, &mut waker);
                Poll::Pending
            }
        }
    }

    /// The position after the outputs that were returned, and after later entries without outputs.
    pub(super) fn position(&self) -> Position {
        self.reader.state.lock().position_of(self.number)
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        let mut state = self.reader.state.lock();
        let _place = state.places[self.number].take();
        state.free_numbers.push(self.number);
        drop(state);
    }
}

impl Outputs {
    fn of(batch: &AppliedBatch) -> Self {
        let (mut list, mut bytes) = (Vec::new(), Vec::new());
        for item in batch.items().take_while(|_| batch.may_have_outputs()) {
            if let FeedEvent::Output(output) = item.event {
                let start = bytes.len();
                bytes.extend_from_slice(output);
                list.push((item.index, item.position, start..bytes.len()));
            }
        }
        let end = batch.position();
        Self { list, bytes, end }
    }

    /// The outputs from entry `from` on, each with its entry and the position after it.
    pub(super) fn since(&self, from: Index) -> impl Iterator<Item = (Index, Position, &[u8])> {
        let later = self.list.iter().filter(move |(index, ..)| from <= *index);
        later.map(|(index, position, bytes)| (*index, *position, &self.bytes[bytes.clone()]))
    }

    fn memory(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.list[..]) + self.bytes.len()
    }
}

impl State {
    fn at(position: Position) -> Self {
        Self {
            kept: VecDeque::new(),
            kept_bytes: 0,
            first: position.index(),
            position,
            has_failed: false,
            places: Vec::new(),
            free_numbers: Vec::new(),
        }
    }

    /// The oldest kept batch that ends after entry `from`.
    fn first_from(&self, from: Index) -> Option<&Arc<Outputs>> {
        let passed = self.kept.partition_point(|it| it.end.index() <= from);
        self.kept.get(passed)
    }

    /// A watch that has all outputs is as far as the reader.
    fn position_of(&self, number: usize) -> Position {
        let own = self.places[number].as_ref().expect("it has a cursor");
        let own = own.position;
        let has_all = (self.first..self.position.index()).contains(&own.index())
            && self.first_from(own.index()).is_none();
        if has_all { self.position } else { own }
    }

    /// Returns the wakers of the watches that have new outputs.
    fn add(&mut self, outputs: Outputs) -> Vec<Waker> {
        if outputs.list.is_empty() {
            self.position = outputs.end;
            return Vec::new();
        }
        // An idle watch may fall behind from here on, and the log may lack its last position.
        let (mut wakers, mut slowest) = (Vec::new(), Index::MAX);
        for number in 0..self.places.len() {
            if self.places[number].is_some() {
                let position = self.position_of(number);
                let place = self.places[number].as_mut().expect("it was just checked");
                place.position = position;
                wakers.extend(place.waker.take());
                slowest = slowest.min(position.index());
            }
        }
        while let Some(oldest) =
            (self.kept).pop_front_if(|it| it.end.index() <= slowest || self.kept_bytes > KEEP_BYTES)
        {
            self.kept_bytes -= oldest.memory();
            self.first = oldest.end.index();
        }
        self.position = outputs.end;
        self.kept_bytes += outputs.memory();
        self.kept.push_back(Arc::new(outputs));
        wakers
    }

    fn fail(&mut self) -> Vec<Waker> {
        self.has_failed = true;
        let places = self.places.iter_mut().flatten();
        places.filter_map(|place| place.waker.take()).collect()
    }
}
