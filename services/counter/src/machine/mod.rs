//! The replicated state machine: named 64-bit counters, which may expire. It shows three features
//! of the library:
//!
//! - **Log time.** Each entry's time decides which keys exist for it. A query has no log time, so
//!   its reply says when it depends on the time, and the server repeats that read as a command.
//!   A client's absolute times are converted by the [`Skew`].
//! - **Timers.** One timer, set for the earliest deadline, frees the memory of expired keys. No
//!   reply depends on when it fires, unless the keys fill the quota.
//! - **Versions.** Until version [`LIFETIMES`] is effective, the replies, snapshots and digests are
//!   those of the releases before it.
//!
//! While the keys fill the [`Quota`], an entry that would create a key is refused as a whole. No
//! script runs here: `scripts` applies the effects that a server has found.
//!
//! A [`Command`] is validated before it is proposed. `apply` nevertheless accepts any bytes: it
//! answers what it cannot decode with `Answer::Malformed`, and changes nothing.
//!
//! The snapshots:
//!
//! ```text
//! version 0: servers │ values
//! version 1: "COUNTERV" │ version: u16 │ servers │ values │ deadlines
//! later:     "COUNTERV" │ version: u16 │ servers │ skew │ quota │ scripts │ values │ deadlines
//! ```

mod scripts;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};
use std::time::Duration;

use common::quota::{Exceeded, Quota, Usage};
use ringraft::machine::{Service, StateDigest};
use ringraft::{Batch, CapturedState, Entry, Index, StateMachine};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::answer::{self, write_integer, write_out_of_memory};
use crate::encoding::{
    CLOCK, Command, FETCH, Keys, LIFETIMES, LIMIT, REGISTER, Read, SCRIPT_BATCH, SELF_CHECKS,
    TRANSACTION, decode_transaction, encode_counter, encode_part,
};
use crate::keyspace::{Keyspace, View};
use crate::listing::{self, Cost};
use crate::log_clock::LogClock;
use crate::operations;
use crate::script::advisory_locks::AdvisoryLocks;
use crate::script::library::Library;
use crate::servers::Servers;
use crate::skew::Skew;
use crate::store::{MAGIC, Ties};

/// Begins a snapshot with a version.
const VERSIONED: &[u8; 8] = b"COUNTERV";
/// The key of the only timer.
const SWEEP_TIMER: u64 = 0;
/// Sweeps begin at multiples of this time, so keys that expire one by one share entries.
pub const SWEEP_INTERVAL_MS: i64 = 100;
/// The work of one entry of the timer: about 6,000 short keys, in a few milliseconds. Other
/// commands come between these entries.
const SWEEP_BYTES: usize = 512 << 10;

/// The state machine.
#[derive(Debug, Default)]
pub struct Counters {
    keyspace: Keyspace,
    servers: Servers,
    skew: Skew,
    quota: Quota,
    library: Library,
    /// No reply depends on them.
    advisory_locks: AdvisoryLocks,
    version: u16,
    counts: Arc<KeyCounts>,
    usage: Usage,
    /// Only queries read it.
    clock: LogClock,
}

/// The numbers of stored keys and scripts, for `INFO` on another thread.
#[derive(Debug, Default)]
pub struct KeyCounts {
    pub keys: AtomicUsize,
    pub with_lifetime: AtomicUsize,
    /// The expired keys that were removed since the start or the last restore.
    pub expired: AtomicU64,
    pub mean_deadline_ms: AtomicI64,
    pub scripts: AtomicUsize,
}

impl StateMachine for Counters {
    fn housekeeping(&self) -> Vec<Vec<u8>> {
        vec![vec![REGISTER], vec![CLOCK], vec![LIMIT]]
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut earliest_ms = self.keyspace.earliest_deadline_ms();
        while let Some((entry, reply)) = batch.next() {
            let (time_us, is_timer) = (entry.time_us, entry.timer.is_some());
            self.keyspace.advance((time_us / 1000) as i64);
            if is_timer {
                self.keyspace.sweep(SWEEP_BYTES);
            } else if self.apply_entry(&entry, reply).is_none() {
                reply.clear();
                reply.push(answer::MALFORMED);
            }
            // The timer follows from the deadlines, so a snapshot needs no record of it.
            let before_ms =
                std::mem::replace(&mut earliest_ms, self.keyspace.earliest_deadline_ms());
            if is_timer || before_ms != earliest_ms {
                schedule_sweep(batch, earliest_ms, time_us);
            }
            // Before the reply leaves, so that the client's next `INFO` shows its command.
            self.publish_counts();
        }
        self.publish_mean_deadline();
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        if let [FETCH, parts @ ..] = query {
            if self.fetch(parts, reply).is_none() {
                *reply = vec![answer::MALFORMED];
            }
            return;
        }
        let Some(read) = Read::decode(query, self.version) else {
            return reply.push(answer::MALFORMED);
        };
        let has_lifetimes = self.keyspace.lifetime_count() > 0;
        let mut view = self.keyspace.view(if has_lifetimes {
            self.clock.now_ms()
        } else {
            0
        });
        self.read(read, &mut view, &mut Cost::default(), reply);
        if view.depends_on_time() {
            reply.insert(0, answer::BY_ESTIMATED_TIME);
        }
    }

    fn digest(&self) -> io::Result<StateDigest> {
        let mut head = Vec::new();
        self.encode_head(&mut head);
        let value = xxh3_64_with_seed(&head, self.keyspace.digest());
        Ok(StateDigest { version: 1, value })
    }

    fn service(&self) -> Service {
        Service {
            name: "counter",
            version: 0,
        }
    }

    fn newest_version(&self) -> u16 {
        SELF_CHECKS
    }

    fn version_in_force(&self) -> u16 {
        self.version
    }

    fn upgrade(&mut self, to: u16, _: Index) -> io::Result<()> {
        self.version = to;
        self.set_ties();
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let has_lifetimes = self.version >= LIFETIMES;
        let mut head = Vec::new();
        if has_lifetimes {
            head.extend_from_slice(VERSIONED);
            head.extend_from_slice(&self.version.to_le_bytes());
        }
        self.encode_head(&mut head);
        let write_keys = self.keyspace.capture(has_lifetimes);
        Ok(Box::new(move |to| {
            to.write_all(&head)?;
            write_keys(to)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        // The memory may not suffice for two states. After an error the node stops.
        self.keyspace = Keyspace::default();
        common::memory::release();
        // No list of servers is so long that it begins like one of the two marks.
        let mut front = [0; MAGIC.len()];
        from.read_exact(&mut front)?;
        let (mut version, mut unread) = ([0; 2], &front[..]);
        if front == *VERSIONED {
            from.read_exact(&mut version)?;
            unread = &[];
        }
        self.version = u16::from_le_bytes(version);
        if self.version > SELF_CHECKS {
            let text = format!(
                "the counter snapshot has version {}: upgrade this server",
                self.version
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mut from = io::Read::chain(unread, from);
        // The snapshots of c85b340 begin with the counters.
        self.servers = if front == *MAGIC {
            Servers::default()
        } else {
            Servers::read(&mut from)?
        };
        self.skew = Skew::default();
        self.quota = Quota::default();
        self.library = Library::default();
        if self.version >= SELF_CHECKS {
            self.skew = Skew::read(&mut from)?;
            self.quota = Quota::read(&mut from)?;
            self.library = Library::read(&mut from)?;
        }
        self.publish_script_count();
        self.usage.set_quota(&self.quota);
        self.clock.publish(&self.skew);
        self.keyspace = Keyspace::read(&mut from, self.version >= LIFETIMES)?;
        self.set_ties();
        self.publish_counts();
        self.publish_mean_deadline();
        Ok(())
    }
}

/// Sets the timer for the first sweep after a deadline; at once if that has passed. The library
/// shortens a delay of more than five years, and that entry then sets the timer again.
fn schedule_sweep(batch: &mut Batch<'_>, deadline_ms: Option<i64>, time_us: u64) {
    let Some(deadline_ms) = deadline_ms else {
        batch.cancel_timer(SWEEP_TIMER);
        return;
    };
    let due_ms = (deadline_ms / SWEEP_INTERVAL_MS + 1).saturating_mul(SWEEP_INTERVAL_MS);
    let due = Duration::from_millis(due_ms as u64);
    batch.set_timer_after(
        SWEEP_TIMER,
        due.saturating_sub(Duration::from_micros(time_us)),
    );
}

impl Counters {
    /// Take the counts before the machine is passed to the node.
    pub fn counts(&self) -> Arc<KeyCounts> {
        self.counts.clone()
    }

    pub fn usage(&self) -> Usage {
        self.usage.clone()
    }

    pub fn clock(&self) -> LogClock {
        self.clock.clone()
    }

    pub fn advisory_locks(&self) -> AdvisoryLocks {
        self.advisory_locks.clone()
    }

    fn set_ties(&mut self) {
        self.keyspace.set_ties(if self.version >= SELF_CHECKS {
            Ties::ByShard
        } else {
            Ties::ByName
        });
    }

    /// Appends the state beside the keys, as the effective version has it.
    fn encode_head(&self, out: &mut Vec<u8>) {
        self.servers.encode(out);
        if self.version >= SELF_CHECKS {
            self.skew.encode(out);
            self.quota.encode(out);
            self.library.encode(out);
        }
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Applies a command, a transaction or a batch of scripts. `None` if it is malformed; then
    /// nothing has changed. Reads are left out unless somebody needs the reply.
    #[inline]
    fn apply_entry(&mut self, entry: &Entry<'_>, reply: &mut Vec<u8>) -> Option<()> {
        let (bytes, needs_reply) = (entry.command, entry.local);
        match *bytes.first()? {
            TRANSACTION => return self.apply_transaction(bytes, needs_reply, reply),
            SCRIPT_BATCH => {
                return self.apply_script_batch(bytes, entry.origin.0, entry.index, reply);
            }
            _ => {}
        }
        let command = Command::decode(bytes, self.version)?;
        match self.check_quota([command].into_iter()) {
            Ok(()) => self.apply_command(command, needs_reply, &mut Cost::default(), reply),
            Err(exceeded) => write_out_of_memory(reply, exceeded),
        }
        Some(())
    }

    /// Refuses the commands of an entry if the quota is full and one of them would create a key.
    #[inline(always)]
    fn check_quota<'a>(
        &mut self,
        commands: impl Iterator<Item = Command<'a, Keys<'a>>>,
    ) -> Result<(), Exceeded> {
        if self.quota.check(self.keyspace.size_bytes()).is_ok() {
            return Ok(());
        }
        let mut keys = commands.filter(Command::may_grow).flat_map(Command::keys);
        if keys.all(|key| self.keyspace.get(key).is_some()) {
            return Ok(());
        }
        self.reclaim_capacity()
    }

    /// Fails if the quota is full even after a sweep.
    fn reclaim_capacity(&mut self) -> Result<(), Exceeded> {
        self.quota.check(self.keyspace.size_bytes()).or_else(|_| {
            self.keyspace.sweep(SWEEP_BYTES);
            self.quota.check(self.keyspace.size_bytes())
        })
    }

    /// Applies a transaction, after decoding it completely. As in Redis, an overflow fails only its
    /// own command; the others are applied.
    #[inline(never)]
    fn apply_transaction(
        &mut self,
        entry: &[u8],
        needs_reply: bool,
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let (version, mut is_unchanged) = (self.version, true);
        let commands = decode_transaction(entry, version, |key, watched| {
            is_unchanged &= self.keyspace.get(key) == watched;
        })?;
        for command in commands.clone() {
            if let Command::Register { .. }
            | Command::Clock(_)
            | Command::Limit(_)
            | Command::Read(Read::Servers) = Command::decode(command, version)?
            {
                return None;
            }
        }
        if !is_unchanged {
            reply.push(answer::ABORTED);
            return Some(());
        }
        let decoded = commands
            .clone()
            .filter_map(|it| Command::decode(it, version));
        if let Err(exceeded) = self.check_quota(decoded) {
            write_out_of_memory(reply, exceeded);
            return Some(());
        }
        reply.push(answer::REPLIES);
        let mut cost = Cost::default();
        for command in commands {
            let command = Command::decode(command, version)?; // Validated above.
            encode_part(reply, |reply| {
                self.apply_command(command, needs_reply, &mut cost, reply);
            });
        }
        Some(())
    }

    #[inline(always)]
    fn apply_command(
        &mut self,
        command: Command<'_, Keys<'_>>,
        needs_reply: bool,
        cost: &mut Cost,
        reply: &mut Vec<u8>,
    ) {
        let keyspace = &mut self.keyspace;
        match command {
            Command::Register { node, addr } => {
                self.servers.set(node, addr.into());
                reply.push(answer::DONE);
            }
            Command::Clock(report) => {
                self.skew.apply(report);
                self.clock.publish(&self.skew);
                write_integer(reply, keyspace.now_ms());
            }
            Command::Limit(change) => {
                self.quota.apply(change, keyspace.size_bytes());
                self.usage.set_quota(&self.quota);
                reply.push(answer::DONE);
            }
            Command::Read(read) if needs_reply => {
                let mut view = self.keyspace.view(self.keyspace.now_ms());
                self.read(read, &mut view, cost, reply);
            }
            Command::Read(_) => {}
            _ => operations::write(command, &mut keyspace.view_mut(), self.skew.ms(), reply),
        }
    }

    fn read(
        &self,
        read: Read<'_, Keys<'_>>,
        view: &mut View<'_>,
        cost: &mut Cost,
        reply: &mut Vec<u8>,
    ) {
        match read {
            Read::Watch { keys } => {
                reply.push(answer::COUNTERS);
                keys.iter()
                    .for_each(|key| encode_counter(reply, view.get(key)));
            }
            Read::Scan {
                cursor,
                count,
                pattern,
            } => listing::scan(view, cursor, count, pattern, cost, reply),
            Read::Keys { pattern } => listing::keys(view, pattern, cost, reply),
            Read::Size => write_integer(reply, view.len() as i64),
            Read::Servers => {
                reply.push(answer::SERVER_LIST);
                self.servers.encode(reply);
            }
            _ => operations::read(read, view, self.skew.ms(), reply),
        }
    }

    #[inline]
    fn publish_counts(&self) {
        let (counts, keyspace) = (&self.counts, &self.keyspace);
        self.usage.set_used_bytes(keyspace.size_bytes());
        counts.keys.store(keyspace.stored_count(), Relaxed);
        counts
            .with_lifetime
            .store(keyspace.lifetime_count(), Relaxed);
        counts.expired.store(keyspace.removed_count(), Relaxed);
    }

    fn publish_script_count(&self) {
        self.counts.scripts.store(self.library.len(), Relaxed);
    }

    fn publish_mean_deadline(&self) {
        let mean_ms = self.keyspace.mean_deadline_ms().unwrap_or(0);
        self.counts.mean_deadline_ms.store(mean_ms, Relaxed);
    }
}
