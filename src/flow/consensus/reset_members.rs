//! The reset of the members, by which this node leaves its group. Either the node continues alone,
//! by order of its operator, because most members are permanently lost (`raft/lost_majority.rs`);
//! or the node gives up bootstrapping, and waits to join (`life_cycle/admission/decisions.rs` has
//! these steps).
//!
//! The danger: a message of a former member, received before, reaches the core after the reset, and
//! the node follows the old group again. So the network stage goes first:
//!
//! ```text
//!  consensus                               network                            transfer
//!    │  takes nothing from peers any more    │                                    │
//!    │  Reset {history}                      │                                    │
//!    ├──────────────────────────────────────▶│  refuses the old group             │
//!    │                                       ├───────────────────────────────────▶│ writes the file `peers`,
//!    │  Reset, on both rings                 │◀───────────────────────────────────┤ drops a snapshot in transfer
//!    │◀──────────────────────────────────────┤                                    │
//!    │  appends the membership, campaigns    │                                    │
//! ```
//!
//! A node that stops in between belongs to the new group, but has no entry that says so. The node
//! can then reach no peer, and the reset has to be repeated.

use std::sync::Arc;

use storage::HistoryId;

use crate::error::ResetError;
use crate::flow::consensus::Engine;
use crate::flow::links::rings::Order;
use crate::life_cycle::controller::{Departure, Event};
use crate::raft::ResetRefused;
use crate::request::failure::Failure;
use crate::request::token::Token;

impl Engine {
    /// Takes the request to go on alone.
    pub(super) fn begin_reset(&mut self, now_us: u64, token: Token) {
        let checked = match self.life_cycle.departure() {
            Some(_) => Err(ResetError::InProgress),
            None => self.check_reset(now_us),
        };
        if let Err(refused) = checked {
            let failure = Failure::NotReset(refused);
            self.shared
                .requests
                .table
                .complete(token, Err(failure), &[]);
            return;
        }
        let (node, group) = self.shared.ids();
        let members = self.membership();
        tracing::warn!(
            node,
            group,
            last = self.core.last_index(),
            "members are being reset: this node goes on alone, and refuses the others from now on; before: {members}"
        );
        self.shared.requests.table.sent(token, self.core.term());
        let before = self.shared.life_cycle.history();
        let history = before.after_reset_by(self.shared.identity.proposer, now_us);
        self.notify(Event::Leaving(Departure::Reset { history, token }));
        self.order(Order::Reset { history });
    }

    /// A peer with history outranks this node.
    pub(super) fn yield_to_history(&mut self, now_us: u64) {
        let is_empty = self.core.last_index() == 0 && self.life_cycle.departure().is_none();
        self.step_then(
            now_us,
            |core, _| core.exclude(now_us),
            |engine, ()| {
                if is_empty {
                    engine.notify(Event::Leaving(Departure::GivesUpBootstrapping));
                }
                engine.order(Order::Yield { is_empty });
            },
        );
    }

    /// Forgets the members, once no message of a member is left.
    pub(super) fn wait_to_join(&mut self, now_us: u64) {
        self.events.forget_membership();
        self.end_loss_recovery();
        self.members.learn(Arc::default());
        self.step(now_us, |core, _| core.wait_to_join(now_us));
    }

    fn check_reset(&mut self, now_us: u64) -> Result<(), ResetError> {
        let checked = self.core.update(|core| core.check_reset(now_us));
        checked.map_err(|refused| match refused {
            ResetRefused::HasLeader { leader } => ResetError::HasLeader { leader },
            ResetRefused::NotMember => ResetError::NotMember,
            ResetRefused::DataLoss => ResetError::DataLoss,
        })
    }

    /// Makes this node the only member, once no message of a former peer is left.
    pub(super) fn reset_members(&mut self, now_us: u64, history: HistoryId, token: Token) {
        // A snapshot of the former leader may have been installed meanwhile.
        if let Err(refused) = self.check_reset(now_us) {
            let failure = Failure::NotReset(refused);
            self.shared
                .requests
                .table
                .complete(token, Err(failure), &[]);
            return;
        }
        self.step(now_us, |core, _| core.begin_reset(now_us));
        self.shared.requests.table.sent(token, self.core.term());
        let (own, index) = (self.life_cycle.own(), self.core.last_index() + 1);
        let members = self.membership();
        let alone = members.reduced_to(own.id, own.incarnation, history, index);
        let alone = alone.expect("it is a member, as checked above");
        self.encode_membership(alone, token);
        self.append_batch(now_us, index, |core, _| core.reset_members(now_us));
    }
}
