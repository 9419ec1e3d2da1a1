//! The encoding of the session table in a snapshot or a checkpoint. In a snapshot, the table
//! precedes the wrapped machine's state. The sessions are ordered by id, and the long answers by
//! index.
//!
//! ```text
//! "RGSESS01" │ limits: 24 bytes │ opened: u64 │ evicted: u64 │ sessions: u64
//!   session:  id: u64 │ used at: u64 │ used at (µs): u64 │ low: u64 │ answers: u32
//!     answer: sequence - low: u32 │ kind: u8 │ kind ≤ 22: that many bytes
//!                                              23: long, index: u64   24: evicted
//! long answers: u64
//!     answer: index: u64 │ session: u64 │ sequence: u64 │ length: u32 │ the bytes
//! ```
//!
//! Once a claim was applied, the table begins with "RGSESS02", and each `low` is followed by
//! `key: u64`.
//!
//! The bytes depend only on the table's logical state, and not on the positions of sessions or the
//! sizes of their rings. So two nodes that have applied the same entries write the same bytes, even
//! if one of them has started from a snapshot. `read` checks everything before the new table
//! replaces the old one, and returns an error for damaged bytes.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use ringraft_session::{MAX_WINDOW, SessionLimits};

use super::SessionMetrics;
use super::long_answers::LongAnswer;
use super::table::{SHORT_BYTES, Stored, Table};

const MAGIC: &[u8; 8] = b"RGSESS01";
const MAGIC_WITH_KEYS: &[u8; 8] = b"RGSESS02";
/// The kinds of a stored answer. A lower kind is the length of a short answer.
const LONG: u8 = SHORT_BYTES as u8 + 1;
const EVICTED: u8 = LONG + 1;
/// No entry can produce a longer answer, so a larger length means that the snapshot is damaged.
const MAX_ANSWER: u32 = 1 << 30;

/// A copy of the table between two batches, which another thread can write while the table changes.
#[derive(Debug)]
pub(super) struct Captured {
    /// The encoded table, up to the long answers.
    table: Vec<u8>,
    /// The index, session id, sequence number and bytes of each long answer, oldest first. The
    /// bytes are shared with the table, and not copied.
    long: Vec<(u64, u64, u64, Arc<[u8]>)>,
}

impl Captured {
    pub(super) fn of(table: &Table) -> Self {
        if cfg!(debug_assertions) {
            table.assert_consistent();
        }
        let sessions = table.sorted();
        let mut out = Vec::with_capacity(96 + sessions.len() * 96);
        out.extend_from_slice(if table.has_claims {
            MAGIC_WITH_KEYS
        } else {
            MAGIC
        });
        table.limits.encode(&mut out);
        for number in [table.opened, table.evicted, sessions.len() as u64] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for session in sessions {
            for number in [session.id, session.used_at, session.used_us, session.low] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            if table.has_claims {
                out.extend_from_slice(&session.key.to_le_bytes());
            }
            let count_at = out.len();
            out.extend_from_slice(&[0; 4]);
            let mut count = 0u32;
            for (sequence, answer) in session.stored_answers() {
                count += 1;
                out.extend_from_slice(&((sequence - session.low) as u32).to_le_bytes());
                match answer {
                    Stored::NotApplied => unreachable!("it has no answer"),
                    Stored::Short { len, bytes } => {
                        out.push(len);
                        out.extend_from_slice(&bytes[..len as usize]);
                    }
                    Stored::Long(index) => {
                        out.push(LONG);
                        out.extend_from_slice(&index.to_le_bytes());
                    }
                    Stored::Evicted => out.push(EVICTED),
                }
            }
            out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
        }
        let long = table
            .long()
            .map(|(index, id, long)| (index, id, long.sequence, long.bytes.clone()))
            .collect();
        Self { table: out, long }
    }

    pub(super) fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.table)?;
        to.write_all(&(self.long.len() as u64).to_le_bytes())?;
        for (index, session, sequence, bytes) in &self.long {
            for number in [index, session, sequence] {
                to.write_all(&number.to_le_bytes())?;
            }
            to.write_all(&(bytes.len() as u32).to_le_bytes())?;
            to.write_all(bytes)?;
        }
        Ok(())
    }
}

/// Reads and checks a table, and leaves `from` at the start of the wrapped machine's state.
pub(super) fn read(from: &mut dyn Read, metrics: SessionMetrics) -> io::Result<Table> {
    let from = &mut Counted { from, at: 0 };
    let magic = from.bytes()?;
    if ![MAGIC, MAGIC_WITH_KEYS].contains(&&magic) {
        return Err(
            from.bad("no session table; was the snapshot made by a machine without `Sessions`?")
        );
    }
    let limits: [u8; SessionLimits::BYTES] = from.bytes()?;
    let Some((limits, [])) = SessionLimits::decode(&limits) else {
        return Err(from.bad("session limits out of range"));
    };
    let mut table = Table::new(limits, metrics);
    table.has_claims = magic == *MAGIC_WITH_KEYS;
    (table.opened, table.evicted) = (from.u64()?, from.u64()?);
    let count = from.u64()?;
    if count > u64::from(limits.sessions) {
        return Err(from.bad(&format!(
            "{count} sessions exceed the limit of {}",
            limits.sessions
        )));
    }
    // Do not reserve `count` places: a damaged count must not cause a huge allocation.
    let mut found: Vec<Found> = Vec::new();
    for _ in 0..count {
        let session = read_session(from, table.has_claims)?;
        if found.last().is_some_and(|before| before.id >= session.id) {
            return Err(from.bad(&format!("session {} is out of order", session.id)));
        }
        found.push(session);
    }
    // The snapshot is ordered by id. Adding the sessions in the order of their last use rebuilds
    // the table's list, so that this node evicts the same session next as the node that wrote it.
    found.sort_by_key(|session| session.used_at);
    // The long answers that the sessions refer to. The snapshot must end with exactly these.
    let mut wanted = BTreeMap::new();
    let mut session_indexes = BTreeMap::new();
    let mut used_at = 0;
    for session in found {
        // An entry uses one session at most, so the indexes must differ. The log times are not
        // checked: a node that has diverged may have applied entries of two logs, and still has to
        // start.
        if session.used_at <= used_at {
            return Err(from.bad(&format!(
                "session {} was last used at entry {}, not after the one before it at entry {used_at}",
                session.id, session.used_at
            )));
        }
        used_at = session.used_at;
        let session_index = table.add(session.id, session.used_at, session.used_us, session.low);
        table.session_mut(session_index).key = session.key;
        session_indexes.insert(session.id, session_index);
        for (sequence, answer) in session.answers {
            table.session_mut(session_index).put(sequence, answer);
            if let Stored::Long(index) = answer
                && wanted.insert(index, (session.id, sequence)).is_some()
            {
                return Err(from.bad(&format!("two answers name entry {index}")));
            }
        }
    }
    let count = from.u64()?;
    if count != wanted.len() as u64 {
        return Err(from.bad(&format!(
            "{count} long answers, but the sessions refer to {}",
            wanted.len()
        )));
    }
    for (index, (session, sequence)) in wanted {
        let there = (from.u64()?, from.u64()?, from.u64()?);
        if there != (index, session, sequence) {
            return Err(from.bad(&format!(
                "long answer of (entry, session, sequence) {there:?}, expected {:?}",
                (index, session, sequence)
            )));
        }
        let len = from.u32()?;
        if len as usize <= SHORT_BYTES || len > MAX_ANSWER {
            return Err(from.bad(&format!("a long answer of {len} bytes is out of range")));
        }
        let mut bytes = Vec::new();
        from.by_ref().take(u64::from(len)).read_to_end(&mut bytes)?;
        if bytes.len() != len as usize {
            return Err(from.ends());
        }
        let long = LongAnswer {
            session_index: session_indexes[&session],
            sequence,
            bytes: bytes.into(),
        };
        table.add_long(index, long);
    }
    if cfg!(debug_assertions) {
        table.assert_consistent();
    }
    table.publish();
    Ok(table)
}

/// A session as the snapshot has it, before it is added to the table.
struct Found {
    id: u64,
    key: u64,
    used_at: u64,
    used_us: u64,
    low: u64,
    answers: Vec<(u64, Stored)>,
}

fn read_session(from: &mut Counted<'_>, has_key: bool) -> io::Result<Found> {
    let (id, used_at, used_us, low) = (from.u64()?, from.u64()?, from.u64()?, from.u64()?);
    let key = if has_key { from.u64()? } else { 0 };
    // The lower half of an id is the lower half of the index that opened the session
    // (`Table::new_id`). So the session was opened at this index or later.
    let opened = id & u64::from(u32::MAX);
    if used_at < opened {
        return Err(from.bad(&format!(
            "session {id} was last used at entry {used_at}, before it was opened"
        )));
    }
    let mut answers: Vec<(u64, Stored)> = Vec::new();
    for _ in 0..from.u32()? {
        let step = from.u32()?;
        let sequence = low.checked_add(u64::from(step));
        let Some(sequence) = sequence.filter(|_| step < MAX_WINDOW) else {
            return Err(from.bad(&format!(
                "session {id}: answer {step} above its lowest exceeds the largest window, {MAX_WINDOW}"
            )));
        };
        if answers
            .last()
            .is_some_and(|&(before, _)| before >= sequence)
        {
            return Err(from.bad(&format!(
                "session {id}: the answer to command {sequence} is out of order"
            )));
        }
        let answer = match from.u8()? {
            LONG => Stored::Long(from.u64()?),
            EVICTED => Stored::Evicted,
            len if len as usize <= SHORT_BYTES => {
                let mut bytes = [0; SHORT_BYTES];
                from.fill(&mut bytes[..len as usize])?;
                Stored::Short { len, bytes }
            }
            kind => return Err(from.bad(&format!("session {id}: unknown answer kind {kind}"))),
        };
        if let Stored::Long(index) = answer
            && !(opened < index && index <= used_at)
        {
            return Err(from.bad(&format!(
                "session {id}, used from entry {opened} to {used_at}: an answer names entry {index}"
            )));
        }
        answers.push((sequence, answer));
    }
    Ok(Found {
        id,
        key,
        used_at,
        used_us,
        low,
        answers,
    })
}

/// A reader that counts its position, for error messages.
struct Counted<'a> {
    from: &'a mut dyn Read,
    at: u64,
}

impl Read for Counted<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.at += count as u64;
        Ok(count)
    }
}

impl Counted<'_> {
    fn fill(&mut self, into: &mut [u8]) -> io::Result<()> {
        match self.read_exact(into) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.ends()),
            other => other,
        }
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn u8(&mut self) -> io::Result<u8> {
        self.bytes().map(u8::from_le_bytes)
    }

    fn u32(&mut self) -> io::Result<u32> {
        self.bytes().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> io::Result<u64> {
        self.bytes().map(u64::from_le_bytes)
    }

    fn bad(&self, what: &str) -> io::Error {
        let text = format!(
            "the session table in the snapshot is damaged before byte {}: {what}",
            self.at
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    fn ends(&self) -> io::Error {
        let text = format!(
            "the session table in the snapshot is cut off: it ends at byte {}",
            self.at
        );
        io::Error::new(io::ErrorKind::UnexpectedEof, text)
    }
}
