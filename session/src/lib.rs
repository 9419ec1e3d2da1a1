//! The client side of exactly-once commands, for a process that reaches a ringraft cluster over the
//! servers' own protocol: the encoding of requests and answers, and the numbers of commands. No
//! I/O, no clock, no dependencies. For nodes that call `Node::serve`, take the complete client
//! `ringraft-client` instead.
//!
//! The server hands the bytes of each request to `node.framed().propose`, unchanged, and returns
//! the reply. The client opens a session, and gives each command a number. It may then send the
//! command any number of times, to any server, until it has an answer: the command is applied once.
//!
//! ```
//! use ringraft_session::{Answer, Request, SequenceTracker};
//!
//! /// Sends a request to any server, for example in the body of an HTTP request. `None`: there was no answer in time.
//! fn send(request: &[u8]) -> Option<Vec<u8>> {
//!     // ...
//! #   let mut answer = Vec::new();
//! #   match Request::decode(request)? {
//! #       (Request::Open, _) => Answer::Opened { session: 7, window: 256 }.encode(&mut answer),
//! #       (_, command) => Answer::Applied(command).encode(&mut answer),
//! #   }
//! #   Some(answer)
//! }
//!
//! fn until_answered(request: &[u8]) -> Vec<u8> {
//!     // A real client pauses between the attempts, and gives up at some time.
//!     std::iter::repeat_with(|| send(request)).flatten().next().expect("it goes on until there is one")
//! }
//!
//! let mut request = Vec::new();
//! Request::Open.encode(&mut request);
//! let answer = until_answered(&request);
//! let Answer::Opened { session, window } = Answer::decode(&answer) else { panic!("no session") };
//! let mut numbers = SequenceTracker::new(session, window);
//!
//! let number = numbers.allocate().expect("no other command is under way");
//! request.clear();
//! numbers.encode(number, &mut request);
//! request.extend_from_slice(b"pay 5 to Ada");
//! let answer = until_answered(&request);
//! numbers.ack(number); // The client has its answer, and sends this command no more.
//! assert_eq!(Answer::decode(&answer), Answer::Applied(b"pay 5 to Ada"));
//! ```
//!
//! # Answers
//!
//! The client may send a command of its session any number of times, to any nodes and in any order.
//! Each attempt ends in one of these answers:
//!
//! | answer | was the command applied? | what the client should do |
//! |---|---|---|
//! | [`Answer::Applied`] | Once. This is the first answer, even to a retry. | Go on. |
//! | [`Answer::NotKept`] | Once. The stored answer was evicted. | Read the state if the result matters. |
//! | [`Answer::TooFar`] | Not by this attempt: the window is full. | Wait for older answers, then retry. |
//! | [`Answer::TooOld`] | Not by this attempt: the client has said that it finished this number. | Nothing: this is a late duplicate, or a bug in the client. |
//! | [`Answer::Expired`] | Not by this attempt. An earlier one may have applied it. | Open a new session. Commands without an outcome stay unknown. |
//! | [`Answer::Malformed`], [`Answer::NotOwner`] | No. | Fix the client. |
//! | none in time | Unknown, until a later command carries an `acked_below` above its number. From then on it is never applied. | Retry, or give up. |
//!
//! - **No number below `acked_below` is ever applied.** A client that gives up on a command ends it
//!   by raising `acked_below` past its number ([`SequenceTracker::ack`]).
//! - **An evicted session is never reopened.** Its id follows from the log index at which it was
//!   opened, and no other session gets it. Later commands are answered `Expired`, never applied as
//!   if they were new.
//! - **Opening a session is not idempotent.** A retried opening may leave an unused session, which
//!   is evicted in time.
//! - [`Request::Plain`] commands bypass sessions and are applied every time they are received.
//! - A client without commands sends [`Request::Keep`] from time to time, if the servers let idle
//!   sessions expire.

#![warn(unreachable_pub)]

mod answer;
mod lease;
mod limits;
mod node_id;
mod position;
mod random_half;
mod request;
mod tracker;
#[doc(hidden)]
pub mod wire;

pub use answer::Answer;
pub use lease::LeaseError;
#[doc(hidden)]
pub use lease::{IDLE_KEEP_ALIVES, keep_alive_interval, lease_time};
pub use limits::{MAX_WINDOW, SessionLimits};
pub use node_id::NodeId;
#[doc(hidden)]
pub use position::PositionParts;
pub use position::{Position, PositionError};
#[doc(hidden)]
pub use random_half::RandomHalf;
pub use request::{NUMBERED_BYTES, Request, Sequence};
pub use tracker::SequenceTracker;

/// Takes an integer from the front of `bytes`.
#[inline]
fn take_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (value, rest) = bytes.split_first_chunk()?;
    Some((u64::from_le_bytes(*value), rest))
}
