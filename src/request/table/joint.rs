//! A *joint request* carries up to 64 commands, or queries, of concurrent tasks in one slot of the
//! table and one slot of a ring. Each of them has a position, and gets an answer of its own.
//!
//! The first task sends the token at once, so a lone command waits for nothing. Further tasks add
//! their commands until the consensus stage *seals* the request. No task has to be polled for that.
//!
//! ```text
//!                 consensus takes the commands
//!   Gathering ───────────────────────────────────────────▶ Answering ──▶ DONE, with the last answer
//!       │  consensus is about to find the reads' index        ▲
//!       └─────────────────────────────────────▶ Sealed ───────┘ apply takes the queries
//! ```
//!
//! Invariants:
//! - The contents belong to the thread that has the slot in FILLING, and otherwise to the owner,
//!   before OPEN and after DONE.
//! - A query joins only before the index of the reads is determined, which keeps it linearizable.
//! - To take a request, the consensus stage only tries to enter FILLING. So it goes on with its
//!   other work while a task that joins has lost its core.
//! - Each position uses up a generation of the slot, as in a run (`run.rs`).

use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use crate::request::failure::Failure;
use crate::request::slots::low_bits;
use crate::request::table::run::MAX_RUN;
use crate::request::table::{
    Caller, DONE, FILLING, FoundSlot, JOINT, OPEN, Slot, Table, begin_filling, release,
};
use crate::request::token::{SLOT_BITS, Token};
use crate::types::Index;
use crate::util::sync::Ordering;

/// The memory of a joint request. The owner lends it to the slot, and uses it again afterwards.
#[derive(Default)]
pub(crate) struct Contents {
    stage: Stage,
    /// The commands or queries, in the form of `storage::entries::pack`.
    packed: Vec<u8>,
    count: usize,
    /// A bit for each position that has its answer.
    answered: u64,
    /// The answers that the owner has not taken yet.
    unread: Answers,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Gathering,
    Sealed,
    Answering,
}

/// Answers to the positions of a joint request.
#[derive(Default)]
pub(crate) struct Answers {
    pub(crate) list: Vec<JointAnswer>,
    pub(crate) bytes: Vec<u8>,
}

pub(crate) struct JointAnswer {
    pub(crate) position: usize,
    pub(crate) outcome: Result<Index, Failure>,
    /// The place of the reply in [`Answers::bytes`].
    pub(crate) reply: Range<usize>,
}

/// The owner's handle of a joint request. The slot stays taken until
/// [`take_answers`](Self::take_answers) has returned the contents.
#[derive(Clone)]
pub(crate) struct Joint {
    table: Arc<Table>,
    token: Token,
}

/// Another thread is at a joint request at this moment.
pub(crate) struct Contended;

impl Contents {
    /// Adds the command or query that `pack` appends.
    #[inline]
    pub(crate) fn push(&mut self, pack: impl FnOnce(&mut Vec<u8>)) {
        assert!(
            self.count < MAX_RUN,
            "a joint request has no more positions"
        );
        pack(&mut self.packed);
        self.count += 1;
    }

    /// Empties the contents for the next request, and frees the buffers beyond `keep_bytes`.
    pub(crate) fn reset(&mut self, keep_bytes: usize) {
        self.stage = Stage::Gathering;
        self.count = 0;
        self.answered = 0;
        for buffer in [&mut self.packed, &mut self.unread.bytes] {
            buffer.clear();
            buffer.shrink_to(keep_bytes);
        }
    }

    fn answer(&mut self, position: usize, outcome: Result<Index, Failure>, reply: &[u8]) {
        self.answered |= 1 << position;
        let Answers { list, bytes } = &mut self.unread;
        let start = bytes.len();
        bytes.extend_from_slice(reply);
        list.push(JointAnswer {
            position,
            outcome,
            reply: start..bytes.len(),
        });
    }

    fn fail_unanswered(&mut self, failure: &Failure, count: impl Fn()) {
        for position in 0..self.count {
            if self.is_unanswered(position) {
                count();
                self.answer(position, Err(failure.clone()), &[]);
            }
        }
    }

    fn is_unanswered(&self, position: usize) -> bool {
        position < self.count && self.answered & 1 << position == 0
    }
}

impl Joint {
    /// Takes a slot for `contents`, which must not be empty. `waker` is woken for the first
    /// answers. `None`: the table is full.
    pub(crate) fn open(
        table: &Arc<Table>,
        caller: Caller,
        (now_us, timeout_us): (u64, u64),
        contents: Box<Contents>,
        waker: &Waker,
    ) -> Option<Self> {
        assert_ne!(contents.count, 0, "a joint request begins with a command");
        let (found, _) = table.slots.take(1)?;
        let (slot, deadline_us) = (found.slot, now_us.saturating_add(timeout_us));
        // SAFETY: the slot was free, so no other thread accesses it until it is opened.
        *unsafe { slot.joint.access() } = Some(contents);
        slot.waker.register(waker);
        let token = slot.open((found.number(), JOINT), caller, (now_us, deadline_us), &[]);
        table.publish_deadline(deadline_us);
        let table = table.clone();
        Some(Self { table, token })
    }

    pub(crate) fn token(&self) -> Token {
        self.token
    }

    /// Adds the command or query that `pack` appends, unless the request is sealed.
    #[inline]
    pub(crate) fn join(&self, pack: impl FnOnce(&mut Vec<u8>)) -> bool {
        let joined = try_with(self.slot(), self.token, |contents| {
            let is_gathering = contents.stage == Stage::Gathering;
            if is_gathering {
                contents.push(pack);
            }
            is_gathering
        });
        matches!(joined, Ok(Some(true)))
    }

    /// Swaps the new answers into the empty `answers`. After the last answer it frees the slot, and
    /// returns the contents; the handle must then be dropped. Until then `waker` is woken for
    /// further answers.
    pub(crate) fn take_answers(
        &self,
        answers: &mut Answers,
        waker: &Waker,
    ) -> Option<Box<Contents>> {
        debug_assert!(answers.list.is_empty(), "answers would be delivered twice");
        let (table, slot, token) = (&*self.table, self.slot(), self.token);
        let is_done = || slot.state.load(Ordering::Acquire) == token.state(DONE);
        if !is_done() {
            slot.waker.register(waker);
            let swap = |contents: &mut Contents| std::mem::swap(&mut contents.unread, answers);
            match try_with(slot, token, swap) {
                Ok(Some(())) => return None,
                Ok(None) => assert!(is_done(), "only the owner frees a joint request"),
                Err(Contended) => {
                    // The other thread tells only of the first unread answer, and there may be
                    // earlier ones. So this thread comes back after its other work.
                    std::thread::yield_now();
                    table.tell_waiting_caller(token);
                    return None;
                }
            }
        }
        drop(slot.waker.take());
        // SAFETY: the slot is DONE, so it belongs to the owner until FREE.
        let contents = unsafe { slot.joint.access() }.take();
        let mut contents = contents.expect("the slot has them from its opening on");
        std::mem::swap(&mut contents.unread, answers);
        table.hops.answered(token.0);
        let found = table.slots.known(token.slot());
        release(&found, token.at(contents.count - 1));
        Some(contents)
    }

    /// Ends a request whose answers nobody wants, so that its queries do not run. A query that has
    /// just joined gets `Busy`.
    pub(crate) fn abandon(&self) {
        (self.table).answer_joint(self.slot(), self.token, |contents, _| {
            contents.fail_unanswered(&Failure::Busy, || ());
        });
    }

    fn slot(&self) -> &Slot {
        &self.table.slots[self.token.slot()]
    }
}

impl Table {
    /// Lends the number of the commands and their packed bytes to `take`, and seals the request if
    /// `take` returns true. A request that has failed meanwhile counts as taken. `take` must not
    /// answer the request.
    #[inline]
    pub(crate) fn take_joint_commands(
        &self,
        token: Token,
        take: impl FnOnce(u8, &[u8]) -> bool,
    ) -> Result<bool, Contended> {
        let is_taken = try_with(&self.slots[token.slot()], token, |contents| {
            let is_taken = take(contents.count as u8, &contents.packed);
            if is_taken {
                contents.stage = Stage::Answering;
            }
            is_taken
        })?;
        Ok(is_taken.unwrap_or(true))
    }

    /// Admits no further query. Call it before the index of the reads is determined.
    pub(crate) fn seal_joint_reads(&self, token: Token) -> Result<(), Contended> {
        let seal = |contents: &mut Contents| contents.stage = Stage::Sealed;
        try_with(&self.slots[token.slot()], token, seal).map(drop)
    }

    /// Swaps the packed queries of a joint request into `queries`. False: the token names another
    /// kind of request, or one that has its answers.
    pub(crate) fn take_joint_queries(&self, token: Token, queries: &mut Vec<u8>) -> bool {
        let slot = &self.slots[token.slot()];
        // The count is that of this generation if the generation is still open afterwards.
        if !slot.is_joint() || begin_filling(slot, token).is_none() {
            return false;
        }
        // SAFETY: this call moved the slot to FILLING, and leaves that phase only below.
        let mut contents = unsafe { slot.joint.access() };
        let contents = contents.as_mut().expect("it is a joint request");
        debug_assert!(contents.stage == Stage::Sealed, "queries could still join");
        contents.stage = Stage::Answering;
        std::mem::swap(&mut contents.packed, queries);
        slot.state.store(token.state(OPEN), Ordering::Release);
        true
    }

    /// Answers the position that `token` names. Before the positions are taken, a stage knows only
    /// the first token, and its failure is that of all positions.
    pub(super) fn complete_in_joint(
        &self,
        found: &FoundSlot<'_>,
        token: Token,
        outcome: Result<Index, Failure>,
        reply: &[u8],
    ) {
        let first = Token::of(found.slot.state.load(Ordering::Acquire), token.slot());
        let position = (token.0.wrapping_sub(first.0) >> SLOT_BITS).min(MAX_RUN as u64) as usize;
        if position == MAX_RUN {
            return;
        }
        self.answer_joint(found.slot, first, |contents, is_read| match outcome {
            _ if !contents.is_unanswered(position) => {}
            Err(failure) if contents.stage != Stage::Answering => {
                self.fail_positions(contents, &failure, is_read);
            }
            outcome => {
                if let Err(failure) = &outcome {
                    self.failures.count(failure, is_read);
                }
                contents.answer(position, outcome, reply);
            }
        });
    }

    /// Fails all positions that have no answer.
    pub(super) fn fail_joint(&self, slot: &Slot, token: Token, failure: &Failure) {
        self.answer_joint(slot, token, |contents, is_read| {
            self.fail_positions(contents, failure, is_read);
        });
    }

    #[cold]
    fn fail_positions(&self, contents: &mut Contents, failure: &Failure, is_read: bool) {
        contents.fail_unanswered(failure, || self.failures.count(failure, is_read));
    }

    /// Lets `answer` add answers, if `first` names an open joint request, and tells the owner.
    #[inline]
    fn answer_joint(&self, slot: &Slot, first: Token, answer: impl FnOnce(&mut Contents, bool)) {
        let Some(mut phase) = begin_filling(slot, first) else {
            return;
        };
        let mut has_news = false;
        // SAFETY: this call moved the slot to FILLING, and leaves that phase only below.
        if let Some(contents) = &mut *unsafe { slot.joint.access() } {
            let was_read = contents.unread.list.is_empty();
            answer(contents, slot.is_read.load(Ordering::Relaxed));
            if contents.answered == low_bits(contents.count) {
                phase = DONE;
            }
            has_news = was_read && !contents.unread.list.is_empty() || phase == DONE;
        }
        slot.state.store(first.state(phase), Ordering::Release);
        if has_news {
            self.tell_waiting_caller(first);
        }
    }
}

/// Lends the contents of a joint request to `run`. `None`: the request has all its answers.
#[inline]
fn try_with<T>(
    slot: &Slot,
    token: Token,
    run: impl FnOnce(&mut Contents) -> T,
) -> Result<Option<T>, Contended> {
    let (open, filling) = (token.state(OPEN), token.state(FILLING));
    match (slot.state).compare_exchange(open, filling, Ordering::AcqRel, Ordering::Acquire) {
        Ok(_) => {}
        Err(now) if now == filling => return Err(Contended),
        Err(_) => return Ok(None),
    }
    /// Leaves FILLING also after a panic, since other threads would spin forever.
    struct Reopen<'a>(&'a Slot, u64);
    impl Drop for Reopen<'_> {
        fn drop(&mut self) {
            self.0.state.store(self.1, Ordering::Release);
        }
    }
    let _reopen = Reopen(slot, open);
    // SAFETY: this call moved the slot to FILLING, and leaves that phase after the last use.
    let mut contents = unsafe { slot.joint.access() };
    Ok(Some(run(contents.as_mut().expect("it is a joint request"))))
}
