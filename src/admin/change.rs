//! Carries out an operator's membership change, step by step, on whichever node leads.
//!
//! A *step* is one new member list, which the leader commits. The tool stores no plan. Before each
//! step it reads the leader's members, and derives the next list from them (`member_change.rs`). So
//! the change survives a new leader, and an operator can repeat an interrupted command.
//!
//! For example, to replace node C by node D in a group of A, B and C, the first step adds D as a
//! learner. Once D has caught up, the second step makes D a voter and removes C.
//!
//! The timeout limits the time without progress. It begins again after each step, and whenever a
//! new node has received more of the log.

use std::thread;
use std::time::{Duration, Instant};

use crate::admin::hosts::{AdminError, Hosts, PAUSE};
use crate::admin::member_change::{MemberChange, MemberChangeError};
use crate::admin::message::{Answer, Command};
use crate::admin::report::{GroupReport, MemberReport};
use crate::types::{Index, Member};

/// Upper bound on the age of a leader's knowledge of which peers answer. The tool waits this long
/// before it refuses a change because of a silent voter.
const REPORT_AGE: Duration = Duration::from_secs(1);

/// The outcome of one step of a change.
enum Step {
    /// The change is complete.
    Complete,
    /// The step is committed, and another one may follow.
    Made,
    /// A new node is receiving the log. The change waits for as long as that node makes progress.
    CatchesUp(Received),
    /// The step is not possible yet. After this duration without progress, the error is the
    /// outcome.
    Waits(Duration, AdminError),
}

/// How much of the log a new node has, as the leader reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Received {
    node: u32,
    /// The last index that the node has acknowledged.
    last: Index,
    /// The bytes of a snapshot that the leader has sent to the node so far.
    snapshot_bytes: u64,
}

impl Received {
    fn of(node: u32, report: &GroupReport) -> Self {
        let mut peers = report.peers.iter();
        let mut sending = report.snapshot.sending.iter();
        Self {
            node,
            last: peers
                .find(|peer| peer.id == node)
                .map_or(0, |peer| peer.matched),
            snapshot_bytes: sending
                .find(|one| one.peer == node)
                .map_or(0, |one| one.bytes),
        }
    }
}

/// A change in progress.
struct Change<'a> {
    group: u32,
    change: &'a MemberChange,
    /// The log index of the member list that the operator has seen, if the change depends on it.
    expected: Option<Index>,
    /// A step of this change is known to be committed.
    has_begun: bool,
    /// A step with another address for a member was requested.
    has_moved: bool,
    /// The outcome of a requested step is unknown, so that step may be committed.
    is_uncertain: bool,
}

impl Hosts {
    /// Changes the members of a group. Makes each step of the change on the node that leads at that
    /// time, and blocks until the new members are committed. Refuses a change after which the
    /// voters that answer would be no majority.
    ///
    /// `expected` is the [log index](crate::Members::index) of the members that the operator has
    /// seen. If the group has other members before the first step, the change is refused.
    ///
    /// # Errors
    /// [`AdminError`]. After `Unknown` and `TimedOut`, request the same change again: it continues
    /// where it stopped.
    pub fn change_members(
        &mut self,
        group: u32,
        change: &MemberChange,
        expected: Option<Index>,
    ) -> Result<(), AdminError> {
        let mut change = Change {
            group,
            change,
            expected,
            has_begun: false,
            has_moved: false,
            is_uncertain: false,
        };
        let (mut since, mut received) = (Instant::now(), Received::default());
        loop {
            match change.step(self)? {
                Step::Complete => return Ok(()),
                Step::Made => {
                    (change.has_begun, since) = (true, Instant::now());
                    continue;
                }
                Step::CatchesUp(now) if now != received => {
                    (since, received) = (Instant::now(), now);
                }
                Step::CatchesUp(Received { node, .. }) if since.elapsed() > self.timeout => {
                    let text = format!("node {node} answers, but receives nothing more of the log");
                    return Err(AdminError::TimedOut(text));
                }
                Step::Waits(timeout, error) if since.elapsed() > timeout => return Err(error),
                Step::CatchesUp(_) | Step::Waits(..) => {}
            }
            thread::sleep(PAUSE);
        }
    }
}

impl Change<'_> {
    /// Makes the next step, if that is possible now.
    fn step(&mut self, hosts: &mut Hosts) -> Result<Step, AdminError> {
        let (group, timeout) = (self.group, hosts.timeout);
        let waits = |why: &str| Ok(Step::Waits(timeout, AdminError::TimedOut(why.into())));
        let (leader, report) = match hosts.leader(group) {
            Ok(Some(found)) => found,
            Ok(None) => return waits(&format!("group {group} has no leader")),
            Err(error) if hosts.may_pass(&error) => return Ok(Step::Waits(timeout, error)),
            Err(error) => return Err(error),
        };
        let members = &report.members;
        if members.changing || members.index > report.committed {
            return waits("another change of the members is in progress");
        }
        self.check_expected(members.index)?;
        let list: Vec<Member> = members.list.iter().map(Member::from).collect();
        let next = match self.change.next_step(&list, self.has_begun) {
            Ok(None) => return Ok(Step::Complete),
            Ok(Some(next)) => next,
            // The leaving node is gone, so the step with the unknown outcome has removed it.
            Err(MemberChangeError::NotMember { node })
                if self.is_uncertain && self.change.leaving() == Some(node) =>
            {
                return Ok(Step::Complete);
            }
            Err(error) => return Err(AdminError::Unfit(error)),
        };
        if let Some(problem) = too_few_answer(&next, leader, &report) {
            // The leader has to connect to a new address first.
            let time = if self.has_moved { timeout } else { REPORT_AGE };
            return Ok(Step::Waits(time, AdminError::Refused(problem)));
        }
        let moves = |old: &Member| next.iter().any(|it| it.id == old.id && it.addr != old.addr);
        self.has_moved |= list.iter().any(moves);
        let command = Command::ChangeMembers {
            members: next.iter().map(MemberReport::from).collect(),
            expected: members.index,
        };
        match hosts.ask(leader, group, command) {
            // The last step is committed. Do not read the members again: a leader that has removed
            // itself has stepped down, and the group may have no leader for a while.
            Ok(Answer::Done { .. }) if self.change.next_step(&next, true) == Ok(None) => {
                Ok(Step::Complete)
            }
            Ok(Answer::Done { .. }) => Ok(Step::Made),
            Ok(Answer::NotCaughtUp { node }) if answers(&report, leader, node) => {
                Ok(Step::CatchesUp(Received::of(node, &report)))
            }
            Ok(Answer::NotCaughtUp { node }) => waits(&silent_learner(&report, node)),
            Ok(Answer::Unknown { why }) | Err(AdminError::Unknown(why)) => {
                self.is_uncertain = true;
                Ok(Step::Waits(timeout, AdminError::Unknown(why)))
            }
            Ok(answer) => match AdminError::of(&answer) {
                Some(error @ AdminError::TimedOut(_)) => Ok(Step::Waits(timeout, error)),
                error => Err(error.expect("a success is handled above")),
            },
            Err(error) => Err(error),
        }
    }

    /// Refuses the change if the members differ from those that the operator has seen. Only the
    /// first step is checked, because each step of this change alters the index itself.
    fn check_expected(&self, index: Index) -> Result<(), AdminError> {
        let is_first = !self.has_begun && !self.is_uncertain;
        match self
            .expected
            .filter(|expected| is_first && *expected != index)
        {
            None => Ok(()),
            Some(expected) => Err(AdminError::Refused(format!(
                "the members are those of entry {index}, not of entry {expected}: look at them again"
            ))),
        }
    }
}

/// Whether `node` is the leader, or has recently answered the leader.
fn answers(report: &GroupReport, leader: u32, node: u32) -> bool {
    let mut peers = report.peers.iter();
    node == leader || peers.any(|peer| peer.id == node && peer.active)
}

/// Returns the reason to refuse a change of the voters after which the voters that answer would be
/// no majority. Such a change would stop all writes.
///
/// For example, A, B and C vote, and C is down. Removing B would leave A and C, and A alone is no
/// majority of two. Removing C is allowed.
fn too_few_answer(next: &[Member], leader: u32, report: &GroupReport) -> Option<String> {
    let old = report.members.list.iter().filter(|member| member.votes);
    let old: Vec<u32> = old.map(|member| member.id).collect();
    let is_voter = |id: u32| old.contains(&id);
    let voters = next.iter().filter(|member| member.votes);
    if voters
        .clone()
        .map(|member| member.id.0)
        .eq(old.iter().copied())
    {
        return None; // A node that has moved answers again once the others know its new address.
    }
    // A new voter counts as answering: the leader promotes a learner only if it answers.
    let (up, down): (Vec<&Member>, Vec<&Member>) =
        voters.partition(|member| answers(report, leader, member.id.0) || !is_voter(member.id.0));
    let first = down.first().filter(|_| up.len() <= down.len())?.id;
    // If the leader and a silent voter refuse each other, advice to start that voter would mislead.
    let refused = |it: &&Member| Some((it.id, refusal_of(report, it.id.0)?));
    let step = match down.iter().find_map(refused) {
        Some((node, reason)) => format!("Node {node} is refused: {reason}"),
        None => format!("Start node {first} again, or remove it first"),
    };
    Some(format!(
        "only {} of {} voters would be left that answer. {step}",
        up.len(),
        up.len() + down.len(),
    ))
}

/// The reason why the leader and `node` refuse each other, if they do.
fn refusal_of(report: &GroupReport, node: u32) -> Option<&str> {
    let found = report.refusals.iter().find(|refusal| refusal.peer == node);
    found.map(|refusal| refusal.reason.as_str())
}

/// Explains why the change waits for `node`, which does not answer the leader.
fn silent_learner(report: &GroupReport, node: u32) -> String {
    if report.open_seats.contains(&node) {
        return format!(
            "the new voters have no majority without node {node}, whose seat is open: start it, or remove it first"
        );
    }
    let why = refusal_of(report, node);
    let why = why.unwrap_or("start it so that it joins, and compare its raft address");
    format!(
        "node {node} does not answer ({why}). It is a learner now: repeat this change once it runs, or remove it"
    )
}
