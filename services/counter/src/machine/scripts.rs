//! The state machine's part of scripts: it answers the query of a batch, and applies its read/write
//! sets.

use std::collections::BTreeMap;

use foldhash::HashSet;
use ringraft::Index;
use xxhash_rust::xxh3::xxh3_64;

use crate::answer::{self, write_out_of_memory};
use crate::encoding::{Keys, Lifetime, Parts, Read, SCRIPTS, encode_part};
use crate::listing::{self, Cost};
use crate::machine::Counters;
use crate::operations::WriteKeys;
use crate::script::advisory_locks::{AdvisoryLock, Owner, is_selective};
use crate::script::library::Library;
use crate::script::read_write_set::{
    BatchHead, KeyState, Operation, Operations, ReadWriteSetHead, SOURCE,
};

impl Counters {
    /// Answers the query of a batch. `None` if it is malformed.
    pub(super) fn fetch(&self, query: &[u8], reply: &mut Vec<u8>) -> Option<()> {
        let (lead_ms, parts) = query.split_first_chunk()?;
        let mut now_us = (self.clock.now_us()).max(self.keyspace.now_ms().saturating_mul(1000));
        if let lead_ms @ 1.. = u16::from_le_bytes(*lead_ms) {
            // The start of a millisecond leaves the entry the most time before the next expiry.
            now_us = (now_us / 1000 + i64::from(lead_ms)).saturating_mul(1000);
        }
        reply.extend_from_slice(&now_us.to_le_bytes());
        reply.extend_from_slice(&self.skew.ms().to_le_bytes());
        let (now_ms, mut cost) = (now_us / 1000, Cost::default());
        for part in Parts::new(parts)? {
            if let [SOURCE, sha @ ..] = part {
                let source = self.library.get(sha.try_into().ok()?);
                encode_part(reply, |out| {
                    if let Some(source) = source {
                        out.push(SOURCE);
                        out.extend_from_slice(source);
                    }
                });
            } else {
                let read = Read::decode(part, SCRIPTS)?;
                if let Read::Watch { keys } = read {
                    self.keyspace.prefetch(keys.iter());
                }
                encode_part(reply, |out| self.read_for_job(read, now_ms, &mut cost, out));
            }
        }
        Some(())
    }

    fn read_for_job(
        &self,
        read: Read<'_, Keys<'_>>,
        now_ms: i64,
        cost: &mut Cost,
        out: &mut Vec<u8>,
    ) {
        let view = &mut self.keyspace.view(now_ms);
        match read {
            Read::Scan {
                cursor,
                count,
                pattern,
            } => listing::scan_shards(view, cursor, count, pattern, cost, out),
            _ => self.read(read, view, cost, out),
        }
    }

    /// Applies a batch of `node`, after decoding it completely. The reply has a decision for each
    /// read/write set. `None` if the entry is malformed; then nothing has changed.
    #[inline(never)]
    pub(super) fn apply_script_batch(
        &mut self,
        entry: &[u8],
        node: u32,
        index: Index,
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let (batch, read_write_sets) =
            BatchHead::decode(entry).filter(|_| self.version >= SCRIPTS)?;
        let is_valid = |read_write_set| {
            ReadWriteSetHead::decode(read_write_set).is_some_and(|it| it.1.is_well_formed())
        };
        read_write_sets.clone().all(is_valid).then_some(())?;
        let now_ms = self.keyspace.now_ms();
        let (mut stopped_clients, mut ended) = (HashSet::default(), HashSet::default());
        let (mut conflicts, mut cost) = (Vec::new(), Cost::default());
        reply.push(answer::REPLIES);
        for (read_write_set, operations) in read_write_sets.filter_map(ReadWriteSetHead::decode) {
            encode_part(reply, |decision| {
                if stopped_clients.contains(&read_write_set.client) {
                    decision.push(answer::SKIPPED);
                } else if let Some(failed) = self.first_conflict(operations.clone(), &mut cost) {
                    stopped_clients.insert(read_write_set.client);
                    let is_listing = matches!(failed, Operation::Listing { .. });
                    if is_listing && !pattern_of(failed).is_some_and(is_selective) {
                        ended.insert(read_write_set.job);
                    } else {
                        conflicts.push((read_write_set.job, failed, operations));
                    }
                    decision.push(answer::ABORTED);
                } else {
                    ended.extend(read_write_set.is_retry.then_some(read_write_set.job));
                    self.apply_read_write_set(operations, decision);
                }
            });
        }
        if !ended.is_empty() || !conflicts.is_empty() {
            self.advisory_locks.end(node, &ended, now_ms);
        }
        for (job, failed, operations) in conflicts {
            let lock = AdvisoryLock {
                owner: Owner {
                    node,
                    is_slow: batch.is_slow,
                },
                job,
                index,
                end_ms: now_ms + i64::from(batch.lock_ms),
            };
            let keys = operations.clone().filter_map(|operation| match operation {
                Operation::Key { key, .. } => Some(key),
                _ => None,
            });
            let patterns = [failed]
                .into_iter()
                .chain(operations)
                .filter_map(pattern_of);
            self.advisory_locks.add(lock, keys, patterns);
        }
        Some(())
    }

    /// The first condition of a read/write set that does not hold at the time of its entry.
    fn first_conflict<'a>(
        &self,
        mut operations: Operations<'a>,
        cost: &mut Cost,
    ) -> Option<Operation<'a>> {
        let now_ms = self.keyspace.now_ms();
        let mut holds = |operation| match operation {
            Operation::Key { key, found, .. } => {
                let counter = self.keyspace.get(key);
                let deadline_ms = counter.and_then(|it| it.deadline_ms);
                let has_lifetime = match found.lifetime {
                    Lifetime::Kept => true,
                    Lifetime::Unlimited => deadline_ms.is_none(),
                    Lifetime::Until(it) => deadline_ms == Some(it.resolve(now_ms, 0)),
                };
                counter.map(|it| it.value) == found.value && has_lifetime
            }
            Operation::HasScript { sha, exists } => self.library.get(&sha).is_some() == exists,
            Operation::Listing { read, hash } => Read::decode(read, SCRIPTS).is_some_and(|read| {
                let mut listed = Vec::new();
                self.read_for_job(read, now_ms, cost, &mut listed);
                xxh3_64(&listed) == hash
            }),
            Operation::StoreScript { .. } | Operation::FlushScripts => true,
        };
        operations.find(|operation| !holds(*operation))
    }

    /// Applies all effects of a read/write set whose conditions hold, or none if a limit forbids
    /// one.
    fn apply_read_write_set(&mut self, operations: Operations<'_>, decision: &mut Vec<u8>) {
        let (mut loads, mut is_flushed, mut creates_key) = (BTreeMap::new(), false, false);
        for operation in operations.clone() {
            match operation {
                Operation::Key { found, left, .. } => {
                    creates_key |= found.value.is_none() && left.and_then(|it| it.value).is_some();
                }
                Operation::StoreScript {
                    sha,
                    source,
                    is_loaded: true,
                } => _ = loads.insert(sha, source.len()),
                Operation::FlushScripts => {
                    loads.clear();
                    is_flushed = true;
                }
                _ => {}
            }
        }
        if !loads.is_empty() && !self.library.has_capacity(&loads, is_flushed) {
            return decision.push(answer::TOO_MANY_SCRIPTS);
        }
        if creates_key && let Err(exceeded) = self.reclaim_capacity() {
            return write_out_of_memory(decision, exceeded);
        }
        for operation in operations {
            match operation {
                Operation::Key { key, left, .. } => match left {
                    Some(KeyState {
                        value: Some(value),
                        lifetime,
                    }) => {
                        self.keyspace.set(key, value);
                        self.keyspace.view_mut().set_lifetime(key, lifetime);
                    }
                    Some(_) => _ = self.keyspace.remove(key),
                    None => {}
                },
                Operation::StoreScript {
                    sha,
                    source,
                    is_loaded: true,
                } => self.library.load(sha, source),
                Operation::StoreScript { sha, source, .. } => self.library.cache(sha, source),
                Operation::FlushScripts => self.library = Library::default(),
                Operation::Listing { .. } | Operation::HasScript { .. } => {}
            }
        }
        self.publish_script_count();
        decision.push(answer::DONE);
    }
}

fn pattern_of(operation: Operation<'_>) -> Option<&[u8]> {
    let Operation::Listing { read, .. } = operation else {
        return None;
    };
    match Read::decode(read, SCRIPTS)? {
        Read::Keys { pattern } | Read::Scan { pattern, .. } => Some(pattern),
        _ => None,
    }
}
