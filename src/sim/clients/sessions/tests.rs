//! Tests that the checks find wrong answers of sessions: short scenarios with a hand-written log.

use super::*;
use crate::sim::machine::reference::Applied;
use crate::types::NodeId;

/// Two clients with open sessions, and the log.
struct Scenario {
    session_clients: SessionClients,
    reference: ReferenceHistory,
    counts: Counts,
    requests: u64,
    last: Index,
}

impl Scenario {
    fn of(sessions: u32) -> Self {
        let limits = SessionLimits::DEFAULT
            .with_sessions(sessions)
            .with_window(4);
        let mut scenario = Self {
            session_clients: SessionClients::new(SessionWorkload {
                has_unequal_lengths: false,
                limits,
                clients: 2,
                are_unequal: false,
            }),
            reference: ReferenceHistory::default(),
            counts: Counts::default(),
            requests: 0,
            last: 0,
        };
        for client in 0..2 {
            let session = scenario.last + 1;
            let found = scenario.request(SessionRequest::Open(client), |_| {
                let window = 4;
                Answer::Opened { session, window }
            });
            assert_eq!(found, "nothing");
        }
        scenario
    }

    /// Puts a request into the log and delivers the answer to its client. Returns the failed check.
    fn request<'a>(
        &mut self,
        request: SessionRequest,
        answer: impl FnOnce(Index) -> Answer<'a>,
    ) -> &'static str {
        self.send(request);
        self.last += 1;
        self.deliver(request, answer(self.last), self.last)
    }

    fn send(&mut self, request: SessionRequest) {
        let mut bytes = Vec::new();
        self.requests += 1;
        let number = self.requests;
        self.session_clients
            .send(request, number, &mut bytes, &mut self.counts);
        assert!(Request::decode(&bytes).is_some());
    }

    fn deliver(
        &mut self,
        request: SessionRequest,
        answer: Answer<'_>,
        index: Index,
    ) -> &'static str {
        let mut bytes = Vec::new();
        answer.encode(&mut bytes);
        let reply = Reply { index, bytes };
        let Self {
            session_clients,
            reference,
            counts,
            ..
        } = self;
        let told = session_clients.answered(self.requests, request, &reply, reference, counts);
        told.err().map_or("nothing", |violation| violation.check)
    }

    fn command(&mut self, session: u32) -> SessionRequest {
        let op = self.reference.begin();
        self.session_clients
            .begin(session, Update::Increment, 8, (op, op, 0))
    }

    /// Adds an entry in which operation `op` takes effect.
    fn apply(&mut self, op: u64, index: Index) {
        while self.reference.last() < index {
            let at = self.reference.last() + 1;
            let entry = Applied {
                term: 1,
                time_us: 0,
                op: crate::sim::machine::reference::NO_REQUEST,
                digest: 0,
                applied_op: (at == index).then_some(op),
                wrote: None,
                value: 1,
                answer: 0,
            };
            self.reference.apply(NodeId(1), at, entry);
        }
    }

    fn check_history(&mut self) -> (&'static str, usize) {
        match self
            .session_clients
            .check_history(&self.reference, &mut self.counts)
        {
            Ok(open) => ("nothing", open.len()),
            Err(violation) => (violation.check, 0),
        }
    }
}

const ONE: Answer<'_> = Answer::Applied(&1_u64.to_le_bytes());

#[test]
fn a_retry_gets_the_first_answer_only_if_the_command_was_applied() {
    let mut scenario = Scenario::of(8);
    let first = scenario.command(0);
    scenario.send(first);
    scenario.session_clients.refused(first, false, false);
    assert_eq!(scenario.session_clients.waiting(), [first]);
    scenario.apply(0, 3);
    scenario.last = 3;
    assert_eq!(scenario.request(first, |_| ONE), "nothing");
    assert_eq!(
        scenario.counts.of("sessions: retry got the first answer"),
        1
    );
    assert_eq!(scenario.session_clients.unresolved(), 0);
    assert_eq!(scenario.check_history(), ("nothing", 0));
    let second = scenario.command(0);
    assert_eq!(
        second,
        SessionRequest::Attempt(1, 2),
        "the client has finished the first"
    );
    let never = scenario.request(second, |_| ONE);
    assert_eq!(never, "sessions", "it was never applied");
}

#[test]
fn impossible_answers_are_found() {
    for wrong in [
        Answer::TooOld,
        Answer::TooFar,
        Answer::Malformed,
        Answer::Done,
    ] {
        let mut scenario = Scenario::of(8);
        let command = scenario.command(0);
        assert_eq!(
            scenario.request(command, |_| wrong),
            "sessions",
            "{wrong:?}"
        );
    }
    let mut scenario = Scenario::of(8);
    let command = scenario.command(0);
    let evicted = scenario.request(command, |_| Answer::Expired);
    assert_eq!(evicted, "sessions", "there is room for eight");
}

#[test]
fn an_evicted_session_stays_evicted_and_leaves_its_commands_in_doubt() {
    let mut scenario = Scenario::of(1);
    let (lost, fresh) = (scenario.command(0), scenario.command(0));
    scenario.send(lost);
    scenario.session_clients.refused(lost, false, false);
    assert_eq!(scenario.request(fresh, |_| Answer::Expired), "nothing");
    assert_eq!(scenario.request(lost, |_| Answer::Expired), "nothing");
    let found = scenario.check_history().0;
    assert_eq!(found, "sessions", "state machines were not told");
    scenario.reference.end_session(1, 3);
    assert_eq!(
        scenario.check_history(),
        ("nothing", 1),
        "the other was never applied"
    );
    let keep = SessionRequest::Keep(0);
    assert_eq!(
        scenario.request(keep, |_| Answer::Done),
        "sessions",
        "open again"
    );
    scenario.apply(0, 9);
    assert_eq!(scenario.check_history().0, "sessions", "applied after all");
}

#[test]
fn a_command_that_was_given_up_must_not_be_applied_after_acked_below_passes_it() {
    for (done_at, found) in [(3, "nothing"), (5, "sessions")] {
        let mut scenario = Scenario::of(8);
        let given_up = scenario.command(0);
        scenario.send(given_up);
        scenario.session_clients.resolve(0, State::GivenUp);
        let later = scenario.command(0);
        assert_eq!(later, SessionRequest::Attempt(1, 2));
        scenario.send(later);
        if done_at == 3 {
            scenario.apply(0, 3);
        }
        scenario.apply(1, 4);
        assert_eq!(scenario.deliver(later, ONE, 4), "nothing");
        if done_at == 5 {
            scenario.apply(0, 5);
        }
        assert_eq!(scenario.check_history().0, found, "applied at {done_at}");
    }
}
