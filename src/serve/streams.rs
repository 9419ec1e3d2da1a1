//! A stream is one client's use of one group on one connection. It has a *number*, which the client
//! chooses for its frames, and a *slot* at the port, which the tags of its requests name.
//!
//! Invariant: a slot is reused only after the last request of its stream has ended, so no answer
//! reaches another client.

use std::ops::{Index, IndexMut};

use net::channel::Outbox;
use ringraft_session::wire::{self, Status};

use crate::serve::answers::Answers;
use crate::serve::owner::Owner;

pub(super) struct Stream {
    pub(super) connection: usize,
    /// `None` once it is closed.
    pub(super) number: Option<u32>,
    pub(super) group: u32,
    pub(super) in_flight: InFlight,
    pub(super) owner: Owner,
    pub(super) answers: Answers,
    /// The feeder reads nothing for it.
    pub(super) is_paused: bool,
    /// The status that the client was sent last.
    told: Option<Status>,
}

/// The requests of a stream whose answers are still to come.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) commands: usize,
    pub(super) calls: usize,
    /// The claims that the node has repeated by itself.
    pub(super) keep_alives: u8,
    /// The requests that the feeder has.
    pub(super) fetches: usize,
}

impl Stream {
    pub(super) fn new(connection: usize, number: u32, group: u32, answers: Answers) -> Self {
        Self {
            connection,
            number: Some(number),
            group,
            in_flight: InFlight::default(),
            owner: Owner::default(),
            answers,
            is_paused: false,
            told: None,
        }
    }

    /// Whether it is closed, and its last request has ended.
    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.number.is_none() && self.in_flight == InFlight::default()
    }

    /// Sends the status, unless the client has it.
    #[inline]
    pub(super) fn tell(&mut self, status: &Status, to: &mut Outbox) {
        if self.told.as_ref() != Some(status) {
            self.repeat(status, to);
        }
    }

    pub(super) fn repeat(&mut self, status: &Status, to: &mut Outbox) {
        self.told = Some(*status);
        status.encode(to.frame(wire::STATUS));
    }
}

/// The streams by their slots.
#[derive(Default)]
pub(super) struct Streams {
    slots: Vec<Stream>,
    free: Vec<usize>,
}

impl Streams {
    /// Returns its slot.
    pub(super) fn insert(&mut self, stream: Stream) -> usize {
        if let Some(slot) = self.free.pop() {
            self.slots[slot] = stream;
            return slot;
        }
        self.slots.push(stream);
        self.slots.len() - 1
    }

    pub(super) fn free(&mut self, slot: usize) {
        assert!(self.slots[slot].is_over(), "stream {slot} is in use");
        self.free.push(slot);
    }
}

impl Index<usize> for Streams {
    type Output = Stream;

    #[inline]
    fn index(&self, slot: usize) -> &Stream {
        &self.slots[slot]
    }
}

impl IndexMut<usize> for Streams {
    #[inline]
    fn index_mut(&mut self, slot: usize) -> &mut Stream {
        &mut self.slots[slot]
    }
}
