//! Makes this node the only member of its group, after the majority was permanently lost
//! (`ringraft repair`).
//!
//! The danger: the other members return, form the old majority again, and elect a leader that
//! overwrites this log. So the group gets a new number, which they do not have, and its nodes
//! refuse each other (`src/flow/network/presence.rs`). The steps, each durable before the next:
//!
//! 1. Write the new number to the file `peers`, and forget the peers. From here on this node
//!    refuses the old members. If the power fails now, it can reach nobody until the reset is
//!    repeated.
//! 2. Append the new membership, in a new term. With it this node elects itself, and commits all
//!    that is in its log.
//!
//! `tests/reset_members.rs` cuts the power before every single operation of this.

use crate::backend::Dir;
use crate::error::StorageError;
use crate::files::meta::Vote;
use crate::identifiers::{HistoryId, Proposer};
use crate::log::Log;
use crate::membership::{Membership, MembershipError};
use crate::record::{self, Header, KIND_MEMBERSHIP};
use crate::recovery::recovered::Recovered;

impl<D: Dir> Log<D> {
    /// Makes this node the only member of its group. Durable when it returns. `recovered`: what the
    /// log reported when it was opened just now. The caller has checked that nothing durable is
    /// missing.
    ///
    /// # Errors
    /// This node is no member, or a write failed. In the second case the reset has to be repeated.
    pub fn reset_members(&mut self, recovered: &Recovered) -> Result<Membership, StorageError> {
        let (node, incarnation) = (self.identity.node_id, self.identity.incarnation);
        let (effective, index) = (recovered.memberships().last(), self.last + 1);
        let parent = effective.map_or(HistoryId::NONE, |members| members.history);
        let before = self.known_peers.history().or(parent);
        let history = before.after_reset(self.dir.random());
        let reduced = effective.and_then(|all| all.reduced_to(node, incarnation, history, index));
        let membership = reduced.ok_or_else(|| {
            let why = format!("node {node} is no member of the group");
            StorageError::membership(&self.dir.path("log"), MembershipError::Invalid(why))
        })?;
        self.known_peers.reset_from(parent, history)?;

        let term = self.last_term.max(recovered.vote.term) + 1;
        let header = Header {
            index,
            term,
            time_us: recovered.last_time_us,
            proposer: Proposer::NONE,
            token: 0,
            kind: KIND_MEMBERSHIP,
        };
        let mut batch = Vec::new();
        record::encode_into(&mut batch, &header, &membership.encode());
        self.append(&batch, index, index)?;
        self.save_vote(Vote {
            term,
            voted_for: Some(node),
        })?;
        self.start_flush()?;
        self.wait_flush()?;
        Ok(membership)
    }
}
