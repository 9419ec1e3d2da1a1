//! Serves the clients that follow the feed. It has a thread of its own, because reading the log may
//! wait for the disk.
//!
//! This file is the side of the event loop. On the thread, `turns.rs` chooses the next request,
//! `fetch.rs` and `hold.rs` answer it, and `replies.rs` encodes the batches.
//!
//! Invariant: each request gets exactly one answer, also if it is cancelled.

mod fetch;
mod hold;
mod replies;
mod turns;

use std::collections::HashSet;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use ringraft_session::wire::{Fetch, Hold};

use crate::serve::answers::Tag;
use crate::serve::feeder::fetch::{Fetched, OpenFetch};
use crate::serve::feeder::hold::HoldChange;
use crate::serve::feeder::turns::{Job, Order};
use crate::serve::groups::Group;
use crate::types::NodeId;

/// The most answers that wait for the event loop.
const MAX_FETCHED: usize = 16;
/// The most requests of one stream, and of all together. A fetch that waits takes less than a
/// KiB.
const MAX_OF_STREAM: usize = 4096;
const MAX_OF_PORT: usize = 64 << 10;
/// A stream has capacity for so many requests, whatever the others have.
const MIN_OF_STREAM: usize = 16;

pub(super) struct Feeder {
    orders: Sender<Order>,
    fetched: Receiver<Fetched>,
    /// Dropped after the channels, whose end it waits for.
    thread: Joined,
    max_hold_bytes: u64,
    /// The number of requests without an answer.
    open: usize,
    /// The tags of the fetches that can be cancelled, which bounds the orders to do so.
    cancellable: HashSet<u64>,
}

struct Joined(Option<JoinHandle<()>>);

impl Feeder {
    /// `event_loop` is woken for each answer.
    pub(super) fn start(
        node: NodeId,
        event_loop: net::Waker,
        max_hold_bytes: u64,
    ) -> io::Result<Self> {
        let (orders, ordered) = mpsc::channel();
        let (answers, fetched) = mpsc::sync_channel(MAX_FETCHED);
        let answer = move |fetched| {
            let _ = answers.send(fetched); // The event loop may have ended.
            event_loop.wake();
        };
        let thread = thread::Builder::new().name(format!("rr{node}-feeds"));
        let thread = thread.spawn(move || turns::run(&ordered, &answer))?;
        Ok(Self {
            orders,
            fetched,
            thread: Joined(Some(thread)),
            max_hold_bytes,
            open: 0,
            cancellable: HashSet::new(),
        })
    }

    /// Whether a stream with so many requests may make another one.
    pub(super) fn has_capacity(&self, of_stream: usize) -> bool {
        of_stream < MIN_OF_STREAM || of_stream < MAX_OF_STREAM && self.open < MAX_OF_PORT
    }

    pub(super) fn fetch(&mut self, tag: Tag, group: &Group, fetch: Fetch) {
        self.open += 1;
        self.cancellable.insert(tag.0);
        self.order(Order::Serve(
            tag,
            Job::Fetch(Box::new(OpenFetch::new(group, fetch))),
        ));
    }

    pub(super) fn hold(&mut self, tag: Tag, group: &Group, hold: Hold<'_>) {
        self.open += 1;
        self.order(Order::Serve(
            tag,
            Job::Hold(HoldChange::new(
                group.node.clone(),
                hold,
                self.max_hold_bytes,
            )),
        ));
    }

    pub(super) fn cancel(&mut self, tag: Tag) {
        if self.cancellable.remove(&tag.0) {
            self.order(Order::Cancel(tag));
        }
    }

    /// Stops or resumes reading for a stream. While its client is behind, the answers would be
    /// discarded.
    pub(super) fn pause(&self, slot: usize, is_paused: bool) {
        self.order(Order::Pause { slot, is_paused });
    }

    /// Cancels the requests of a stream, and ends its pause.
    pub(super) fn close(&self, slot: usize) {
        self.order(Order::Close { slot });
    }

    /// Takes the answers that are there.
    pub(super) fn fetched(&mut self) -> impl Iterator<Item = Fetched> {
        self.fetched
            .try_iter()
            .take(MAX_FETCHED)
            .inspect(|fetched| {
                self.open -= 1;
                self.cancellable.remove(&fetched.tag.0);
            })
    }

    fn order(&self, order: Order) {
        self.orders
            .send(order)
            .expect("the thread runs as long as its channels exist");
        self.thread.unpark();
    }
}

impl Joined {
    fn unpark(&self) {
        self.0.iter().for_each(|thread| thread.thread().unpark());
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        self.unpark();
        self.0.take().map(JoinHandle::join); // The panic hook has reported a panic.
    }
}
