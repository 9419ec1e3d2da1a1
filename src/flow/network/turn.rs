//! A turn of the network stage for one group. The host's connections call [`Network::send`] for its
//! outgoing messages, [`Network::on`] (`dispatch.rs`) for each event that has arrived, and
//! [`Network::finish`] at the end.
//!
//! | step of a command | here | then |
//! |---|---|---|
//! | a leader sends its entries, or a follower its proposals | `outbound.bulk` | the peer's `dispatch.rs` passes them to its consensus stage |
//! | a follower acknowledges the entries | `outbound.small` | the leader's core counts the acknowledgement |
//!
//! Every other step is rare, and costs a turn only the test of its condition.

use storage::RandomHalf;

use crate::error::Fault;
use crate::flow::network::Network;
use crate::flow::network::link::Link;

impl Network {
    /// Queues the messages that wait. Returns how many.
    pub(crate) fn send(&mut self, link: &mut impl Link) -> usize {
        // The link learns of new members first, because some messages may be for them.
        if self.admission.is_history_newly_committed() || self.has_new_members() {
            self.follow_members(link);
        }
        let mut sent = self.return_refused_forwards(link);
        // Replicate: acknowledgements and heartbeats, then entries, then snapshots.
        sent += self.outbound.small(link);
        sent += self.outbound.bulk(link);
        sent += self.outbound.transfer(link);
        // Rare messages.
        sent += self.comparisons.send(&self.shared, &self.writer, link);
        if self.shared.readiness.has_outgoing() {
            sent += self.outbound.readiness(link);
        }
        if self.shared.messages.has_outgoing() {
            sent += self.outbound.member_messages(link);
        }
        // This node's place in the group. The member status precedes the announcement, so that a
        // node that has changed its cluster announces nothing to its former cluster.
        if self.outbound.has_orders() {
            self.obey_orders();
        }
        self.tell_member_status(link);
        if self.is_announcement_outdated() {
            self.reannounce(link);
        }
        sent
    }

    /// Ends a turn: passes on the messages that have found no free capacity so far, reports peers
    /// whose incarnation is on disk now, and shrinks buffers. Returns how much was done.
    pub(crate) fn finish(&mut self) -> Result<usize, Fault> {
        self.comparisons.check()?;
        let mut work = self.inbound.advance();
        if self.admission.has_recorded() {
            work += self.with_admission(|it, tools| it.take_recorded(tools))?;
        }
        if self.inbound.trim() {
            self.outbound.trim();
        }
        Ok(work)
    }

    /// Whether a turn would do something now. The simulator's check "stages say when they have
    /// work" finds a step that is missing here.
    pub(crate) fn has_work(&mut self) -> bool {
        self.has_new_members()
            || self.is_announcement_outdated()
            || self.outbound.has_work()
            || self.admission.has_work()
            || self.inbound.has_work()
            || self.shared.readiness.has_outgoing()
            || self.shared.messages.has_outgoing()
            || self.comparisons.has_work(&self.shared)
    }

    /// Whether the members have changed since the link was told.
    fn has_new_members(&self) -> bool {
        self.shared.report.members.version() != self.members_version
    }

    /// Tells admission and the link about the effective members, and about the history that they
    /// give a tentative node.
    #[cold]
    fn follow_members(&mut self, link: &mut impl Link) {
        let was_current = !self.is_announcement_outdated();
        if self.with_admission(|it, tools| it.follow_history(tools)) && was_current {
            self.announced = self.admission.identity();
            link.amend(self.announcement());
        }
        if self.has_new_members() {
            self.members_version = self.shared.report.members.version();
            self.with_admission(|it, tools| it.follow_members(tools));
            link.set_members(self.announcement.group, self.members());
            if self.admission.is_contradicted() {
                self.reannounce(link);
            }
        }
        self.publish_random_half(link);
    }

    /// Tells the ports and the link the random half of the history id, once that id is final.
    pub(crate) fn publish_random_half(&self, link: &mut impl Link) {
        let identity = self.admission.identity();
        let is_committed = identity.history.id.is_some() && !identity.history.is_tentative;
        let logged = self.shared.report.members.get().history;
        let random_half = if is_committed {
            logged.random_half()
        } else {
            RandomHalf::NONE
        };
        self.shared
            .network
            .set_random_half(&self.writer, random_half);
        // A recreated group has a new random half, so it must not define the cluster's uid: other
        // hosts may have derived their uid from the group's first generation.
        if random_half.is_some() && identity.generation == 0 {
            link.set_random_half(self.announcement.group, random_half);
        }
    }

    /// Answers the followers whose forwarded proposals were refused on arrival.
    fn return_refused_forwards(&mut self, link: &mut impl Link) -> usize {
        if !self.inbound.has_refused_forwards() {
            return 0;
        }
        let refused = self.inbound.take_refused_forwards();
        self.outbound.refuse(link, &refused)
    }

    /// Carries out the consensus stage's decisions about this node's place in the group.
    #[cold]
    fn obey_orders(&mut self) {
        for order in self.outbound.take_orders() {
            self.with_admission(|it, tools| it.obey(tools, order));
        }
    }

    /// Tells the peers, and nodes of other clusters, what has changed in this node's member status.
    #[inline]
    pub(crate) fn tell_member_status(&mut self, link: &mut impl Link) {
        if self.admission.has_status_to_tell() {
            self.with_admission(|it, tools| it.tell_member_status(tools, link));
        }
    }

    /// Whether the directory has joined a group, belongs to a new group, or has been moved, since
    /// the peers were told.
    fn is_announcement_outdated(&self) -> bool {
        self.admission.identity() != self.announced
    }

    /// Disconnects the group from all peers, and announces the group again.
    #[cold]
    fn reannounce(&mut self, link: &mut impl Link) {
        self.announced = self.admission.identity();
        self.with_admission(|it, tools| it.disconnect_all(tools));
        link.reannounce(self.announcement());
    }
}
