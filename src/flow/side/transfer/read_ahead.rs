//! Reads cold entries into memory for a follower that catches up.
//!
//! The consensus and network stages read the log through its map, where a page that is not in
//! memory stops their thread. So they send cold entries only after this stage has read them
//! (`consensus/cold_reads.rs`). That also makes a catch-up a job in the budget for bulk I/O.
//!
//! Entries are cold before the last two segments, or more than 4 MiB from the end of the log.

use std::sync::Arc;

use storage::backend::budget::{PIECE_BYTES, Throttle};
use storage::{Dir, Reader};

use crate::flow::links::rings::TransferEvent;
use crate::flow::side::transfer::Tools;
use crate::types::{Index, NodeId};

/// The bytes that are read at a time without pauses.
const LONG_PIECE_BYTES: u64 = 2 << 20;
/// A piece from the page cache still has to be sent, and written by the follower. With its pause,
/// this time allows 87 MB/s.
const MIN_PIECE_US: u64 = 1_000;
/// The headroom of a catch-up is at most this part of the bytes that the follower lacks.
const PART_OF_BACKLOG: u64 = 4;

pub(super) struct ReadAhead {
    reader: Reader,
    jobs: Vec<CatchUp>,
}

struct CatchUp {
    peer: NodeId,
    /// The first entry of the next piece.
    next: Index,
    /// The consensus stage waits for that piece.
    is_requested: bool,
    /// When to ask the budget next.
    due_us: u64,
    throttle: Arc<Throttle>,
}

impl ReadAhead {
    pub(super) fn new(reader: Reader) -> Self {
        Self {
            reader,
            jobs: Vec::new(),
        }
    }

    /// Takes a request for the entries from `first` on. A peer has one at a time.
    pub(super) fn request<D: Dir>(
        &mut self,
        tools: &Tools<D>,
        now_us: u64,
        peer: NodeId,
        first: Index,
    ) {
        self.jobs
            .retain(|job| job.peer != peer || job.next == first);
        if let Some(job) = self.jobs.iter_mut().find(|job| job.peer == peer) {
            job.is_requested = true;
            return;
        }
        let levels = &tools.shared.network.levels;
        self.jobs
            .retain(|job| job.is_requested || levels.remembers(job.peer));
        let throttle = tools.space.snapshots.throttle();
        throttle.limit_headroom(self.reader.bytes_from(first) / PART_OF_BACKLOG);
        self.jobs.push(CatchUp {
            peer,
            next: first,
            is_requested: true,
            due_us: now_us,
            throttle,
        });
    }

    /// Reads one piece for each peer whose turn has come.
    pub(super) fn turn<D: Dir>(&mut self, tools: &mut Tools<D>, now_us: u64) -> usize {
        let mut work = 0;
        for job in &mut self.jobs {
            if job.is_requested && job.due_us <= now_us && tools.has_capacity() {
                match job.throttle.pause_us() {
                    0 => job.read(&self.reader, tools),
                    pause_us => job.due_us = now_us + pause_us,
                }
                work += 1;
            }
        }
        work
    }

    pub(super) fn deadline_us(&self) -> u64 {
        let requested = self.jobs.iter().filter(|job| job.is_requested);
        requested.map(|job| job.due_us).min().unwrap_or(u64::MAX)
    }

    pub(super) fn release_memory(&mut self) {
        self.jobs.retain(|job| job.is_requested);
        self.jobs.shrink_to_fit();
    }
}

impl CatchUp {
    fn read<D: Dir>(&mut self, reader: &Reader, tools: &mut Tools<D>) {
        let first = self.next;
        let last = if self.throttle.yields() {
            self.throttle
                .piece(MIN_PIECE_US, || reader.load(first, PIECE_BYTES as u64))
        } else {
            reader.load(first, LONG_PIECE_BYTES)
        };
        // An entry that has left the log gets an answer too: the core finds that out itself.
        let last = last.unwrap_or(first);
        self.next = last + 1;
        self.is_requested = false;
        tools.report(TransferEvent::Loaded {
            peer: self.peer,
            first,
            last,
        });
    }
}
