//! Clients that propose the commands of a burst together, with
//! [`Node::propose_many_to`](crate::Node::propose_many_to).
//!
//! Each command is an operation with the usual checks. So one that was not accepted may neither be
//! answered nor applied, and one that was accepted needs its answer.

use crate::error::{ProposeError, RequestError};
use crate::sim::clients::operation::Operation;
use crate::sim::clients::{Clients, Outcome};
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::Process;

impl Clients {
    /// Keeps the commands of the next operations for [`Clients::propose_gathered`], in half of the
    /// bursts.
    pub(crate) fn gather_commands(&mut self) {
        self.gathered = self.rng.chance(500_000).then(Vec::new);
    }

    /// Proposes what was gathered, and returns the outcomes of the commands that were refused at
    /// once.
    pub(crate) fn propose_gathered(
        &mut self,
        process: &Process,
    ) -> Result<Vec<Outcome>, Violation> {
        let commands = self.gathered.take().unwrap_or_default();
        let (mut rest, mut sent, mut outcomes) = (&commands[..], Vec::new(), Vec::new());
        while let [(first, command), ..] = rest {
            let (error, refused) = match process.node.propose_many_to(process.queue.id(), rest) {
                Ok(accepted) if accepted == 0 || accepted > rest.len() => {
                    let what = format!("{accepted} of {} commands, without an error", rest.len());
                    return violation("a call accepts a prefix", what).map(|()| outcomes);
                }
                Ok(accepted) => {
                    self.counts.add(match accepted {
                        129.. => "many: accepted in several runs",
                        _ if accepted < rest.len() => "many: accepted in part",
                        _ => "many: accepted",
                    });
                    sent.extend(rest[..accepted].iter().map(|(op, _)| *op));
                    rest = &rest[accepted..];
                    if self.rng.chance(700_000) {
                        continue;
                    }
                    (ProposeError::Busy, rest.len()) // The client gives up.
                }
                Err(error @ ProposeError::TooLarge { max }) => {
                    if command.len() <= max {
                        let what = format!("{error}, but {first} has {} bytes", command.len());
                        violation("an error is that of the first command", what)?;
                    }
                    self.counts.add("many: command too large");
                    (error, 1)
                }
                Err(error) => {
                    self.counts.add("many: refused");
                    (error, rest.len())
                }
            };
            let error = RequestError::from(error);
            for (op, _) in &rest[..refused] {
                outcomes.push(self.refused(*op, &error));
            }
            rest = &rest[refused..];
        }
        // An attempt of a session may take effect through another one.
        sent.retain(|op| matches!(self.ops[*op as usize].operation, Operation::Update(_)));
        self.sent_together.push(sent);
        Ok(outcomes)
    }

    /// The commands of a call that were applied are in the log in the order of the call. Forwarded
    /// ones rely on the order of their connection for that.
    pub(super) fn check_order(&self) -> CheckResult {
        if self.reorders_frames {
            return Ok(());
        }
        let reference = self.reference.lock();
        for ops in &self.sent_together {
            let applied = || {
                ops.iter()
                    .filter_map(|op| Some((reference.index_of(*op)?, *op)))
            };
            if !applied().is_sorted() {
                let applied: Vec<_> = applied().collect();
                violation(
                    "commands keep their order",
                    format!("by index and operation: {applied:?}"),
                )?;
            }
        }
        Ok(())
    }
}
