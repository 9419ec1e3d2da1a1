//! Checks that a message promises only what is on the sender's disk: a vote, an acknowledgement, a
//! new term.
//!
//! Messages are checked when they are sent. One may have waited in a ring, so the disk may already
//! be in a later term; that voids promises of earlier terms.

use storage::Vote;

use crate::raft::{Message, Outcome};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::network::SimNetwork;
use crate::sim::node::Process;
use crate::types::NodeId;

/// The durable state of a node.
#[derive(Clone, Copy, Debug)]
struct OnDisk {
    vote: Vote,
    last: u64,
    /// Term of the last durable entry. A term that is in the log needs no record of its own.
    last_term: u64,
}

/// Compares the messages that a node has just sent with its disk. `term_of` gives the term of an
/// entry in its log. Exempt: the log is lent to another thread, and cannot be read.
pub(crate) fn check_sent(
    network: &SimNetwork,
    process: &Process,
    term_of: impl Fn(u64) -> Option<u64>,
) -> CheckResult {
    let mut network = network.state();
    let mut sent = network.sent_promises.drain(..);
    if sent.len() == 0 || process.stages.append.is_lent() {
        return Ok(());
    }
    let durable = process.durable_state();
    let disk = OnDisk {
        vote: durable.vote,
        last: durable.durable,
        last_term: term_of(durable.durable).unwrap_or(0),
    };
    let by = process.shared.identity.id;
    sent.try_for_each(|promise| check(by, promise.to, &promise.message, disk))
}

/// Checks a message from node `by` to node `to`.
fn check(by: NodeId, to: NodeId, message: &Message, disk: OnDisk) -> CheckResult {
    let (on_disk, term) = (disk.vote.term.max(disk.last_term), message.term());
    if let Message::Vote { pre: true, .. }
    | Message::VoteReply {
        pre: true,
        granted: true,
        ..
    } = message
    {
        return Ok(()); // Pre-votes name a term that no node has adopted, and promise nothing.
    }
    let premature = |what: String| {
        violation(
            "promises are durable",
            format!("node {by} sends node {to} {message}, but {what}"),
        )
    };
    if on_disk < term {
        premature(format!("the term on its disk is {on_disk}"))?;
    }
    if disk.vote.term > term {
        return Ok(());
    }
    match *message {
        Message::Vote { pre: false, .. } if disk.vote.voted_for != Some(by) => {
            premature(format!("its vote on disk is {:?}", disk.vote))
        }
        Message::VoteReply {
            pre: false,
            granted: true,
            ..
        } if disk.vote.voted_for != Some(to) => {
            premature(format!("its vote on disk is {:?}", disk.vote))
        }
        Message::AppendReply {
            outcome: Outcome::Matched { index },
            ..
        } if disk.last < index => premature(format!("its log is durable to {}", disk.last)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(term: u64, voted_for: Option<NodeId>, last: u64) -> OnDisk {
        OnDisk {
            vote: Vote { term, voted_for },
            last,
            last_term: 1,
        }
    }

    #[test]
    fn a_promise_that_is_not_durable_is_found() {
        let granted = Message::VoteReply {
            term: 3,
            pre: false,
            granted: true,
        };
        check(NodeId(1), NodeId(2), &granted, disk(3, Some(NodeId(2)), 0)).expect("on disk");
        check(NodeId(1), NodeId(2), &granted, disk(4, None, 0)).expect("of an earlier term");
        check(NodeId(1), NodeId(2), &granted, disk(3, None, 0)).expect_err("no vote on disk");
        check(NodeId(1), NodeId(2), &granted, disk(3, Some(NodeId(3)), 0))
            .expect_err("a vote for another candidate");
        check(NodeId(1), NodeId(2), &granted, disk(2, Some(NodeId(2)), 0))
            .expect_err("an earlier term");
        let matched = Message::AppendReply {
            term: 3,
            round: 0,
            outcome: Outcome::Matched { index: 5 },
        };
        check(NodeId(1), NodeId(2), &matched, disk(3, None, 5)).expect("on disk");
        check(NodeId(1), NodeId(2), &matched, disk(3, None, 4))
            .expect_err("written but not durable");
    }
}
