//! One shard of the store: its records in one buffer, a hash table of their offsets, and a binary
//! heap of those with a deadline, ordered by deadline and key.
//!
//! A key has no allocation of its own. A removed record stays as garbage until that is a quarter of
//! the buffer; then the others move to a new one. So the memory follows the keys, whichever remain.
//!
//! ```text
//! record:  value: i64 │ deadline: i64 │ index in the heap: u32 │ length: u16 │ key │ padding
//! ```

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

const DEADLINE_AT: usize = 8;
const HEAP_INDEX_AT: usize = 16;
const LENGTH_AT: usize = 20;
const KEY_AT: usize = 22;
/// Offsets count in this unit, so that 32 bits address 32 GiB in each shard.
const ALIGNMENT: usize = 8;
/// No deadline is negative.
const NO_DEADLINE: i64 = -1;

/// The state of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter {
    pub value: i64,
    pub deadline_ms: Option<i64>,
}

/// The place of a record. It is valid until the next removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offset(u32);

/// The bytes from the beginning of a record on.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a>(&'a [u8]);

impl<'a> Record<'a> {
    #[inline]
    fn at(records: &'a [u8], offset: Offset) -> Self {
        Self(&records[offset.0 as usize * ALIGNMENT..])
    }

    #[inline]
    fn field<const N: usize>(self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("a whole record")
    }

    #[inline]
    pub fn key(self) -> &'a [u8] {
        &self.0[KEY_AT..][..u16::from_le_bytes(self.field(LENGTH_AT)).into()]
    }

    #[inline]
    pub fn value(self) -> i64 {
        i64::from_le_bytes(self.field(0))
    }

    #[inline]
    pub fn deadline_ms(self) -> Option<i64> {
        Some(i64::from_le_bytes(self.field(DEADLINE_AT))).filter(|ms| *ms != NO_DEADLINE)
    }

    #[inline]
    pub fn counter(self) -> Counter {
        Counter {
            value: self.value(),
            deadline_ms: self.deadline_ms(),
        }
    }

    fn heap_index(self) -> Option<usize> {
        let index = u32::from_le_bytes(self.field(HEAP_INDEX_AT));
        self.deadline_ms().map(|_| index as usize)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Shard {
    records: Vec<u8>,
    table: HashTable<Offset>,
    heap: Vec<Offset>,
    garbage_bytes: usize,
}

impl Shard {
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<Offset> {
        let found = self.table.find(hash, |it| self.record(*it).key() == key);
        found.copied()
    }

    /// Loads the record that [`find`](Self::find) would compare first into the processor's cache.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let first = self.table.iter_hash(hash).next();
        std::hint::black_box(first.map(|it| self.record(*it).0[KEY_AT - 1]));
    }

    #[inline]
    pub fn record(&self, offset: Offset) -> Record<'_> {
        Record::at(&self.records, offset)
    }

    /// All records, in an order that differs between nodes.
    pub fn records(&self) -> impl ExactSizeIterator<Item = Record<'_>> {
        self.table.iter().map(|offset| self.record(*offset))
    }

    /// The record that expires first.
    pub fn earliest(&self) -> Option<Offset> {
        self.heap.first().copied()
    }

    #[inline]
    pub fn set_value(&mut self, offset: Offset, value: i64) {
        self.write(offset, 0, value.to_le_bytes());
    }

    /// Adds a key that is missing, without a deadline.
    pub fn insert(&mut self, hasher: &RandomState, key: &[u8], value: i64) {
        let (start, bytes) = (self.records.len(), record_bytes(key));
        reserve(&mut self.records, bytes);
        self.records.extend_from_slice(&value.to_le_bytes());
        self.records.extend_from_slice(&NO_DEADLINE.to_le_bytes());
        self.records.extend_from_slice(&[0; 4]);
        (self.records).extend_from_slice(&(key.len() as u16).to_le_bytes());
        self.records.extend_from_slice(key);
        self.records.resize(start + bytes, 0);
        let rehash = |it: &Offset| hasher.hash_one(Record::at(&self.records, *it).key());
        (self.table).insert_unique(hasher.hash_one(key), offset_of(start), rehash);
    }

    /// Sets or removes a deadline. Returns whether the record was or is the earliest.
    pub fn set_deadline(&mut self, offset: Offset, deadline_ms: Option<i64>) -> bool {
        let old_index = self.record(offset).heap_index();
        let stored_ms = deadline_ms.unwrap_or(NO_DEADLINE);
        self.write(offset, DEADLINE_AT, stored_ms.to_le_bytes());
        match (old_index, deadline_ms) {
            (None, None) => {}
            (Some(index), Some(_)) => self.sift(index),
            (None, Some(_)) => {
                reserve(&mut self.heap, 1);
                self.heap.push(offset);
                self.sift(self.heap.len() - 1);
            }
            (Some(index), None) => {
                self.heap.swap_remove(index);
                if index < self.heap.len() {
                    self.sift(index);
                }
            }
        }
        old_index == Some(0) || self.earliest() == Some(offset)
    }

    /// Removes a record without a deadline.
    pub fn remove(&mut self, hasher: &RandomState, offset: Offset) {
        let record = Record::at(&self.records, offset);
        assert_eq!(record.deadline_ms(), None, "the heap still has the record");
        let hash = hasher.hash_one(record.key());
        let entry = self.table.find_entry(hash, |it| *it == offset);
        entry.expect("the table has each record").remove();
        self.garbage_bytes += record_bytes(record.key());
        if self.garbage_bytes > self.records.len() / 4 {
            self.compact(hasher);
        }
    }

    fn compact(&mut self, hasher: &RandomState) {
        let mut records = Vec::with_capacity(self.records.len() - self.garbage_bytes);
        for offset in self.table.iter_mut() {
            let record = Record::at(&self.records, *offset);
            *offset = offset_of(records.len());
            records.extend_from_slice(&record.0[..record_bytes(record.key())]);
            if let Some(index) = record.heap_index() {
                self.heap[index] = *offset;
            }
        }
        self.records = records;
        self.garbage_bytes = 0;
        self.heap.shrink_to_fit();
        let rehash = |it: &Offset| hasher.hash_one(Record::at(&self.records, *it).key());
        self.table.shrink_to(2 * self.table.len(), rehash);
    }

    /// Moves the element at `index` up or down until the heap is in order.
    fn sift(&mut self, mut index: usize) {
        let offset = self.heap[index];
        while index > 0 && self.precedes(offset, self.heap[(index - 1) / 2]) {
            self.place(index, self.heap[(index - 1) / 2]);
            index = (index - 1) / 2;
        }
        loop {
            let mut child = 2 * index + 1;
            if child + 1 < self.heap.len() && self.precedes(self.heap[child + 1], self.heap[child])
            {
                child += 1;
            }
            if child >= self.heap.len() || !self.precedes(self.heap[child], offset) {
                return self.place(index, offset);
            }
            self.place(index, self.heap[child]);
            index = child;
        }
    }

    fn precedes(&self, one: Offset, other: Offset) -> bool {
        let (one, other) = (self.record(one), self.record(other));
        (one.deadline_ms(), one.key()) < (other.deadline_ms(), other.key())
    }

    fn place(&mut self, index: usize, offset: Offset) {
        self.heap[index] = offset;
        self.write(offset, HEAP_INDEX_AT, (index as u32).to_le_bytes());
    }

    #[inline]
    fn write<const N: usize>(&mut self, offset: Offset, at: usize, field: [u8; N]) {
        self.records[offset.0 as usize * ALIGNMENT + at..][..N].copy_from_slice(&field);
    }

    #[cfg(test)]
    pub fn allocated_bytes(&self) -> usize {
        self.records.capacity() + self.table.allocation_size() + 4 * self.heap.capacity()
    }
}

fn record_bytes(key: &[u8]) -> usize {
    (KEY_AT + key.len()).next_multiple_of(ALIGNMENT)
}

fn offset_of(byte: usize) -> Offset {
    Offset(u32::try_from(byte / ALIGNMENT).expect("a shard has less than 32 GiB"))
}

/// Grows by an eighth. All shards grow at the same time, so doubling would double the memory.
fn reserve<T>(items: &mut Vec<T>, count: usize) {
    if items.capacity() - items.len() < count {
        items.reserve_exact(count + items.len() / 8);
    }
}
