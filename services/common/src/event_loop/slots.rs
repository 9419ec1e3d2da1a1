//! The connections of a server, and the lists of those that need a turn.
//!
//! A slot is in each list once at most. It may be empty or have another connection by its turn, so
//! being listed is only a hint.

use std::mem;

#[derive(Debug)]
struct Slot<C> {
    connection: Option<Box<C>>,
    generation: u64,
    /// The connection is listed as ready, or waits for its place in the current turn.
    is_ready: bool,
    /// The connection is listed for a retry.
    has_retry: bool,
}

/// Connections by slot. Slots are reused, so they stay below the highest number of connections that
/// there have been at once.
///
/// A method panics for a slot that has never had a connection, unless it returns an `Option`.
#[derive(Debug)]
pub struct Slots<C> {
    slots: Vec<Slot<C>>,
    free: Vec<usize>,
    ready: Vec<usize>,
    retries: Vec<usize>,
}

impl<C> Default for Slots<C> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            ready: Vec::new(),
            retries: Vec::new(),
        }
    }
}

impl<C> Slots<C> {
    /// The number of connections, including one that is being served.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether there is no connection.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All connections with their slots, except one that is being served.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &C)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(at, slot)| Some((at, slot.connection.as_deref()?)))
    }

    /// All connections, except one that is being served.
    pub fn connections_mut(&mut self) -> impl Iterator<Item = &mut C> {
        let slots = self.slots.iter_mut();
        slots.filter_map(|slot| slot.connection.as_deref_mut())
    }

    /// The connection in a slot.
    pub fn get_mut(&mut self, slot: usize) -> Option<&mut C> {
        self.slots.get_mut(slot)?.connection.as_deref_mut()
    }

    /// The number of earlier connections in a slot. A request carries it, so that its answer
    /// reaches no later connection.
    pub fn generation(&self, slot: usize) -> u64 {
        self.slots[slot].generation
    }

    /// Adds a connection, which is ready. Returns its slot.
    pub fn insert(&mut self, connection: C) -> usize {
        let slot = self.next_slot();
        if self.free.pop().is_none() {
            self.slots.push(Slot {
                connection: None,
                generation: 0,
                is_ready: false,
                has_retry: false,
            });
        }
        self.put_back(slot, Box::new(connection));
        self.mark_ready(slot);
        slot
    }

    /// Removes a connection that is not being served. Dropping it closes it.
    pub fn remove(&mut self, slot: usize) -> Option<Box<C>> {
        let connection = self.slots.get_mut(slot)?.connection.take()?;
        self.release(slot);
        Some(connection)
    }

    /// Has a connection served in this turn or the next one.
    pub fn mark_ready(&mut self, slot: usize) {
        if !mem::replace(&mut self.slots[slot].is_ready, true) {
            self.ready.push(slot);
        }
    }

    /// Has a connection served again soon, because the node has refused its request for now. The
    /// loop may sleep until then.
    pub fn retry_later(&mut self, slot: usize) {
        if !mem::replace(&mut self.slots[slot].has_retry, true) {
            self.retries.push(slot);
        }
    }

    /// The slot that the next connection gets.
    pub(super) fn next_slot(&self) -> usize {
        self.free.last().copied().unwrap_or(self.slots.len())
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.retries.is_empty()
    }

    pub(super) fn mark_retries_ready(&mut self) {
        let mut retries = mem::take(&mut self.retries);
        for slot in retries.drain(..) {
            self.slots[slot].has_retry = false;
            self.mark_ready(slot);
        }
        self.retries = retries;
    }

    /// Exchanges the list of ready slots for an empty one. Call [`take_ready`](Self::take_ready)
    /// for each of them.
    pub(super) fn swap_ready(&mut self, empty: &mut Vec<usize>) {
        mem::swap(&mut self.ready, empty);
    }

    /// Takes a connection out to serve it. [`put_back`](Self::put_back) or
    /// [`release`](Self::release) has to follow.
    pub(super) fn take_ready(&mut self, slot: usize) -> Option<Box<C>> {
        let slot = &mut self.slots[slot];
        slot.is_ready = false;
        slot.connection.take()
    }

    pub(super) fn put_back(&mut self, slot: usize, connection: Box<C>) {
        self.slots[slot].connection = Some(connection);
    }

    pub(super) fn release(&mut self, slot: usize) {
        self.slots[slot].generation += 1;
        self.free.push(slot);
    }
}
