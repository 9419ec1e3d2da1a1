//! The clients of sessions that run in the process of a node: [`Session`] for a thread, and
//! [`SharedSession`] for async tasks. Nothing in this folder is replicated. The replicated half is
//! the session table in `../table.rs`, which decides whether a command is new or a retry.
//!
//! # Terms
//!
//! - A *sequence number*, or *number*, identifies a command within its session. The session table
//!   applies each number at most once.
//! - An *attempt* is one proposal of a request on one node. All attempts of a command carry the
//!   same number, so a retry cannot apply the command twice.
//! - A command is *in doubt* once one of its attempts has ended without a known outcome: that
//!   attempt may have been applied, or may still be. A *definite refusal*, such as `Busy` or
//!   `NotLeader`, proves that its attempt is never applied, and leaves no doubt.
//! - A number is *finished* when the client has the command's outcome or no longer wants it.
//!   `acked_below` is the lowest number that is not finished. Each command carries it to the
//!   session table, which from then on refuses all lower numbers with `TooOld`.
//! - The *window* is the range of numbers that a client may use, counted from `acked_below`.
//! - A *probe* is a short request that follows a command into the log. It shows whether a command
//!   without an answer is slow or lost.
//!
//! # The way of a command
//!
//! ```text
//! Replica::propose               src/typed      encodes a typed command
//!   ▼
//! SharedSession::propose         shared.rs      sets the command's deadline
//!   │ 1. Opener::id              opener.rs      gets the session's id, or opens a session
//!   │ 2. Window::take            window.rs      takes the next number
//!   │    if full: Queue::push    queue.rs       waits in line; the timer sends the command
//!   │ 3. Run::join               run.rs         joins the commands that the node has not taken yet
//!   │    or else: Run::send      run.rs         begins a run, and sends it at once
//!   ▼
//! Node::submit_joint             src/node       the first attempt enters the pipeline
//!   │
//!   ├─ if late: probe            timer.rs       finds out whether the run is slow or lost
//!   ├─ if failed or lost:
//!   │    Retry::run              retry.rs       repeats Node::propose on the nodes in turn
//!   ▼
//! State::take_answers            run.rs         on the reply stage: finishes the number, and
//!                                               wakes the caller
//! ```
//!
//! [`Session::propose`] is simpler: it has one command in flight, takes its number from a
//! `SequenceTracker`, and calls `Requester::retry` on the caller's thread.
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `shared.rs` | `SharedSession`, and the rule for when a command may take a new number |
//! | `opener.rs` | opens the session of a `SharedSession`, and a new one after it has ended or was idle |
//! | `dispatcher.rs` | puts each command and read into a run |
//! | `run.rs`, `call.rs` | a run, and the state of each command or read in it |
//! | `pool.rs` | the runs in flight, and those that can be used again |
//! | `window.rs`, `queue.rs` | hands out sequence numbers; the commands that find none free |
//! | `timer.rs` | the one timer task: probes late runs, and serves the queue |
//! | `retry.rs` | repeats a command whose run has failed |
//! | `context.rs` | the state that these files share |
//! | `blocking.rs` | `Session` |
//! | `requester.rs` | retries and probes, for both clients |
//! | `keeper.rs` | keep-alives, and the close of a session in the background |
//! | `lease.rs` | `SessionLease`: the time for which a session cannot have expired |
//! | `error.rs` | `SessionError` |
//! | `wait.rs`, `time.rs` | blocking and async waits; deadlines and backoff |
//! | `background.rs`, `signal.rs` | an executor without a thread; a condition variable for tasks |

pub(crate) mod background;
mod blocking;
mod call;
mod context;
mod dispatcher;
mod error;
mod keeper;
mod lease;
mod opener;
mod pool;
mod queue;
mod requester;
mod retry;
mod run;
mod shared;
mod signal;
mod time;
mod timer;
mod wait;
mod window;

pub use blocking::Session;
pub use error::SessionError;
pub use lease::SessionLease;
pub use shared::SharedSession;
