//! Recovery: opens the directory that the last stop left behind, and repairs its log.
//!
//! | step | file |
//! |---|---|
//! | open the directory; the order of everything below | `open` |
//! | open the segment files | `segments` |
//! | read the records from the front, until one is missing | `walk`, through `segment_reader` |
//! | collect the evidence after that place | `tail_scan` |
//! | **torn tail or damage?** Decide what stays | `plan` |
//! | cut, erase, rewrite, make durable | `repair` |
//! | replace the log by a snapshot | `reset` |
//! | rebuild lost term and vote | `lost_vote` |
//!
//! The result is [`Recovered`](recovered::Recovered). Apart from that, `reset_members` is a repair
//! by order of an operator: it leaves this node alone in its group.

pub(crate) mod lost_vote;
pub(crate) mod open;
pub(crate) mod plan;
pub(crate) mod recovered;
pub(crate) mod repair;
pub(crate) mod reset;
mod reset_members;
pub(crate) mod segment_reader;
pub(crate) mod segments;
pub(crate) mod skip_command;
pub(crate) mod tail_scan;
pub(crate) mod walk;
