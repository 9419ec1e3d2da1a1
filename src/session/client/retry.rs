//! The retries of a shared session's command, after its run has failed or was overtaken by a probe.
//! Each command is repeated by itself, with its number and until its deadline. A background task
//! does that, so the retries go on while the caller's future is not polled.

use std::time::Duration;

use ringraft_session::{Answer, Sequence};

use crate::error::ProposeError;
use crate::node::Node;
use crate::request::token::Reply;
use crate::session::client::context::{LONGEST_PROBE_INTERVAL, SessionContext};
use crate::session::client::error::SessionError;
use crate::session::client::requester::{Answered, Requester};
use crate::session::client::time::{Backoff, Deadline};
use crate::session::client::wait::Await;
use crate::session::client::window::Window;
use crate::types::Term;

/// A command that is to be repeated.
pub(super) struct Retry {
    /// The command's place among the calls of its run.
    pub(super) call: usize,
    pub(super) session: u64,
    pub(super) sequence: Sequence,
    /// If set, only the leader of this term may append the command.
    pub(super) term: Option<Term>,
    pub(super) deadline: Deadline,
    /// The command, with its header.
    pub(super) request: Vec<u8>,
    /// The position of the node at which the retries begin.
    pub(super) at: usize,
    pub(super) cause: Cause,
}

/// What has become of the first attempt.
#[derive(Clone)]
pub(super) enum Cause {
    Failed(ProposeError),
    /// The group's window has shrunk. The attempt was not applied.
    TooFar,
    /// The attempt stays in flight.
    Overtaken,
}

impl Retry {
    /// Returns the command's outcome. Later first attempts go to the node at which the retries have
    /// ended.
    pub(super) async fn run(mut self, context: &SessionContext) -> Result<Reply, SessionError> {
        let nodes = context.nodes().into();
        let mut requester = Requester::new(nodes, Duration::ZERO, self.session);
        *requester.at.get_mut() = self.at;
        requester.longest_probe_interval = LONGEST_PROBE_INTERVAL;
        requester.term = self.term;
        requester.bytes = std::mem::take(&mut self.request);
        if let Cause::Failed(error) = &self.cause {
            requester.first_error = Some(error.clone());
        }
        let outcome = self.repeat(context.window(), &mut requester).await;
        context.move_to(requester.at());
        outcome
    }

    /// Lets `requester` send the command until the deadline, and repeats it while the answer is
    /// `TooFar`.
    ///
    /// `TooFar` means that the group's window has become smaller than this client's. For example,
    /// the client has numbers 1 to 64 in flight, and the group lowers the window to 2. Command 10
    /// is then refused until commands 1 to 8 are finished, so each repetition carries the newest
    /// `acked_below`.
    async fn repeat(
        &self,
        window: &Window,
        requester: &mut Requester<Await>,
    ) -> Result<Reply, SessionError> {
        let mut backoff = Backoff::new();
        let mut in_doubt = matches!(self.cause, Cause::Overtaken);
        loop {
            requester.timeout = self.deadline.left(&requester.nodes);
            requester.set_numbers(self.sequence, window.acked_below().min(self.sequence));
            let mut answered = match requester.retry().await {
                Err(_) if in_doubt => return Err(SessionError::Unknown),
                outcome => outcome?,
            };
            in_doubt |= answered.in_doubt;
            answered.in_doubt = in_doubt && !self.was_never_applied(&requester.nodes, &answered);
            if Answer::decode(&answered.reply.bytes) != Answer::TooFar {
                return answered.into_reply(self.session, self.sequence);
            }
            let node = &requester.nodes[requester.at()];
            node.pause(backoff.next_pause()).await;
            if self.deadline.left(&requester.nodes).is_zero() {
                let busy = SessionError::Refused(ProposeError::Busy);
                return Err(if in_doubt {
                    SessionError::Unknown
                } else {
                    busy
                });
            }
        }
    }

    /// Whether the answer proves that no attempt was applied. A node that has the tombstone of the
    /// session gives the first answer of an applied command instead of `Expired`, as long as the
    /// client has not finished the command's number.
    fn was_never_applied(&self, nodes: &[Node], answered: &Answered) -> bool {
        let has_tombstone = |node: &Node| {
            let key = (node.holders()).and_then(|it| it.tombstone(self.session, |it| Some(it.key)));
            key == Some(0)
        };
        Answer::decode(&answered.reply.bytes) == Answer::Expired && nodes.iter().all(has_tombstone)
    }
}
