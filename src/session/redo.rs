//! The *redo log* stores the session table with each batch, for a wrapped machine that keeps its
//! state on disk and saves its changes batch by batch.
//!
//! Writing the whole table for each batch would cost too much. So the redo log records only the
//! table's *inputs*: the log time and the header of each entry, and the answer to each command. The
//! wrapped machine stores these bytes in the same transaction as its own changes.
//! `docs/file_format.md` has the format.
//!
//! The table is a function of its inputs. So a start loads the table of the last checkpoint, and
//! feeds the later inputs to the same code that processes entries. The wrapped machine is not
//! called, since its stored state has the effects already.
//!
//! For example, the last checkpoint is at index 100. Command 5 of a session is applied at index
//! 120, and the node crashes after it has saved that batch. The node restarts behind index 120, and
//! never applies that entry again. Only the redo log lets it answer a retry of command 5 with the
//! first answer, instead of applying the command twice.

use ringraft_session::{Answer, Request};
use storage::feed::FeedRecord;

use crate::session::table::{Admission, Table};
use crate::state_machine::changes::{put_part, seal, take, take_part};
use crate::state_machine::timers::Timers;
use crate::state_machine::{Batch, End, Entry, Lend};
use crate::types::{Index, NodeId};

/// The input of a timer, or of a command outside of sessions: only a log time, which lets idle
/// sessions expire.
const TIME: u8 = 0;
/// The input of any other request: its header, and the answer if a command was applied.
const REQUEST: u8 = 1;
/// The input of a claim.
const CLAIM: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct RedoLog {
    /// The encoded inputs since the last save of changes or of a checkpoint.
    inputs: Vec<u8>,
    /// The log time of the last input, if that input was of the kind `TIME`. A second such input
    /// with the same time would expire nothing more, and is left out.
    last_time_us: Option<u64>,
    /// The buffer for the result of `complete`.
    record: Vec<u8>,
}

impl RedoLog {
    /// Returns a log whose first input sets the table's effective limits. An old Raft log may have
    /// no entry that sets them, and the next start may be configured with other limits. That start
    /// must still evict the same sessions when it redoes the inputs.
    pub(super) fn new(table: &Table) -> Self {
        let (mut log, mut limits) = (Self::default(), Vec::new());
        Request::SetLimits(table.limits).encode(&mut limits);
        log.add(&input(0, 0, 0, &limits), &[]);
        log
    }

    /// Records an entry that has its complete `reply`. A malformed request does not change the
    /// table, and is left out.
    fn add(&mut self, entry: &Entry<'_>, reply: &[u8]) {
        let (kind, header) = match Request::decode(entry.command) {
            _ if entry.is_claim => (CLAIM, entry.command),
            _ if entry.timer.is_some() => return self.add_time(entry.time_us),
            Some((Request::Plain, _)) => return self.add_time(entry.time_us),
            Some((_, rest)) => (REQUEST, &entry.command[..entry.command.len() - rest.len()]),
            None => return,
        };
        self.last_time_us = None;
        let out = &mut self.inputs;
        out.push(kind);
        out.extend(entry.time_us.to_le_bytes());
        out.extend(entry.index.to_le_bytes());
        out.extend(entry.opening.to_le_bytes());
        put_part(out, |out| out.extend_from_slice(header));
        put_part(out, |out| {
            if let Answer::Applied(answer) = Answer::decode(reply) {
                out.extend_from_slice(answer);
            }
        });
    }

    fn add_time(&mut self, time_us: u64) {
        if self.last_time_us.replace(time_us) != Some(time_us) {
            self.inputs.push(TIME);
            self.inputs.extend(time_us.to_le_bytes());
        }
    }

    /// Returns the record that the wrapped machine stores for a batch: the node's own `changes`,
    /// followed by the inputs since the last save, under a new checksum.
    pub(super) fn complete(&mut self, changes: &[u8]) -> &[u8] {
        changes.clone_into(&mut self.record);
        self.record.append(&mut self.inputs);
        seal(&mut self.record);
        &self.record
    }
}

/// Returns an entry that has only the fields which the table reads.
fn input(index: Index, time_us: u64, opening: u32, command: &[u8]) -> Entry<'_> {
    Entry {
        index,
        term: 0,
        time_us,
        origin: NodeId(0),
        local: false,
        session: None,
        timer: None,
        due_us: None,
        opening,
        is_claim: false,
        command,
    }
}

/// Feeds the `inputs` of one stored record to the table. Returns `None` if they are malformed.
pub(super) fn redo(table: &mut Table, mut inputs: &[u8]) -> Option<()> {
    let (from, mut reply) = (&mut inputs, Vec::new());
    while let Some([kind]) = take(from) {
        let time_us = u64::from_le_bytes(take(from)?);
        if kind == TIME {
            table.expire(time_us);
            continue;
        }
        let (index, opening) = (
            u64::from_le_bytes(take(from)?),
            u32::from_le_bytes(take(from)?),
        );
        let (mut entry, answer) = (
            input(index, time_us, opening, take_part(from)?),
            take_part(from)?,
        );
        entry.is_claim = kind == CLAIM;
        reply.clear();
        if let Admission::Apply(_, slot) = table.admit(&entry, &mut reply) {
            table.store_answer(&slot, answer);
        }
    }
    // The wrapped machine was told about these ends before, and its stored state has the effects.
    table.ended.clear();
    Some(())
}

/// Wraps the node's batch, and adds each entry to the redo log once the entry's reply is complete.
pub(super) struct LoggedBatch<'a, 'b> {
    batch: &'a mut Batch<'b>,
    log: &'a mut RedoLog,
    /// The batch has a current entry, which is not in the redo log yet.
    is_at_entry: bool,
}

impl<'a, 'b> LoggedBatch<'a, 'b> {
    pub(super) fn new(batch: &'a mut Batch<'b>, log: &'a mut RedoLog) -> Self {
        let is_at_entry = false;
        Self {
            batch,
            log,
            is_at_entry,
        }
    }

    /// Adds the current entry to the redo log, unless it is there already.
    pub(super) fn finish_current(&mut self) {
        if std::mem::take(&mut self.is_at_entry) {
            let (entry, reply) = self.batch.current();
            self.log.add(&entry, reply);
        }
    }
}

impl Lend for LoggedBatch<'_, '_> {
    fn advance(&mut self) -> bool {
        self.finish_current();
        self.is_at_entry = self.batch.advance();
        self.is_at_entry
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        self.batch.current()
    }

    fn end(&mut self, end: End) {
        self.batch.end(end);
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        self.batch.timers()
    }

    fn first_timer_set(&mut self) {
        self.batch.first_timer_set();
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.batch.add_feed_record(feed_record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_inputs_keep_their_bytes() {
        let (mut log, mut header, mut reply) = (RedoLog::default(), Vec::new(), b"yes".to_vec());
        Request::Numbered {
            session: 1,
            sequence: 2,
            acked_below: None,
        }
        .encode(&mut header);
        Answer::finish_applied(&mut reply);
        log.add(&input(3, 9, 7, b"\0plain"), &reply);
        log.add(&input(4, 9, 7, b"\0at the same time"), &reply);
        log.add(&input(5, 9, 7, &[&header[..], b"command"].concat()), &reply);
        log.add(
            &Entry {
                is_claim: true,
                ..input(6, 9, 7, b"\0")
            },
            &[],
        );
        let n = u64::to_le_bytes;
        let expected = [
            [&[0][..], &n(9)].concat(),
            [
                &[1][..],
                &n(9),
                &n(5),
                &n(7)[..4],
                &n(19),
                &header,
                &n(3),
                b"yes",
            ]
            .concat(),
            [&[2][..], &n(9), &n(6), &n(7)[..4], &n(1), &[0], &n(0)].concat(),
        ];
        assert_eq!(log.inputs, expected.concat());
    }
}
