//! Sessions against a simple reference model, and one test per guarantee.
//!
//! The wrapped machine records every command it gets, so that tests see "applied once" directly.
//! Its answers contain the number of commands so far, so a second application would answer
//! differently.

use std::assert_matches;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::time::Duration;

use ringraft_session::wire::Claim;

use super::{Answer, MAX_WINDOW, Request, Sequence, SessionLimits, Sessions};
use crate::entry::FROM_OWNER;
use crate::state_machine::Lend;
use crate::state_machine::test_log::TestLog;
use crate::state_machine::timers::Timers;
use crate::state_machine::{Batch, CapturedState, Entry, SessionEnd, StateMachine};
use crate::types::{Index, NodeId};

/// In a script, these bytes precede the payload of a claim.
const CLAIM: &[u8] = b"claim: ";

/// Feeds entries to a state machine without a log, and collects its answers.
struct Script {
    entries: Vec<(Index, u64, Vec<u8>)>,
    next: usize,
    reply: Vec<u8>,
    replies: Vec<Vec<u8>>,
}

impl Lend for Script {
    fn advance(&mut self) -> bool {
        if self.next > 0 {
            self.replies.push(std::mem::take(&mut self.reply));
        }
        self.next += 1;
        self.next <= self.entries.len()
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        let (index, time_us, command) = &self.entries[self.next - 1];
        let entry = Entry {
            index: *index,
            term: 1,
            time_us: *time_us,
            origin: NodeId(1),
            local: false,
            session: None,
            timer: None,
            due_us: None,
            opening: 0,
            is_claim: command.starts_with(CLAIM),
            command: command.strip_prefix(CLAIM).unwrap_or(command),
        };
        (entry, &mut self.reply)
    }

    fn end(&mut self, _: crate::state_machine::End) {}

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        None
    }

    fn first_timer_set(&mut self) {}
}

fn apply(machine: &mut impl StateMachine, entries: Vec<(Index, u64, Vec<u8>)>) -> Vec<Vec<u8>> {
    let mut script = Script {
        entries,
        next: 0,
        reply: Vec::new(),
        replies: Vec::new(),
    };
    machine
        .apply(&mut Batch::lent(&mut script))
        .expect("it applies");
    assert!(
        script.next > script.entries.len(),
        "it reads the whole batch"
    );
    script.replies
}

/// Records commands, and ends of sessions. Answers with the count of commands, followed by as many
/// dots as the command's first byte says.
#[derive(Debug, Default)]
struct Diary {
    applied: Vec<Vec<u8>>,
    ended: Vec<End>,
}

/// The end of a session, and the number of commands that were applied before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    at: Index,
    session: u64,
    applied: usize,
}

/// In place of a command's length in a snapshot.
const END: u32 = u32::MAX;

fn diary_answer(count: usize, command: &[u8]) -> Vec<u8> {
    let dots = command.first().map_or(0, |&first| first as usize);
    let mut answer = count.to_le_bytes().to_vec();
    answer.resize(8 + dots, b'.');
    answer
}

impl StateMachine for Diary {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            let has_ended = |end: &End| entry.session == Some(end.session);
            assert!(!self.ended.iter().any(has_ended), "{entry:?}");
            self.applied.push(entry.command.to_vec());
            // Allowed for any machine: write an answer only where a client waits for it.
            reply.clear();
            if entry.local {
                reply.extend_from_slice(&diary_answer(self.applied.len(), entry.command));
            }
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(query);
        reply.extend_from_slice(&self.applied.len().to_le_bytes());
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        self.ended.push(End {
            at: end.index,
            session: end.session,
            applied: self.applied.len(),
        });
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (applied, ended) = (self.applied.clone(), self.ended.clone());
        Ok(Box::new(move |to| {
            for end in ended {
                to.write_all(&END.to_le_bytes())?;
                for number in [end.at, end.session, end.applied as u64] {
                    to.write_all(&number.to_le_bytes())?;
                }
            }
            for command in &applied {
                to.write_all(&(command.len() as u32).to_le_bytes())?;
                to.write_all(command)?;
            }
            Ok(())
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut all = Vec::new();
        from.read_to_end(&mut all)?;
        *self = Self::default();
        let mut rest = &all[..];
        while let Some((len, more)) = rest.split_first_chunk() {
            let len = u32::from_le_bytes(*len);
            if len == END {
                let (end, more) = more.split_at(24);
                let number = |at| u64::from_le_bytes(end[at..at + 8].try_into().expect("eight"));
                self.ended.push(End {
                    at: number(0),
                    session: number(8),
                    applied: number(16) as usize,
                });
                rest = more;
                continue;
            }
            let (command, more) = more.split_at(len as usize);
            self.applied.push(command.to_vec());
            rest = more;
        }
        Ok(())
    }
}

fn snapshot(machine: &mut Sessions<Diary>) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot().expect("it captures")(&mut bytes).expect("memory takes it");
    bytes
}

fn restored(bytes: &[u8]) -> Sessions<Diary> {
    // The limits passed here are replaced by those in the snapshot.
    let mut machine = Sessions::new(Diary::default(), SessionLimits::DEFAULT);
    machine.restore(&mut &bytes[..]).expect("it restores");
    machine
}

/// A machine that gets one entry at a time.
struct Group {
    machine: Sessions<Diary>,
    index: Index,
    time_us: u64,
}

impl Group {
    fn new(limits: SessionLimits) -> Self {
        let machine = Sessions::new(Diary::default(), limits);
        Self {
            machine,
            index: 0,
            time_us: 1_000_000,
        }
    }

    fn commit(&mut self, request: Request, command: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        bytes.extend_from_slice(command);
        self.index += 1;
        let entry = (self.index, self.time_us, bytes);
        apply(&mut self.machine, vec![entry]).remove(0)
    }

    /// Returns the session, unless the claim is refused.
    fn claim(&mut self, session: u64, key: u64) -> Option<u64> {
        let mut bytes = CLAIM.to_vec();
        Claim {
            session,
            key,
            acked_below: 0,
            keep_alive_ms: 0,
            closes: false,
        }
        .encode(&mut bytes);
        self.index += 1;
        match Answer::decode(&apply(&mut self.machine, vec![(self.index, self.time_us, bytes)])[0])
        {
            Answer::Opened { session, .. } => Some(session),
            _ => None,
        }
    }

    fn open(&mut self) -> u64 {
        match Answer::decode(&self.commit(Request::Open, b"")) {
            Answer::Opened { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    /// Sends one command of a client that has finished everything below `acked_below`.
    fn send(
        &mut self,
        session: u64,
        sequence: Sequence,
        acked_below: Sequence,
        text: &[u8],
    ) -> Vec<u8> {
        let acked_below = Some(acked_below);
        self.commit(
            Request::Numbered {
                session,
                sequence,
                acked_below,
            },
            text,
        )
    }

    fn applied(&self) -> usize {
        self.machine.machine().applied.len()
    }
}

const SMALL: SessionLimits = SessionLimits::DEFAULT
    .with_sessions(3)
    .with_window(4)
    .with_kept_bytes(200);

#[test]
fn a_retry_gets_the_first_answer_and_changes_nothing() {
    let mut group = Group::new(SMALL);
    let session = group.open();
    let first = group.send(session, 1, 1, b"\x01a");
    assert_eq!(
        Answer::decode(&first),
        Answer::Applied(&diary_answer(1, b"\x01a"))
    );
    group.send(session, 2, 1, b"\x01b");
    for _ in 0..3 {
        assert_eq!(group.send(session, 1, 1, b"\x01a"), first);
    }
    assert_eq!(group.applied(), 2);
    assert_eq!(group.machine.metrics().status().repeated, 3);
}

#[test]
fn a_window_accepts_numbers_in_any_order_and_refuses_those_outside() {
    let mut group = Group::new(SMALL);
    let session = group.open();
    for sequence in [4, 2, 3, 1] {
        let answer = group.send(session, sequence, 1, b"\x01");
        assert_matches!(Answer::decode(&answer), Answer::Applied(_));
    }
    let answer = group.send(session, 5, 1, b"\x01");
    assert_eq!(Answer::decode(&answer), Answer::TooFar);
    let answer = group.send(session, 5, 3, b"\x01");
    assert_matches!(Answer::decode(&answer), Answer::Applied(_));
    let answer = group.send(session, 2, 1, b"\x01");
    assert_eq!(Answer::decode(&answer), Answer::TooOld);
    assert_eq!(group.applied(), 5);
}

#[test]
fn a_claimed_session_applies_rising_numbers_and_skips_only_those_that_were_given_up() {
    // Every sequence of four of these attempts, as number and `acked_below`.
    let attempts = [(1, 1), (2, 1), (3, 1), (2, 2), (3, 2), (4, 3)];
    for choices in 0..6_usize.pow(4) {
        let mut group = Group::new(SMALL);
        let session = group.claim(0, 7).expect("opened") | FROM_OWNER;
        let (mut next, mut expected) = (1, Vec::new());
        for (sequence, acked_below) in [1, 6, 36, 216].map(|it| attempts[choices / it % 6]) {
            group.send(session, sequence, acked_below, &[sequence as u8]);
            group.machine = restored(&snapshot(&mut group.machine));
            if sequence == acked_below.max(next) {
                expected.push([sequence as u8]);
                next = sequence + 1;
            }
        }
        assert_eq!(group.machine.machine().applied, expected, "{choices}");
    }
}

#[test]
fn a_snapshot_has_keys_from_the_first_claim_on_and_a_stranger_changes_nothing() {
    let mut group = Group::new(SMALL);
    let [session, _] = [group.open(), group.open()];
    group.send(session | FROM_OWNER, 1, 1, b"\x01");
    assert!(snapshot(&mut group.machine).starts_with(b"RGSESS01"));
    assert_eq!(group.claim(session, 7), Some(session));
    let before = snapshot(&mut group.machine);
    group.machine = restored(&before);
    assert!(group.machine.table.has_claims);
    assert_eq!(group.claim(session, 8), None);
    assert_eq!(
        Answer::decode(&group.send(session, 1, 1, b"\x01")),
        Answer::NotOwner
    );
    assert_eq!((snapshot(&mut group.machine), group.applied()), (before, 0));
    assert_eq!(group.claim(session, 7), Some(session));
}

#[test]
fn a_command_that_its_client_gave_up_is_not_applied_later() {
    let mut group = Group::new(SMALL);
    let session = group.open();
    // Number 1 is delayed without an outcome, and the client moves on.
    group.send(session, 2, 2, b"\x01b");
    let late = group.send(session, 1, 1, b"\x01a");
    assert_eq!(Answer::decode(&late), Answer::TooOld);
    assert_eq!(group.machine.machine().applied, [b"\x01b"]);
}

#[test]
fn without_acked_below_the_last_window_is_kept() {
    let mut group = Group::new(SMALL);
    let session = group.open();
    let mut send = |sequence| {
        let request = Request::Numbered {
            session,
            sequence,
            acked_below: None,
        };
        group.commit(request, b"\x01")
    };
    let answers: Vec<_> = (1..=6).map(&mut send).collect();
    for sequence in 3..=6 {
        assert_eq!(send(sequence), answers[sequence as usize - 1]);
    }
    assert_eq!(Answer::decode(&send(2)), Answer::TooOld);
}

#[test]
fn an_evicted_session_gets_expired_and_applies_nothing() {
    let mut group = Group::new(SMALL);
    let [a, b, c] = [group.open(), group.open(), group.open()];
    group.send(b, 1, 1, b"\x01b");
    group.send(a, 1, 1, b"\x01a");
    let d = group.open(); // Evicts c, the least recently used; the next one is b.
    let answer = group.send(c, 1, 1, b"\x01c");
    assert_eq!(Answer::decode(&answer), Answer::Expired);
    group.open();
    for retry in [1, 2] {
        let answer = group.send(b, retry, 1, b"\x01b");
        assert_eq!(Answer::decode(&answer), Answer::Expired);
    }
    let answer = group.send(a, 1, 1, b"\x01a");
    assert_matches!(Answer::decode(&answer), Answer::Applied(_));
    let close = group.commit(Request::Close { session: d }, b"");
    assert_eq!(Answer::decode(&close), Answer::Done);
    assert_eq!(group.applied(), 2);
    let status = group.machine.metrics().status();
    assert_eq!(
        (status.sessions, status.opened, status.evicted),
        (2, 5, 2),
        "{status:?}"
    );
}

#[test]
fn idle_sessions_expire_by_the_leaders_timestamps() {
    let mut group = Group::new(SMALL.with_expire_after(Duration::from_secs(10)));
    let [a, b] = [group.open(), group.open()];
    group.time_us += 10_000_000;
    let acked_below = 1;
    assert_eq!(
        Answer::decode(&group.commit(
            Request::Keep {
                session: a,
                acked_below
            },
            b""
        )),
        Answer::Done
    );
    group.time_us += 1;
    let answer = group.send(b, 1, 1, b"\x01b");
    assert_eq!(Answer::decode(&answer), Answer::Expired);
    let answer = group.send(a, 1, 1, b"\x01a");
    assert_matches!(Answer::decode(&answer), Answer::Applied(_));
    // A command without a session is enough, too.
    group.time_us += 10_000_001;
    group.commit(Request::Plain, b"\x01");
    assert_eq!(group.machine.metrics().status().sessions, 0);
}

#[test]
fn the_wrapped_machine_learns_of_an_end_before_the_next_command() {
    let mut group = Group::new(SMALL.with_expire_after(Duration::from_secs(10)));
    let [a, b] = [group.open(), group.open()];
    group.send(a, 1, 1, b"\x01a");
    let at = group.index + 2;
    let mut batch = Vec::new();
    let numbered = |session, sequence| Request::Numbered {
        session,
        sequence,
        acked_below: Some(1),
    };
    for (request, later_us) in [
        (numbered(b, 1), 5_000_000),
        (numbered(b, 2), 5_000_001), // a has expired.
        (Request::Close { session: b }, 1),
        (Request::Plain, 1),
    ] {
        group.index += 1;
        group.time_us += later_us;
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        bytes.extend_from_slice(match request {
            Request::Close { .. } => b"",
            _ => b"\x01",
        });
        batch.push((group.index, group.time_us, bytes));
    }
    let answers = apply(&mut group.machine, batch);
    assert_eq!(answers.len(), 4);
    assert_eq!(
        Answer::decode(&answers[1]),
        Answer::Applied(&diary_answer(3, b"\x01")),
        "the command that ended another session"
    );
    let end = |at, session, applied| End {
        at,
        session,
        applied,
    };
    let diary = group.machine.machine();
    assert_eq!(diary.ended, [end(at, a, 2), end(at + 1, b, 3)]);
    assert_eq!(diary.applied.len(), 4);
}

#[test]
fn a_machine_that_leaves_the_command_after_an_end_is_refused() {
    /// How often it still asks for a command.
    struct Lazy(u32);
    impl StateMachine for Lazy {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            while self.0 > 0 {
                self.0 -= 1;
                let _ = batch.next();
            }
            Ok(())
        }
        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }
    let limits = SMALL.with_expire_after(Duration::from_micros(1));
    let mut machine = Sessions::new(Lazy(1), limits);
    let mut log = TestLog::default();
    let mut apply = |request: Request, machine: &mut Sessions<Lazy>| {
        let mut command = Vec::new();
        request.encode(&mut command);
        log.advance_time(Duration::from_secs(1));
        log.apply(machine, [command])
    };
    apply(Request::Open, &mut machine).expect("nothing is left");
    machine.machine.0 = 1;
    let error = apply(Request::Plain, &mut machine).expect_err("it is left");
    assert!(error.to_string().contains("returned before"), "{error}");
}

#[test]
fn long_answers_are_evicted_oldest_first_and_their_commands_stay_applied() {
    let mut group = Group::new(SMALL); // Capacity for 200 bytes of long answers: two of 88.
    let session = group.open();
    let first = group.send(session, 1, 1, &[80]);
    group.send(session, 2, 1, &[80]);
    assert_eq!(group.send(session, 1, 1, &[80]), first);
    group.send(session, 3, 1, &[80]);
    let answer = group.send(session, 1, 1, &[80]);
    assert_eq!(Answer::decode(&answer), Answer::NotKept);
    let answer = group.send(session, 4, 1, &[250]);
    assert_matches!(Answer::decode(&answer), Answer::Applied(_));
    let answer = group.send(session, 4, 1, &[250]);
    assert_eq!(
        Answer::decode(&answer),
        Answer::NotKept,
        "longer than the whole budget"
    );
    assert_eq!(group.applied(), 4);
    // The client has finished them all, so nothing is stored.
    group.send(session, 5, 5, b"\x01");
    assert_eq!(group.machine.metrics().status().long_bytes, 0);
}

#[test]
fn plain_commands_and_queries_bypass_sessions() {
    let mut group = Group::new(SMALL);
    for count in 1..=2 {
        let answer = group.commit(Request::Plain, b"\x01same");
        // No client waits on this node, so the wrapped machine writes nothing.
        assert_eq!(Answer::decode(&answer), Answer::Applied(b""));
        assert_eq!(group.applied(), count);
    }
    let (mut query, mut reply) = (Vec::new(), Vec::new());
    Request::Plain.encode(&mut query);
    query.push(b'?');
    group.machine.query(&query, &mut reply);
    let mut expected = b"?".to_vec();
    expected.extend_from_slice(&2usize.to_le_bytes());
    assert_eq!(Answer::decode(&reply), Answer::Applied(&expected));
    for bad in [&b""[..], &[3, 0], &[200]] {
        reply.clear();
        group.machine.query(bad, &mut reply);
        assert_eq!(Answer::decode(&reply), Answer::Malformed);
    }
}

#[test]
fn smaller_limits_evict_at_once_and_keep_what_was_applied() {
    let mut group = Group::new(SMALL);
    let [a, b] = [group.open(), group.open()];
    let first = group.send(b, 4, 1, b"\x01");
    let answer = group.commit(
        Request::SetLimits(SMALL.with_sessions(1).with_window(2)),
        b"",
    );
    assert_eq!(Answer::decode(&answer), Answer::Done);
    let answer = group.send(a, 1, 1, b"\x01");
    assert_eq!(Answer::decode(&answer), Answer::Expired);
    assert_eq!(
        group.send(b, 4, 1, b"\x01"),
        first,
        "applied, although it is outside the smaller window"
    );
    let answer = group.send(b, 3, 1, b"\x01");
    assert_eq!(Answer::decode(&answer), Answer::TooFar);
}

/// The reference: recomputes everything from simple definitions instead of maintaining indexes.
struct Model {
    limits: SessionLimits,
    sessions: Vec<Known>,
    applied: usize,
    ended: Vec<End>,
}

struct Known {
    id: u64,
    used_at: Index,
    used_us: u64,
    low: Sequence,
    /// `(index at which it was applied, answer)`; `None` for an evicted answer.
    answers: BTreeMap<Sequence, (Index, Option<Vec<u8>>)>,
}

impl Model {
    fn commit(&mut self, index: Index, time_us: u64, bytes: &[u8]) -> Vec<u8> {
        let ids = |model: &Self| model.sessions.iter().map(|known| known.id).collect();
        let (before, applied): (Vec<u64>, _) = (ids(self), self.applied);
        let mut out = Vec::new();
        self.judge(index, time_us, bytes, &mut out);
        let after: Vec<u64> = ids(self);
        let ended = before.into_iter().filter(|id| !after.contains(id));
        self.ended.extend(ended.map(|session| End {
            at: index,
            session,
            applied,
        }));
        out
    }

    fn judge(&mut self, index: Index, time_us: u64, bytes: &[u8], out: &mut Vec<u8>) {
        let Some((request, command)) = Request::decode(bytes) else {
            return Answer::Malformed.encode(out);
        };
        if let Request::SetLimits(limits) = request {
            self.limits = limits;
        }
        if let Some(after) = self.limits.expire_after {
            self.sessions
                .retain(|known| time_us - known.used_us <= after.as_micros() as u64);
        }
        if request == Request::Plain {
            self.applied += 1;
            return Answer::Applied(b"").encode(out);
        }
        let named = match request {
            Request::Numbered { session, .. }
            | Request::Keep { session, .. }
            | Request::Close { session } => {
                let found = self.sessions.iter_mut().find(|known| known.id == session);
                let Some(found) = found else {
                    return Answer::Expired.encode(out);
                };
                (found.used_at, found.used_us) = (index, time_us);
                Some(found)
            }
            _ => None,
        };
        match request {
            Request::Plain => unreachable!("handled above"),
            Request::SetLimits(_) => {
                self.evict_to(self.limits.sessions as usize);
                self.evict_long_answers();
                Answer::Done.encode(out);
            }
            Request::Open => {
                self.evict_to(self.limits.sessions as usize - 1);
                self.sessions.push(Known {
                    id: index,
                    used_at: index,
                    used_us: time_us,
                    low: 0,
                    answers: BTreeMap::new(),
                });
                let window = self.limits.window;
                Answer::Opened {
                    session: index,
                    window,
                }
                .encode(out);
            }
            Request::Close { session } => {
                self.sessions.retain(|known| known.id != session);
                Answer::Done.encode(out);
            }
            Request::Keep { acked_below, .. } => {
                let known = named.expect("the request names a session");
                known.low = known.low.max(acked_below);
                known.answers.retain(|&sequence, _| sequence >= acked_below);
                Answer::Done.encode(out);
            }
            Request::Numbered {
                sequence,
                acked_below,
                ..
            } => {
                let known = named.expect("the request names a session");
                let window = u64::from(self.limits.window);
                let acked_below = acked_below.unwrap_or((sequence + 1).saturating_sub(window));
                if sequence < known.low {
                    return Answer::TooOld.encode(out);
                }
                if !known.answers.contains_key(&sequence)
                    && sequence >= known.low.max(acked_below) + window
                {
                    return Answer::TooFar.encode(out);
                }
                known.low = known.low.max(acked_below);
                known.answers.retain(|&sequence, _| sequence >= acked_below);
                match known.answers.get(&sequence) {
                    Some((_, Some(answer))) => Answer::Applied(answer).encode(out),
                    Some((_, None)) => Answer::NotKept.encode(out),
                    None => {
                        self.applied += 1;
                        let answer = diary_answer(self.applied, command);
                        Answer::Applied(&answer).encode(out);
                        known.answers.insert(sequence, (index, Some(answer)));
                        self.evict_long_answers();
                    }
                }
            }
        }
    }

    fn evict_to(&mut self, count: usize) {
        self.sessions.sort_by_key(|known| known.used_at);
        while self.sessions.len() > count {
            self.sessions.remove(0);
        }
    }

    fn evict_long_answers(&mut self) {
        loop {
            let mut long: Vec<_> = self
                .sessions
                .iter_mut()
                .flat_map(|known| known.answers.values_mut())
                .filter(|(_, answer)| answer.as_ref().is_some_and(|a| a.len() > 22))
                .collect();
            let bytes: usize = long.iter().flat_map(|(_, a)| a).map(Vec::len).sum();
            if bytes as u64 <= self.limits.kept_bytes {
                return;
            }
            long.sort_by_key(|(at, _)| *at);
            long[0].1 = None;
        }
    }
}

struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn limits(&mut self) -> SessionLimits {
        SessionLimits::DEFAULT
            .with_sessions(1 + self.below(6) as u32)
            .with_window(1 + self.below(9) as u32)
            .with_kept_bytes(self.below(400))
            .with_expire_after(
                self.one_in(3)
                    .then(|| Duration::from_micros(50 + self.below(300))),
            )
    }

    /// A request as a lost, late, duplicated or buggy client might send it.
    fn request(&mut self, model: &Model, at: &mut BTreeMap<u64, Sequence>) -> Vec<u8> {
        let open = &model.sessions;
        let session = match open.len() as u64 {
            count @ 1.. if !self.one_in(12) => open[self.below(count) as usize].id,
            _ => 1 + self.below(400), // A past, a future or a never opened session.
        };
        let near = at.entry(session).or_default();
        let request = match self.below(40) {
            0..2 => Request::Open,
            4 => Request::Close { session },
            5 => Request::Keep {
                session,
                acked_below: (*near).saturating_sub(self.below(4)),
            },
            6 if self.one_in(4) => Request::SetLimits(self.limits()),
            7..9 => Request::Plain,
            9 => return (0..self.below(25)).map(|_| self.next() as u8).collect(),
            _ => {
                let sequence = match self.below(8) {
                    0 => *near + self.below(12),
                    1..4 => {
                        *near += 1;
                        *near
                    }
                    _ => (*near).saturating_sub(self.below(6)),
                };
                let behind = self.below(6).min(sequence);
                let acked_below = (!self.one_in(6)).then_some(sequence - behind);
                Request::Numbered {
                    session,
                    sequence,
                    acked_below,
                }
            }
        };
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        match request {
            Request::Plain => bytes.push(0),
            // The command depends on its number only: a retry sends the same bytes.
            Request::Numbered {
                session, sequence, ..
            } => {
                let dots = (session * 7 + sequence * 13) % 5 * 20;
                bytes.push(dots as u8);
                bytes.extend_from_slice(&session.to_le_bytes());
                bytes.extend_from_slice(&sequence.to_le_bytes());
            }
            _ => {}
        }
        bytes
    }
}

#[test]
fn sessions_match_the_reference_model_under_any_requests_and_restores() {
    let (mut seen, mut ends) = ([0; 8], 0);
    for seed in 0..400 {
        let mut dice = Dice(seed);
        let limits = dice.limits();
        let mut model = Model {
            limits,
            sessions: Vec::new(),
            applied: 0,
            ended: Vec::new(),
        };
        let mut steady = Sessions::new(Diary::default(), limits);
        let mut moved = Sessions::new(Diary::default(), limits);
        let (mut index, mut time_us) = (0, 1);
        let mut near = BTreeMap::new();
        let mut sent: Vec<Vec<u8>> = Vec::new();
        for _ in 0..60 {
            let (mut entries, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..1 + dice.below(8) {
                // Some indexes hold entries that the state machine does not get.
                index += 1 + u64::from(dice.one_in(10));
                time_us += dice.below(20);
                let bytes = match sent.len() as u64 {
                    count @ 1.. if dice.one_in(4) => {
                        sent[(count - 1 - dice.below(count.min(30))) as usize].clone()
                    }
                    _ => dice.request(&model, &mut near),
                };
                let answer = model.commit(index, time_us, &bytes);
                seen[*answer.last().expect("a verdict") as usize] += 1;
                expected.push(answer);
                sent.push(bytes.clone());
                entries.push((index, time_us, bytes));
            }
            let (one, two) = entries.split_at(dice.below(entries.len() as u64) as usize);
            let mut answers = apply(&mut moved, one.to_vec());
            if dice.one_in(5) {
                moved = restored(&snapshot(&mut moved));
            }
            answers.extend(apply(&mut moved, two.to_vec()));
            assert_eq!(answers, expected, "seed {seed}, index {index}, restored");
            let answers = apply(&mut steady, entries);
            assert_eq!(answers, expected, "seed {seed}, index {index}");
        }
        assert_eq!(
            snapshot(&mut steady),
            snapshot(&mut moved),
            "seed {seed}: the same bytes"
        );
        let mut ended = steady.machine().ended.clone();
        for ended in [&mut ended, &mut model.ended] {
            ended.sort(); // The order within an entry.
        }
        assert_eq!(ended, model.ended, "seed {seed}");
        ends += ended.len();
        let numbered = |command: &&Vec<u8>| command.len() == 17;
        let applied: Vec<_> = steady.machine().applied.iter().filter(numbered).collect();
        let distinct: HashSet<_> = applied.iter().collect();
        assert_eq!(
            distinct.len(),
            applied.len(),
            "seed {seed}: something was applied twice"
        );
    }
    assert!(ends > 1000, "{ends} sessions ended");
    assert!(
        seen.iter().all(|&count| count > 400),
        "every verdict occurred: {seen:?}"
    );
}

/// The first entry of a batch never takes the fast path, `Table::admit_successor`.
#[test]
fn a_run_has_the_same_effect_in_one_batch_as_one_command_at_a_time() {
    let mut applied = 0;
    for seed in 0..300 {
        let mut dice = Dice(seed);
        let limits = dice.limits().with_sessions(3);
        let mut single = Group::new(limits);
        let owned = single.claim(0, 7).expect("opened") | FROM_OWNER;
        let sessions = [single.open(), single.open(), owned];
        let mut batched = restored(&snapshot(&mut single.machine));
        let start = if dice.one_in(4) { u64::MAX - 20 } else { 1 };
        for round in 0..20_u64 {
            let session = sessions[dice.below(3) as usize];
            let low = start + round;
            let mut sequence = low.saturating_add(dice.below(3));
            let (mut entries, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..1 + dice.below(10) {
                let (mut session, mut acked_below) = (session, Some(low));
                let mut bytes = Vec::new();
                match dice.below(30) {
                    0 => session ^= FROM_OWNER,
                    1 => session = sessions[dice.below(3) as usize],
                    2 => sequence = sequence.wrapping_add(1),
                    3 => sequence = sequence.wrapping_sub(1),
                    4 => acked_below = None,
                    5 => acked_below = Some(sequence),
                    6 => single.time_us += dice.below(100),
                    7 => bytes.extend_from_slice(CLAIM),
                    8 => Request::Plain.encode(&mut bytes),
                    _ => {}
                }
                let acked_below = acked_below.map(|below| below.min(sequence));
                Request::Numbered {
                    session,
                    sequence,
                    acked_below,
                }
                .encode(&mut bytes);
                bytes.push(dice.below(20) as u8); // Some answers are long.
                sequence = sequence.wrapping_add(1);
                single.index += 1;
                let entry = (single.index, single.time_us, bytes);
                expected.extend(apply(&mut single.machine, vec![entry.clone()]));
                entries.push(entry);
            }
            assert_eq!(apply(&mut batched, entries), expected, "seed {seed}");
            let state = snapshot(&mut single.machine);
            assert_eq!(snapshot(&mut batched), state, "seed {seed}");
        }
        applied += single.applied();
    }
    assert!(applied > 3000, "{applied} commands were applied");
}

/// A node that has diverged may have applied entries of two logs. It still has to start.
#[test]
fn a_snapshot_is_read_although_the_log_time_has_gone_back() {
    let mut group = Group::new(SMALL);
    group.open();
    group.time_us -= 1;
    group.open();
    let bytes = snapshot(&mut group.machine);
    assert_eq!(snapshot(&mut restored(&bytes)), bytes);
}

#[test]
fn a_damaged_snapshot_is_refused_or_read_as_another_valid_table() {
    let mut group = Group::new(SMALL);
    let [a, b] = [group.open(), group.open()];
    group.send(a, 1, 1, &[80]);
    group.send(b, 3, 1, &[80]);
    group.send(a, 2, 1, &[3]);
    group.send(b, 2, 1, &[80]);
    group.machine.machine.applied.clear();
    let bytes = snapshot(&mut group.machine);
    let read = |bytes: &[u8]| {
        let mut machine = Sessions::new(Diary::default(), SessionLimits::DEFAULT);
        machine.restore(&mut &bytes[..]).map(|()| machine)
    };
    for cut in 0..bytes.len() {
        let error = read(&bytes[..cut]).expect_err("half a table");
        assert!(error.to_string().contains("ends at byte"), "{cut}: {error}");
    }
    let mut refused = 0;
    for at in 0..bytes.len() {
        for change in [1, 0x80, 0xff] {
            let mut bytes = bytes.clone();
            bytes[at] ^= change;
            match read(&bytes) {
                // Whatever table was read must be usable.
                Ok(mut machine) => {
                    for session in [a, b] {
                        let entry = |sequence, acked_below: u64| {
                            let mut bytes = Vec::new();
                            let acked_below = Some(acked_below);
                            Request::Numbered {
                                session,
                                sequence,
                                acked_below,
                            }
                            .encode(&mut bytes);
                            (1 << 60, u64::MAX, bytes)
                        };
                        let next = (1..6).map(|sequence| entry(sequence, 1)).collect();
                        apply(&mut machine, next);
                        apply(&mut machine, vec![entry(u64::MAX, u64::MAX)]);
                    }
                    snapshot(&mut machine);
                }
                Err(_) => refused += 1,
            }
        }
    }
    assert!(refused > bytes.len(), "{refused}");
    let error = read(b"a snapshot of the machine before it had sessions").expect_err("no table");
    assert!(error.to_string().contains("without `Sessions`"), "{error}");
}

#[test]
fn the_largest_sequence_numbers_do_not_overflow() {
    let mut group = Group::new(SMALL.with_window(MAX_WINDOW));
    let session = group.open();
    let answer = group.send(session, u64::MAX - 3, u64::MAX - 3, b"\x01");
    assert_matches!(Answer::decode(&answer), Answer::Applied(_));
    let last = group.send(session, u64::MAX, u64::MAX - 3, b"\x01");
    assert_matches!(Answer::decode(&last), Answer::Applied(_));
    assert_eq!(group.send(session, u64::MAX, u64::MAX, b"\x01"), last);
    let bytes = snapshot(&mut group.machine);
    assert_eq!(snapshot(&mut restored(&bytes)), bytes);
    let acked_below = u64::MAX;
    group.commit(
        Request::Keep {
            session,
            acked_below,
        },
        b"",
    );
    assert_eq!(group.send(session, u64::MAX, u64::MAX, b"\x01"), last);
}
