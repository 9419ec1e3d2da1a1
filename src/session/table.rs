//! The *session table* records the open sessions, which of their commands were applied, and the
//! first answer to each. It is replicated state: only log entries change it, so every node makes
//! the same decisions and evicts the same sessions. Raft thesis §6.3.
//!
//! # Sequence numbers
//!
//! Each session has a low watermark, `low`. It is the highest `acked_below` that the table has
//! accepted from the client, who so promises never to need a lower number again.
//!
//! ```text
//! one session, window 8          low              low + window
//!   sequence    … 40  41  42     43  44  45  46 …  51
//!               TooOld           │   │   ?   │     TooFar
//!               (the client      │   │   never received
//!                is done)        first answer, or NotKept
//! ```
//!
//! In this picture, a late copy of command 42 is refused with `TooOld`, whether or not 42 was ever
//! applied. A retry of 44 gets the stored answer, and is not applied again. Command 45 is applied
//! when it arrives, although 46 came first. Command 51 is refused with `TooFar`, unless it carries
//! an `acked_below` of at least 44. For a command without an `acked_below`, the table moves `low`
//! just far enough to fit the command into the window.
//!
//! Invariants:
//!
//! - No number below `low` is ever applied again, and `low` never falls.
//! - A number at or above `low` has been applied exactly if the session stores an answer or
//!   `Evicted` for it.
//! - The list from `oldest` to `newest` has each open session once, ordered by the last entry that
//!   used the session. Eviction and expiry take sessions from the oldest end.
//! - A session that has ended is never reopened. Its commands are refused with `Expired`, because
//!   the table no longer knows which of them were applied. In a typed service, a node may still
//!   answer a retry from the session's tombstone (`state_machine/holders.rs`).
//!
//! # Owners
//!
//! A *claim* is a request of `ringraft-client` that gives a session a secret *key*, and so an
//! *owner*. A session with an owner accepts only claims with the same key, and only commands with
//! the mark [`FROM_OWNER`]. The port for clients sets that mark for a connection that has claimed
//! the session. So a client that guesses the id can neither use, keep nor close the session.
//!
//! The commands of an owner are applied in the order of their numbers: a command is applied only if
//! its number is `low`, or if the number before it was applied. For example, the owner sends 5, 6
//! and 7, and 6 is lost on its way to the leader. Then 7 is refused with `OutOfOrder`, and the
//! owner sends 6 and 7 again. The owner can also give 6 up, by sending 7 with an `acked_below` of
//! 7. So a gap in the applied numbers is always one that the owner has given up.
//!
//! # Memory
//!
//! A *short* answer, of up to 22 bytes, is stored in the session's ring. The ring grows to the part
//! of the window that the client uses, and is then reused, so a command needs no allocation. A
//! *long* answer is one allocation, and counts against `kept_bytes`. Beyond that limit the oldest
//! long answers of all sessions are evicted. Their commands stay applied, and a retry gets
//! `NotKept`.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use ringraft_session::wire::Claim;
use ringraft_session::{Answer, MAX_WINDOW, Request, Sequence, SessionLimits};

use super::SessionMetrics;
use super::long_answers::{LongAnswer, LongAnswers};
use crate::entry::FROM_OWNER;
use crate::state_machine::Entry;
use crate::state_machine::holders::{Holders, Tombstone};
use crate::types::Index;
use crate::util::clock::micros;

/// The longest answer that is stored in a session's ring. With its length and the variant, it fills
/// 24 bytes.
pub(super) const SHORT_BYTES: usize = 22;
/// Stands for no session, in a link or at an end of the list.
const NONE: u32 = u32::MAX;

/// The state of one sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    /// No command with this number was applied.
    NotApplied,
    /// The command was applied, and this is its answer.
    Short { len: u8, bytes: [u8; SHORT_BYTES] },
    /// The command was applied at this log index, which is the key of its answer in `Table::long`.
    Long(Index),
    /// The command was applied, and its long answer was evicted.
    Evicted,
}

// The memory sizes in the docs of `SessionLimits` depend on it.
const _: () = assert!(size_of::<Stored>() == 24);

/// An open session.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: u64,
    /// The secret of the session's owner, or 0 if the session has no owner.
    pub(super) key: u64,
    /// The index of the last entry that used the session.
    pub(super) used_at: Index,
    /// The log time of that entry. The expiry counts from here.
    pub(super) used_us: u64,
    /// The low watermark. Commands with lower numbers are refused, and their answers are dropped.
    pub(super) low: Sequence,
    /// A ring with the states of the numbers `low .. low + len`, each at `sequence & (len - 1)`.
    /// Its length is 0 or a power of two. No higher number has been applied.
    slots: Vec<Stored>,
    /// The neighbours in the table's list, as positions in `Table::sessions`.
    older: u32,
    newer: u32,
    /// The session is in `Table::holders`. This is not replicated.
    is_holder: bool,
}

/// The place for the answer to the command that is being applied. It is valid until the table
/// admits another entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct AnswerSlot {
    /// The id of the command's session.
    pub(super) session: u64,
    session_index: u32,
    sequence: Sequence,
    /// The index of the command's entry.
    index: Index,
}

/// The table's decision about an entry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Admission {
    /// The entry has no command for the wrapped machine, and the reply is complete.
    Answered,
    /// The entry's command is a retry or was refused, so it is not applied. The reply is complete.
    Skipped,
    /// The command is new. Apply the bytes from this offset of the entry on, and pass the answer to
    /// [`Table::store_answer`] before the next entry is admitted.
    Apply(usize, AnswerSlot),
}

#[derive(Debug)]
pub(super) struct Table {
    /// The effective limits. Only a `SetLimits` entry or a snapshot changes them.
    pub(super) limits: SessionLimits,
    /// The open sessions, and the places of ended ones. A `session_index` is a position in this
    /// vector. Positions differ between nodes, so no answer, snapshot or digest may depend on them.
    sessions: Vec<Session>,
    /// The positions in `sessions` whose session has ended.
    free: Vec<u32>,
    /// The position of each open session.
    by_id: HashMap<u64, u32, BuildHasherDefault<IdHasher>>,
    /// The least recently used session, which is evicted first.
    oldest: u32,
    /// The most recently used session.
    newest: u32,
    long: LongAnswers,
    /// The ids of the sessions that have ended, until the wrapped machine is told about them.
    pub(super) ended: Vec<u64>,
    /// The number of sessions that were opened since the group's bootstrap.
    pub(super) opened: u64,
    /// The number of sessions that were evicted or have expired since the bootstrap.
    pub(super) evicted: u64,
    /// A client's claim was applied since the bootstrap. From then on, snapshots store the keys.
    pub(super) has_claims: bool,
    pub(super) metrics: SessionMetrics,
    /// Set for a typed service. It is not replicated, so only replies may depend on it.
    pub(super) holders: Option<Arc<Holders>>,
    /// The number of open sessions with `is_holder`.
    holder_count: u32,
}

/// Hashes a session id with one multiplication.
#[derive(Default)]
pub(super) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(self.0 ^ u64::from(byte));
        }
    }

    fn write_u64(&mut self, id: u64) {
        let product = u128::from(id ^ 0x9e37_79b9_7f4a_7c15) * 0xd6e8_feb8_6659_fd93;
        self.0 = (product as u64) ^ ((product >> 64) as u64);
    }
}

impl Table {
    pub(super) fn new(limits: SessionLimits, metrics: SessionMetrics) -> Self {
        Self {
            limits,
            sessions: Vec::new(),
            free: Vec::new(),
            by_id: HashMap::default(),
            oldest: NONE,
            newest: NONE,
            long: LongAnswers::default(),
            ended: Vec::new(),
            opened: 0,
            evicted: 0,
            has_claims: false,
            holders: metrics.0.expiry.holders.get().cloned(),
            holder_count: 0,
            metrics,
        }
    }

    /// Processes an entry that is not `Plain`, and decides whether the wrapped machine applies its
    /// command. Unless the command is to be applied, this call writes the complete `reply`.
    #[inline(never)]
    pub(super) fn admit(&mut self, entry: &Entry<'_>, reply: &mut Vec<u8>) -> Admission {
        if entry.is_claim {
            let (Ok(answer) | Err(answer)) = self.claim(entry);
            answer.encode(reply);
            self.publish();
            return Admission::Answered;
        }
        let Some((request, rest)) = Request::decode(entry.command) else {
            Answer::Malformed.encode(reply);
            return Admission::Answered;
        };
        let offset = entry.command.len() - rest.len();
        let answer = match request {
            Request::Plain => unreachable!("plain commands bypass the table"),
            Request::Numbered {
                session,
                sequence,
                acked_below,
            } => match self.admit_numbered(entry, session, sequence, acked_below, reply) {
                Ok(Some(slot)) => return Admission::Apply(offset, slot),
                Ok(None) => {
                    self.metrics.add_repeated();
                    return Admission::Skipped;
                }
                Err(refusal) => {
                    self.metrics.add_refused();
                    refusal.encode(reply);
                    self.publish();
                    return Admission::Skipped;
                }
            },
            Request::Open => {
                let session_index = self.open(entry);
                self.opened(session_index)
            }
            Request::Close { session } => match self.touch(entry, session, |key| key == 0) {
                Ok(session_index) => {
                    self.remove(session_index);
                    Answer::Done
                }
                Err(refusal) => refusal,
            },
            Request::Keep {
                session,
                acked_below,
            } => match self.touch(entry, session, |key| key == 0) {
                Ok(session_index) => {
                    self.keep(session_index, acked_below);
                    Answer::Done
                }
                Err(refusal) => refusal,
            },
            Request::SetLimits(limits) => {
                self.limits = limits;
                self.publish_limits();
                self.expire(entry.time_us);
                while self.by_id.len() > limits.sessions as usize {
                    self.evict_oldest();
                }
                self.evict_long_answers();
                Answer::Done
            }
        };
        answer.encode(reply);
        self.publish();
        Admission::Answered
    }

    /// The fast path of [`admit`](Self::admit), for consecutive commands of one session.
    ///
    /// `slot` belongs to the previous entry, whose answer is stored already. If `entry` has the
    /// next number of the same session, and is to be applied, `slot` moves on to `entry` and the
    /// result is true. Otherwise nothing changes, and the caller has to call `admit`.
    ///
    /// Three steps of `admit` can be skipped, because the previous entry has done them. It has made
    /// the session the newest. It has expired the idle sessions at the same log time. And it was
    /// applied, so an owner's command follows no gap.
    #[inline(always)]
    pub(super) fn admit_successor(&mut self, slot: &mut AnswerSlot, entry: &Entry<'_>) -> bool {
        let Some((
            Request::Numbered {
                session: marked_id,
                sequence,
                acked_below: Some(acked_below),
            },
            _,
        )) = Request::decode(entry.command)
        else {
            return false;
        };
        let session = &mut self.sessions[slot.session_index as usize];
        debug_assert_eq!(slot.session_index, self.newest, "session {}", slot.session);
        debug_assert!(session.is_applied(slot.sequence), "{slot:?} has no answer");
        let mark = if session.key == 0 { 0 } else { FROM_OWNER };
        let is_successor = !entry.is_claim
            && entry.timer.is_none()
            && entry.time_us == session.used_us
            && marked_id == session.id | mark
            && slot.sequence.checked_add(1) == Some(sequence)
            && acked_below <= session.low
            && sequence - session.low < u64::from(self.limits.window)
            && !session.is_applied(sequence);
        if is_successor {
            session.used_at = entry.index;
            slot.sequence = sequence;
            slot.index = entry.index;
        }
        is_successor
    }

    /// Processes a claim, which opens, keeps or closes a session with an owner. A claim also takes
    /// over an open session that has no owner yet. `Ok` and `Err` both hold the answer.
    #[cold]
    fn claim(&mut self, entry: &Entry<'_>) -> Result<Answer<'static>, Answer<'static>> {
        // An empty claim marks the restore of a backup, and ends all sessions: their clients may
        // have had answers that the backup lacks. A client's claim is never empty.
        if entry.command.is_empty() {
            while self.oldest != NONE {
                self.remove(self.oldest);
            }
            return Ok(Answer::Done);
        }
        // A claim that has only an id stands for an entry at which an operator has skipped the end
        // of that session. The wrapped machine is not told, and all other sessions stay as they
        // are.
        if let Ok(id) = entry.command.try_into().map(u64::from_le_bytes) {
            self.remove(*self.by_id.get(&id).ok_or(Answer::Expired)?);
            self.ended.pop();
            tracing::warn!(
                index = entry.index,
                session = id,
                "end of a session skipped by a repair: the state keeps what the session held"
            );
            return Ok(Answer::Done);
        }
        self.has_claims = true;
        let claim = Claim::decode(entry.command).ok_or(Answer::Malformed)?;
        let session_index = match claim.session {
            0 if !claim.closes => self.open(entry),
            id => self.touch(entry, id, |key| key == 0 || key == claim.key)?,
        };
        if claim.closes {
            self.remove(session_index);
            return Ok(Answer::Done);
        }
        self.sessions[session_index as usize].key = claim.key;
        self.keep(session_index, claim.acked_below);
        Ok(self.opened(session_index))
    }

    /// Handles a keep-alive: drops the answers that the client has acknowledged, and frees the ring
    /// if no answer is left.
    fn keep(&mut self, session_index: u32, acked_below: Sequence) {
        self.drop_answers_below(session_index, acked_below);
        self.sessions[session_index as usize].release_empty_ring();
    }

    fn opened(&self, session_index: u32) -> Answer<'static> {
        Answer::Opened {
            session: self.sessions[session_index as usize].id,
            window: self.limits.window,
        }
    }

    /// Decides about the numbered command `sequence` of `session`, whose id may have the mark
    /// [`FROM_OWNER`]. Returns the place for the answer if the command is new. Returns `Ok(None)`
    /// for a retry, whose first answer is then in `reply`, and `Err` with any other answer.
    fn admit_numbered(
        &mut self,
        entry: &Entry<'_>,
        session: u64,
        sequence: Sequence,
        acked_below: Option<Sequence>,
        reply: &mut Vec<u8>,
    ) -> Result<Option<AnswerSlot>, Answer<'static>> {
        let (id, is_from_owner) = (session & !FROM_OWNER, session & FROM_OWNER != 0);
        let session_index = match self.touch(entry, id, |key| (key != 0) == is_from_owner) {
            Err(Answer::Expired) => {
                let answered = self.answer_from_tombstone(id, is_from_owner, sequence, reply);
                return answered.map(|()| None);
            }
            // Answer `Expired` instead of `NotOwner`. Release 0.1.1 took the mark for a part of an
            // unknown id, and its logs must replay with the same answers.
            Err(_) if is_from_owner => return Err(Answer::Expired),
            session_index => session_index?,
        };
        let session = &self.sessions[session_index as usize];
        if sequence < session.low {
            return Err(Answer::TooOld);
        }
        let window = u64::from(self.limits.window);
        let low = acked_below
            .unwrap_or_else(|| sequence.saturating_sub(window - 1))
            .max(session.low);
        let answer = session.answer(sequence);
        // Only a new command has to fit the window. For example, command 8 was applied, and the
        // window has since shrunk to 2. A retry of 8 still gets its answer.
        if answer == Stored::NotApplied && sequence - low >= window {
            return Err(Answer::TooFar);
        }
        let follows_gap = || low < sequence && !session.is_applied(sequence - 1);
        if is_from_owner && answer == Stored::NotApplied && follows_gap() {
            return Err(Answer::OutOfOrder);
        }
        // Otherwise the next line would drop the answer that is about to be returned.
        debug_assert!(low <= sequence, "low {low} passes command {sequence}");
        self.drop_answers_below(session_index, low);
        match answer {
            Stored::NotApplied => Ok(Some(AnswerSlot {
                session: id,
                session_index,
                sequence,
                index: entry.index,
            })),
            Stored::Short { len, bytes } => {
                reply.extend_from_slice(&bytes[..len as usize]);
                Answer::finish_applied(reply);
                Ok(None)
            }
            Stored::Long(at) => {
                reply.extend_from_slice(self.long.of(at));
                Answer::finish_applied(reply);
                Ok(None)
            }
            Stored::Evicted => Err(Answer::NotKept),
        }
    }

    /// Writes the first answer to a command of a session that has ended, if this node still has it.
    #[cold]
    fn answer_from_tombstone(
        &self,
        id: u64,
        is_from_owner: bool,
        sequence: Sequence,
        reply: &mut Vec<u8>,
    ) -> Result<(), Answer<'static>> {
        let holders = self.holders.as_ref().ok_or(Answer::Expired)?;
        let answer = holders.tombstone(id, |Tombstone { key, answers, .. }| {
            let at = answers.binary_search_by_key(&sequence, |it| it.0).ok()?;
            ((*key != 0) == is_from_owner).then(|| answers[at].1.clone())
        });
        let answer = answer.ok_or(Answer::Expired)?.ok_or(Answer::NotKept)?;
        Answer::Applied(&answer).encode(reply);
        Ok(())
    }

    /// Records whether the session of the command that is being applied holds something.
    #[cfg(feature = "typed")]
    pub(super) fn set_holder(&mut self, slot: &AnswerSlot, is_holder: bool) {
        self.set_holder_at(slot.session_index, is_holder);
    }

    fn set_holder_at(&mut self, session_index: u32, is_holder: bool) {
        let session = &mut self.sessions[session_index as usize];
        if let Some(holders) = &self.holders
            && session.is_holder != is_holder
        {
            session.is_holder = is_holder;
            holders.set(session.id, is_holder);
            if is_holder {
                self.holder_count += 1;
            } else {
                self.holder_count -= 1;
            }
        }
    }

    /// Marks the holders of a table that comes from a snapshot.
    pub(super) fn restore_holders(&mut self) {
        let Some(holders) = &self.holders else {
            return;
        };
        let listed = holders.swap_restored(None);
        let mut ids = std::collections::BTreeSet::new();
        for (id, &session_index) in &self.by_id {
            if listed.as_ref().is_none_or(|listed| listed.contains(id)) {
                self.sessions[session_index as usize].is_holder = true;
                ids.insert(*id);
            }
        }
        self.holder_count = ids.len() as u32;
        holders.replace(ids);
        self.publish_holders();
    }

    /// Tells the node when to propose an entry that expires a lost holder, and drops old
    /// tombstones. Call it after each batch.
    #[inline]
    pub(super) fn publish_holders(&self) {
        let Some(holders) = &self.holders else {
            return;
        };
        let used_us = |at: u32| self.sessions.get(at as usize).map_or(0, |it| it.used_us);
        let after = self.limits.expire_after.filter(|_| self.holder_count > 0);
        // The oldest session need not be a holder. So wait a little longer than the interval of
        // keep-alives, after which a live holder has expired that session by itself.
        holders.set_expiry_us(after.map(micros).map(|after_us| {
            let oldest_us = used_us(self.oldest).saturating_add(after_us);
            let quiet_us = used_us(self.newest).saturating_add(after_us / 5);
            oldest_us.saturating_add(1).max(quiet_us)
        }));
        holders.prune(used_us(self.newest));
    }

    /// Stores the first answer to a command that [`admit`](Self::admit) has let through. From here
    /// on the command counts as applied.
    #[inline(always)]
    pub(super) fn store_answer(&mut self, slot: &AnswerSlot, answer: &[u8]) {
        if cfg!(debug_assertions) {
            let session = &self.sessions[slot.session_index as usize];
            assert_eq!(session.id, slot.session, "the session has ended meanwhile");
            assert_eq!(session.used_at, slot.index, "a later entry was admitted");
            assert!(
                !session.is_applied(slot.sequence),
                "{slot:?} is applied twice"
            );
        }
        if answer.len() > SHORT_BYTES {
            return self.store_long_answer(slot, answer);
        }
        let stored = self.sessions[slot.session_index as usize].slot(slot.sequence);
        // Write the bytes straight into the ring. Building the value first and then moving it would
        // read bytes that were just written, which stalls the processor.
        *stored = Stored::Short {
            len: answer.len() as u8,
            bytes: [0; SHORT_BYTES],
        };
        if let Stored::Short { bytes, .. } = stored {
            bytes[..answer.len()].copy_from_slice(answer);
        }
    }

    #[inline(never)]
    fn store_long_answer(&mut self, slot: &AnswerSlot, answer: &[u8]) {
        self.sessions[slot.session_index as usize].put(slot.sequence, Stored::Long(slot.index));
        let long = LongAnswer {
            session_index: slot.session_index,
            sequence: slot.sequence,
            bytes: answer.into(),
        };
        self.add_long(slot.index, long);
        self.evict_long_answers();
        self.publish();
    }

    /// Returns the position of the session that an entry names, and makes that session the most
    /// recently used. Idle sessions expire first, so an entry that comes too late does not revive
    /// its session.
    ///
    /// `may_use` gets the session's key. If it returns false, the answer is `NotOwner`, and the
    /// session is not marked as used.
    #[inline(always)]
    fn touch(
        &mut self,
        entry: &Entry<'_>,
        session: u64,
        may_use: impl Fn(u64) -> bool,
    ) -> Result<u32, Answer<'static>> {
        if self.limits.expire_after.is_some() {
            self.expire(entry.time_us);
        }
        // The commands of a client come in batches, so try the newest session before the hash map.
        let session_index = match self.sessions.get(self.newest as usize) {
            Some(newest) if newest.id == session => self.newest,
            _ => *self.by_id.get(&session).ok_or(Answer::Expired)?,
        };
        if !may_use(self.sessions[session_index as usize].key) {
            return Err(Answer::NotOwner);
        }
        if session_index != self.newest {
            self.unlink(session_index);
            self.link_newest(session_index);
        }
        let session = &mut self.sessions[session_index as usize];
        (session.used_at, session.used_us) = (entry.index, entry.time_us);
        Ok(session_index)
    }

    /// Returns the id for the session that `entry` opens: the entry's index, with 21 random bits
    /// mixed in from bit 32 on. The bits come from the entry, where the proposing process has put
    /// them, so all nodes compute the same id.
    ///
    /// The index alone would repeat when a group goes on from an earlier state, after a restore or
    /// a reset of its members. For example, client A opens a session at index 100. The group is
    /// restored from a backup of index 90, and client B opens a session at the new index 100. With
    /// equal ids, A could get B's stored answers.
    ///
    /// Up to index 2^53, ids stay below 2^53, so JavaScript can represent them.
    fn new_id(&self, entry: &Entry<'_>) -> u64 {
        let mut random = u64::from(entry.opening);
        loop {
            let id = entry.index ^ (random & 0x1F_FFFF) << 32;
            if !self.by_id.contains_key(&id) {
                return id;
            }
            // The id belongs to a session that was opened a multiple of 2^32 entries earlier.
            random += 1;
        }
    }

    /// Opens a session, and returns its position. If the table is full, the least recently used
    /// session is evicted first.
    fn open(&mut self, entry: &Entry<'_>) -> u32 {
        self.expire(entry.time_us);
        let id = self.new_id(entry);
        while self.by_id.len() >= self.limits.sessions as usize {
            self.evict_oldest();
        }
        self.opened += 1;
        self.add(id, entry.index, entry.time_us, 0)
    }

    /// Adds a session without an owner as the most recently used, and returns its position.
    pub(super) fn add(&mut self, id: u64, used_at: Index, used_us: u64, low: Sequence) -> u32 {
        let session = Session {
            id,
            key: 0,
            used_at,
            used_us,
            low,
            slots: Vec::new(),
            older: NONE,
            newer: NONE,
            is_holder: false,
        };
        let session_index = match self.free.pop() {
            Some(session_index) => {
                self.sessions[session_index as usize] = session;
                session_index
            }
            None => {
                self.sessions.push(session);
                self.sessions.len() as u32 - 1
            }
        };
        let before = self.by_id.insert(id, session_index);
        assert_eq!(before, None, "session {id} was opened twice");
        assert!(
            self.by_id.len() <= self.limits.sessions as usize,
            "{} sessions exceed the limit of {}",
            self.by_id.len(),
            self.limits.sessions
        );
        self.link_newest(session_index);
        session_index
    }

    /// Evicts the sessions that have been idle for too long at log time `now_us`.
    pub(super) fn expire(&mut self, now_us: u64) {
        let Some(after) = self.limits.expire_after else {
            return;
        };
        let after_us = micros(after);
        let before = self.evicted;
        while self.oldest != NONE
            && now_us.saturating_sub(self.sessions[self.oldest as usize].used_us) > after_us
        {
            self.leave_tombstone(self.oldest, now_us);
            self.evict_oldest();
        }
        if self.evicted != before {
            self.publish();
        }
    }

    /// Keeps the answers of a session that is about to expire, for the retries of its client.
    #[cold]
    fn leave_tombstone(&self, session_index: u32, now_us: u64) {
        let Some(holders) = &self.holders else {
            return;
        };
        let session = &self.sessions[session_index as usize];
        let answers = session.stored_answers().map(|(sequence, answer)| {
            let answer = match answer {
                Stored::Short { len, bytes } => Some(bytes[..len as usize].into()),
                Stored::Long(at) => Some(self.long.of(at).clone()),
                Stored::NotApplied | Stored::Evicted => None,
            };
            (sequence, answer)
        });
        let tombstone = Tombstone {
            key: session.key,
            was_holder: session.is_holder,
            answers: answers.collect(),
        };
        holders.add_tombstone(session.id, tombstone, now_us);
    }

    fn evict_oldest(&mut self) {
        assert_ne!(self.oldest, NONE, "only a table with sessions can be full");
        let session = &self.sessions[self.oldest as usize];
        tracing::debug!(
            session = session.id,
            last_used = session.used_at,
            "session evicted"
        );
        self.evicted += 1;
        self.remove(self.oldest);
    }

    /// Ends a session: frees its place and its answers, and adds its id to `ended`.
    fn remove(&mut self, session_index: u32) {
        self.set_holder_at(session_index, false);
        self.unlink(session_index);
        let session = &mut self.sessions[session_index as usize];
        let slots = std::mem::take(&mut session.slots);
        let id = session.id;
        for answer in slots {
            self.drop_long(answer);
        }
        let removed = self.by_id.remove(&id);
        assert_eq!(removed, Some(session_index), "session {id} is indexed once");
        self.free.push(session_index);
        self.ended.push(id);
    }

    /// Raises the session's `low` to `acked_below`, and drops the answers below it. A lower
    /// `acked_below`, as a delayed request carries it, has no effect.
    #[inline]
    fn drop_answers_below(&mut self, session_index: u32, acked_below: Sequence) {
        let session = &mut self.sessions[session_index as usize];
        let before = session.low;
        if acked_below <= before {
            return;
        }
        session.low = acked_below;
        let len = session.slots.len() as u64;
        let dropped = before..acked_below.min(before.saturating_add(len));
        if self.long.is_empty() {
            // Without long answers, the slots can be overwritten unread, which avoids a wait for
            // each cache miss.
            for sequence in dropped {
                let at = session.at(sequence);
                session.slots[at] = Stored::NotApplied;
            }
            return;
        }
        for sequence in dropped {
            let session = &mut self.sessions[session_index as usize];
            let at = session.at(sequence);
            let answer = std::mem::replace(&mut session.slots[at], Stored::NotApplied);
            self.drop_long(answer);
        }
    }

    /// Frees the long answer that `answer` refers to, if there is one.
    fn drop_long(&mut self, answer: Stored) {
        if let Stored::Long(at) = answer {
            self.long.remove(at);
        }
    }

    /// `index` is higher than that of all earlier answers.
    pub(super) fn add_long(&mut self, index: Index, long: LongAnswer) {
        self.long.push(index, long);
    }

    /// Evicts long answers, oldest first, until the rest fit into `kept_bytes`. Their commands stay
    /// marked as applied.
    fn evict_long_answers(&mut self) {
        while self.long.bytes() > self.limits.kept_bytes
            && let Some((index, long)) = self.long.pop_oldest()
        {
            let session = &mut self.sessions[long.session_index as usize];
            debug_assert_eq!(session.answer(long.sequence), Stored::Long(index));
            session.put(long.sequence, Stored::Evicted);
        }
    }

    /// Takes a session out of the list.
    fn unlink(&mut self, session_index: u32) {
        let (older, newer) = {
            let session = &self.sessions[session_index as usize];
            (session.older, session.newer)
        };
        debug_assert_eq!(older == NONE, self.oldest == session_index);
        debug_assert_eq!(newer == NONE, self.newest == session_index);
        match self.sessions.get_mut(older as usize) {
            Some(session) => session.newer = newer,
            None => self.oldest = newer,
        }
        match self.sessions.get_mut(newer as usize) {
            Some(session) => session.older = older,
            None => self.newest = older,
        }
    }

    /// Adds a session that is not in the list at its newest end.
    fn link_newest(&mut self, session_index: u32) {
        let newest = self.newest;
        debug_assert_ne!(newest, session_index, "the session is linked already");
        debug_assert_eq!(newest == NONE, self.oldest == NONE);
        match self.sessions.get_mut(newest as usize) {
            Some(session) => session.newer = session_index,
            None => self.oldest = session_index,
        }
        let session = &mut self.sessions[session_index as usize];
        (session.older, session.newer) = (newest, NONE);
        self.newest = session_index;
    }

    /// Checks that the list, the index, the free places and the long answers describe the same
    /// sessions. It reads the whole table, so only debug builds call it, for each snapshot.
    pub(super) fn assert_consistent(&self) {
        let mut count = 0;
        let mut older = NONE;
        let mut at = self.oldest;
        while let Some(session) = self.sessions.get(at as usize) {
            let id = session.id;
            assert_eq!(session.older, older, "the link of session {id}");
            assert_eq!(self.by_id.get(&id), Some(&at), "the index of session {id}");
            count += 1;
            older = at;
            at = session.newer;
        }
        assert_eq!(older, self.newest, "the end of the list");
        assert_eq!(count, self.by_id.len(), "linked and indexed sessions");
        assert_eq!(count + self.free.len(), self.sessions.len(), "all places");
        for (index, long) in self.long.iter() {
            let session = &self.sessions[long.session_index as usize];
            assert_eq!(session.answer(long.sequence), Stored::Long(index));
            assert!(
                SHORT_BYTES < long.bytes.len(),
                "entry {index} has a short answer"
            );
        }
    }

    /// All sessions, ordered by id.
    pub(super) fn sorted(&self) -> Vec<&Session> {
        let mut sessions: Vec<&Session> = Vec::with_capacity(self.by_id.len());
        let mut at = self.oldest;
        while let Some(session) = self.sessions.get(at as usize) {
            sessions.push(session);
            at = session.newer;
        }
        sessions.sort_unstable_by_key(|session| session.id);
        sessions
    }

    /// Long answers, oldest first, with the ids of their sessions.
    pub(super) fn long(&self) -> impl Iterator<Item = (Index, u64, &LongAnswer)> {
        let id = |long: &LongAnswer| self.sessions[long.session_index as usize].id;
        self.long
            .iter()
            .map(move |(index, long)| (index, id(long), long))
    }

    pub(super) fn session_mut(&mut self, session_index: u32) -> &mut Session {
        &mut self.sessions[session_index as usize]
    }

    /// Returns a hash of `seed`, the limits, the counters and the most recently used session.
    /// Replicas compare it to detect divergence.
    ///
    /// The other sessions are left out, so the cost does not depend on the table's size. If they
    /// differ between nodes, the difference shows in the counters or in the wrapped machine's state
    /// as soon as it has an effect. Nodes of different releases compare the result, so the
    /// computation must not change.
    pub(super) fn digest(&self, seed: u64) -> u64 {
        let mut limits = Vec::with_capacity(SessionLimits::BYTES);
        self.limits.encode(&mut limits);
        let newest = self.sessions.get(self.newest as usize);
        let newest = newest.map_or([0; 3], |session| [session.id, session.used_at, session.low]);
        let counts = [
            self.opened,
            self.evicted,
            self.by_id.len() as u64,
            self.long.bytes(),
        ];
        let mut hasher = IdHasher(seed);
        hasher.write(&limits);
        for number in counts.into_iter().chain(newest) {
            hasher.write_u64(hasher.0 ^ number);
        }
        hasher.finish()
    }

    /// Copies the effective limits to the metrics.
    pub(super) fn publish_limits(&self) {
        self.metrics.set_limits(self.limits);
    }

    /// Copies the counters to the metrics.
    pub(super) fn publish(&self) {
        self.metrics.set(
            self.by_id.len() as u64,
            self.long.bytes(),
            self.opened,
            self.evicted,
        );
    }
}

impl Session {
    /// Returns the position of `sequence` in the ring, which must not be empty.
    fn at(&self, sequence: Sequence) -> usize {
        debug_assert!(
            self.slots.len().is_power_of_two(),
            "{} slots",
            self.slots.len()
        );
        (sequence & (self.slots.len() as u64 - 1)) as usize
    }

    /// Returns the state of `sequence`, which must not be below `low`.
    fn answer(&self, sequence: Sequence) -> Stored {
        if sequence - self.low < self.slots.len() as u64 {
            self.slots[self.at(sequence)]
        } else {
            Stored::NotApplied
        }
    }

    /// Whether `sequence`, which must not be below `low`, was applied. Unlike `answer`, this reads
    /// only the variant: copying an answer that was just written stalls the processor.
    #[inline]
    fn is_applied(&self, sequence: Sequence) -> bool {
        sequence - self.low < self.slots.len() as u64
            && !matches!(self.slots[self.at(sequence)], Stored::NotApplied)
    }

    pub(super) fn put(&mut self, sequence: Sequence, answer: Stored) {
        *self.slot(sequence) = answer;
    }

    /// Returns the slot of `sequence`, and grows the ring if it does not reach that far.
    #[inline]
    fn slot(&mut self, sequence: Sequence) -> &mut Stored {
        debug_assert!(
            self.low <= sequence && sequence - self.low < u64::from(MAX_WINDOW),
            "command {sequence} is outside of every window from {}",
            self.low
        );
        let len = (sequence - self.low) as usize + 1;
        if len > self.slots.len() {
            self.grow(len.next_power_of_two());
        }
        let at = self.at(sequence);
        &mut self.slots[at]
    }

    /// Frees the ring if it has no answer, so that an idle session takes the same memory whatever
    /// window it has used.
    fn release_empty_ring(&mut self) {
        if self.stored_answers().next().is_none() {
            self.slots = Vec::new();
        }
    }

    /// Replaces the ring by one of `len` slots, and moves each number's state to its new position.
    #[cold]
    fn grow(&mut self, len: usize) {
        let slots = std::mem::replace(&mut self.slots, vec![Stored::NotApplied; len]);
        let before = slots.len() as u64;
        for step in 0..before {
            let sequence = self.low.wrapping_add(step);
            let at = self.at(sequence);
            self.slots[at] = slots[(sequence & (before - 1)) as usize];
        }
    }

    /// The stored answers, ordered by sequence.
    pub(super) fn stored_answers(&self) -> impl Iterator<Item = (Sequence, Stored)> {
        (0..self.slots.len() as u64)
            .map(|step| self.low.wrapping_add(step))
            .map(|sequence| (sequence, self.slots[self.at(sequence)]))
            .filter(|&(_, answer)| answer != Stored::NotApplied)
    }
}
