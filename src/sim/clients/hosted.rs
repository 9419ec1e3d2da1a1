//! The clients of an embedder's state machine.
//!
//! They send the commands and queries that the embedder draws, by every path. Each reply has to
//! reflect a minimum index, as always. The reply's content is checked at the end, against a state
//! machine that has applied the whole history.

use crate::error::{ReadError, RequestError};
use crate::request::token::Reply;
use crate::sim::clients::operation::{Operation, read_name};
use crate::sim::clients::{Clients, Outcome};
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::rng::digest;
use crate::sim::service::{AnsweredQuery, SharedService};

/// The longest command or query: the entries of a simulated cluster are small, so that runs reach
/// all limits.
const MAX_BYTES: usize = 8_000;

impl Clients {
    /// Writes the command that carries the number `op`.
    pub(super) fn draw_command(&mut self, service: &SharedService, op: u64) {
        let command = service.0.command(&mut self.rng);
        check_length("command", &command);
        self.command.clear();
        self.command.extend_from_slice(&op.to_le_bytes());
        self.command.extend_from_slice(&command);
    }

    pub(super) fn draw_query(&mut self, service: &SharedService, op: u64) {
        let query = service.0.query(&mut self.rng).unwrap_or_default();
        check_length("query", &query);
        self.command.clone_from(&query);
        self.queries.insert(op, query);
    }

    /// Handles the reply to a command or a query.
    pub(super) fn hosted_answered(
        &mut self,
        op: u64,
        operation: Operation,
        reply: Reply,
    ) -> Result<Outcome, Violation> {
        match operation {
            Operation::Read(path, _) => {
                self.counts.add(read_name(path));
                let query = self.queries.remove(&op).expect("it was sent");
                self.answered_queries.push(AnsweredQuery {
                    index: reply.index,
                    query,
                    reply: reply.bytes,
                });
            }
            Operation::Update(_) => {
                let reference = self.reference.lock();
                let applied_index = reference.index_of(op);
                let entry = applied_index.and_then(|applied_index| reference.entry(applied_index));
                let is_right = entry.is_some_and(|entry| entry.answer == digest(&reply.bytes));
                if applied_index != Some(reply.index) || !is_right {
                    violation(
                        "replies are those of the applied commands",
                        format!(
                            "command {op} is answered at index {}, and was applied at {applied_index:?}; same reply: {is_right}",
                            reply.index
                        ),
                    )?;
                }
            }
            Operation::Wait(_) | Operation::Session(_) => {}
        }
        Ok(Outcome::Done)
    }

    /// A query of the embedder's may not panic.
    pub(super) fn check_hosted_error(&self, op: u64, error: &RequestError) -> CheckResult {
        match error {
            RequestError::Read(ReadError::QueryPanicked) => violation(
                "queries do not panic",
                format!("operation {op}: {:?}", self.queries.get(&op)),
            ),
            _ => Ok(()),
        }
    }

    /// Checks what all replies said.
    pub(super) fn check_hosted_replies(&mut self, service: &SharedService) -> CheckResult {
        self.answered_queries.sort_by_key(|answered| answered.index);
        let queries = &self.answered_queries;
        service.0.check_replies(&self.reference.lock(), queries)
    }
}

fn check_length(what: &str, bytes: &[u8]) {
    let len = bytes.len();
    assert!(
        len <= MAX_BYTES,
        "a {what} of {len} bytes: simulated clusters take at most {MAX_BYTES}"
    );
}
