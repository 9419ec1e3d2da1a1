//! The operations of clients, and the check of each answer.

use crate::error::{ProposeError, ReadError, RequestError};
use crate::request::token::Reply;
use crate::sim::clients::sessions::SessionRequest;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::machine::model::{Observed, Update};
use crate::sim::machine::reference::ReferenceHistory;
use crate::types::Index;

/// How a read gets its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadPath {
    Linearizable,
    Lease,
    Log,
    /// Bounded staleness: maximum age in microseconds, and maximum lag in entries.
    Bounded(u64, u64),
    Stale,
}

/// An operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// A command without a session.
    Update(Update),
    /// Reads a register, or the counter if there are no registers.
    Read(ReadPath, u8),
    /// Waits until this index is applied.
    Wait(Index),
    /// A request within or about a session.
    Session(SessionRequest),
}

/// Checks that an answer from `index` reflects at least `floor`.
pub(crate) fn check_floor(
    op: u64,
    operation: Operation,
    floor: Index,
    index: Index,
) -> CheckResult {
    let (check, is_met) = match operation {
        Operation::Wait(_) => ("waits end after their index is applied", index >= floor),
        Operation::Read(ReadPath::Bounded(..), _) => {
            ("bounded reads keep their staleness limit", index >= floor)
        }
        Operation::Read(ReadPath::Stale, _) => {
            ("stale reads reflect the applied state", index >= floor)
        }
        Operation::Read(..) => ("reads reflect all committed entries", index >= floor),
        Operation::Update(_) | Operation::Session(_) => {
            ("commands are applied after earlier commits", index > floor)
        }
    };
    if is_met {
        return Ok(());
    }
    violation(
        check,
        format!(
            "operation {op} ({:?}) is answered at index {index}, which must be at least {}",
            operation, floor
        ),
    )
}

/// Checks the answer to an update against the reference. Returns the index at which the update took
/// effect.
pub(crate) fn check_update_answer(
    request: u64,
    (op, update): (u64, Update),
    observed: Option<Observed>,
    reply: &Reply,
    reference: &ReferenceHistory,
) -> Result<Index, Violation> {
    let applied_index = reference
        .index_of(op)
        .filter(|&applied_index| applied_index <= reply.index);
    let right = applied_index.map(|applied_index| match update {
        Update::Increment => Observed::Count(reference.value_at(applied_index)),
        Update::Write { .. } => Observed::Written(true),
        Update::CompareAndSet {
            register, expected, ..
        } => Observed::Written(reference.register_at(register, applied_index - 1) == expected),
    });
    match (applied_index, observed == right) {
        (Some(applied_index), true) => Ok(applied_index),
        _ => wrong_answer(
            request,
            Operation::Update(update),
            observed,
            reply,
            reference,
        )
        .map(|()| 0),
    }
}

pub(crate) fn wrong_answer(
    op: u64,
    operation: Operation,
    observed: Option<Observed>,
    reply: &Reply,
    reference: &ReferenceHistory,
) -> CheckResult {
    violation(
        "answers match the reference",
        format!(
            "operation {op} ({operation:?}) is answered {observed:?} at index {}; the reference has {:?} there, and the operation at {:?}",
            reply.index,
            reference.value_at(reply.index),
            reference.index_of(op)
        ),
    )
}

pub(crate) fn read_name(path: ReadPath) -> &'static str {
    match path {
        ReadPath::Linearizable => "read: linearizable",
        ReadPath::Lease => "read: lease",
        ReadPath::Log => "read: through the log",
        ReadPath::Bounded(..) => "read: bounded staleness",
        ReadPath::Stale => "read: stale",
    }
}

pub(crate) fn name(error: &RequestError) -> &'static str {
    use RequestError::{Propose, Read};
    match error {
        Propose(ProposeError::NotLeader { .. }) | Read(ReadError::NotLeader { .. }) => {
            "answer: not the leader"
        }
        Propose(ProposeError::Removed) | Read(ReadError::Removed) => "answer: removed",
        Propose(ProposeError::Busy) | Read(ReadError::Busy) => "answer: busy",
        Propose(ProposeError::TooLarge { .. }) | Read(ReadError::TooLarge { .. }) => {
            "answer: too large"
        }
        Propose(ProposeError::ElectionOnly) | Read(ReadError::ElectionOnly) => {
            "answer: election only"
        }
        Propose(ProposeError::Unframed) | Read(ReadError::Unframed) => "answer: unframed",
        Propose(ProposeError::Dropped) => "answer: dropped",
        Read(ReadError::Unconfirmed) => "answer: unconfirmed",
        Propose(ProposeError::Stopped) | Read(ReadError::Stopped) => "answer: stopped",
        Propose(ProposeError::QueueClosed) | Read(ReadError::QueueClosed) => "answer: no queue",
        Read(ReadError::Behind { .. } | ReadError::InstallingSnapshot) => "answer: behind",
        Read(ReadError::QueryPanicked) => "answer: query panicked",
        Propose(ProposeError::Unknown | ProposeError::WouldDeadlock)
        | Read(ReadError::TimedOut | ReadError::WouldDeadlock) => "answer: unknown",
    }
}

/// Whether the operation certainly had no effect.
pub(crate) fn is_certain(error: &RequestError) -> bool {
    match error {
        RequestError::Propose(error) => error.definitely_not_applied(),
        RequestError::Read(error) => *error != ReadError::TimedOut,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_from_before_its_floor_is_found() {
        let check = |operation, floor| {
            check_floor(1, operation, floor, 5)
                .err()
                .map_or("nothing", |Violation { check, .. }| check)
        };
        let read = |path| Operation::Read(path, 0);
        let least = [
            (
                read(ReadPath::Linearizable),
                "reads reflect all committed entries",
            ),
            (read(ReadPath::Lease), "reads reflect all committed entries"),
            (read(ReadPath::Log), "reads reflect all committed entries"),
            (
                read(ReadPath::Bounded(5, 0)),
                "bounded reads keep their staleness limit",
            ),
            (
                read(ReadPath::Stale),
                "stale reads reflect the applied state",
            ),
            (Operation::Wait(6), "waits end after their index is applied"),
        ];
        for (operation, found) in least {
            assert_eq!(check(operation, 5), "nothing", "{operation:?}");
            assert_eq!(check(operation, 6), found, "{operation:?}");
        }
        let command = Operation::Update(Update::Increment);
        assert_eq!(check(command, 4), "nothing");
        assert_eq!(
            check(command, 5),
            "commands are applied after earlier commits",
            "each index holds one command"
        );
    }
}
