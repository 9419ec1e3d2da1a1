//! Moves a group's subscriber between the nodes, and checks that each node serves its stored
//! position or has a reason not to.

use ringraft_session::Position;

use crate::feed::subscription::batch::{AppliedBatch, FeedEvent};
use crate::feed::subscription::error::SubscribeError;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::nodes::Replica;
use crate::sim::subscriber::MovingSubscriber;
use crate::sim::world::World;

const HELD_BYTES: u64 = 20_000;

impl World<'_> {
    /// The subscriber reads from this node, moves to it, or falls further behind.
    pub(super) fn follow_feed(&mut self, at: Replica) -> CheckResult {
        let (node, group) = (&self.nodes[at], &mut self.groups[at.group]);
        if !group.workload.has_subscribers || self.rng.chance(700_000) {
            return Ok(());
        }
        let (process, subscriber) = (node.running(), &mut group.subscriber);
        // A new node learns of a reset from its log.
        if subscriber.outdated_by > Some(process.shared.report.members.get().index) {
            return Ok(());
        }
        let here = process.shared.identity.proposer;
        let outcome = match &mut subscriber.subscription {
            Some((replica, subscription)) if *replica == here => subscription.try_next(),
            Some(_) if self.rng.chance(800_000) => return Ok(()),
            _ => {
                if subscriber.outdated_by.is_none() && self.rng.chance(50_000) {
                    // A new subscriber reads what earlier processes have left.
                    *subscriber = MovingSubscriber::at(process.shared.watermarks.first.get());
                }
                let position = Position::from_bytes(&subscriber.stored).expect("it is intact");
                // The disk may refuse it.
                let _ = process.node.hold_log("subscriber", position, HELD_BYTES);
                process
                    .node
                    .subscribe_at(position)
                    .and_then(|subscription| {
                        self.counts.add("feed: resumed from a stored position");
                        subscriber
                            .subscription
                            .insert((here, subscription))
                            .1
                            .try_next()
                    })
            }
        };
        match outcome {
            Ok(batch) => batch.map_or(Ok(()), |batch| self.take_batch(at, &batch)),
            Err(error) => self.check_refusal(at, &error),
        }
    }

    fn take_batch(&mut self, at: Replica, batch: &AppliedBatch) -> CheckResult {
        let group = &mut self.groups[at.group];
        let (subscriber, reference) = (&mut group.subscriber, group.reference.lock());
        if subscriber.outdated_by.is_some() {
            let facts = format!("node {} continues with {batch:?}", at.id());
            return violation("a position of another history is refused", facts);
        }
        let crashes_after = self.rng.below(4 * batch.items().count() as u64);
        for (item, number) in batch.items().zip(0..) {
            subscriber.take(&reference, &item)?;
            match item.event {
                FeedEvent::Output(_) => self.counts.add("feed: output"),
                FeedEvent::SessionEnded { .. } => self.counts.add("feed: end of a session"),
                _ => {}
            }
            if number == crashes_after {
                subscriber.subscription = None;
                return Ok(());
            }
        }
        subscriber.stored = batch.position().to_bytes();
        subscriber.pass_to(&reference, batch.position().index())
    }

    /// Whether the run has done anything for which a node may be removed or excluded: changed the
    /// members, deleted the group, or damaged or replaced the node's directory.
    pub(super) fn may_be_out(&self, at: Replica) -> bool {
        let node = &self.nodes[at];
        self.groups[at.group].operator.is_some()
            || node.is_left_behind
            || node.damaged.is_some()
            || node.was_damaged
            || node.config.group.rejoin_with_empty_dir
    }

    fn check_refusal(&mut self, at: Replica, error: &SubscribeError) -> CheckResult {
        let may_be_out = self.may_be_out(at);
        let (node, group) = (&self.nodes[at], &mut self.groups[at.group]);
        let (process, subscriber) = (node.running(), &mut group.subscriber);
        let (status, next) = (process.node.status(), subscriber.next.0);
        let is_damaged = node.was_damaged || node.damaged.is_some();
        let has_no_power = node.armed.power || self.hosts[at.host].disk.armed.power;
        subscriber.subscription = None;
        let is_justified = match *error {
            SubscribeError::OtherHistory => {
                self.counts.add("feed: position of another history refused");
                let is_resetting = group
                    .operator
                    .as_ref()
                    .is_some_and(|it| it.survivor.is_some());
                let old = std::mem::replace(subscriber, MovingSubscriber::at(1));
                old.outdated_by.is_some() || is_resetting
            }
            SubscribeError::Compacted { first } => {
                let in_log = status
                    .first
                    .max(process.shared.watermarks.restore.get() + 1);
                let lacks_log = next < in_log + u64::from(subscriber.has_items);
                *subscriber = MovingSubscriber::at(first);
                // No fault costs a process the feed records of the entries that it has applied
                // itself.
                let lacks_feed_records =
                    node.may_lack_feed_records && next <= process.shared.subscribers.first_applied;
                // A state without checkpoints does not apply the entries again whose feed records a
                // crash has lost.
                lacks_log || lacks_feed_records || has_no_power || group.workload.own_disk
            }
            SubscribeError::Future { .. } => next > process.reader.written(),
            SubscribeError::Damaged { .. } => is_damaged || node.reads_fail || has_no_power,
            SubscribeError::Removed => status.removed && may_be_out,
            SubscribeError::Excluded => status.excluded.is_some() && may_be_out,
            SubscribeError::Stopped => process.shared.is_stopping(),
            SubscribeError::WouldDeadlock => false,
        };
        if is_justified {
            Ok(())
        } else {
            violation(
                "a node that has the log serves the feed",
                format!(
                    "node {}, whose log begins with {}, refuses entry {next}: {error}",
                    at.id(),
                    status.first
                ),
            )
        }
    }

    /// Records the faults after which a node may have a gap in its feed.
    pub(super) fn note_faults_of_feed(&mut self, at: Replica) {
        let node = &mut self.nodes[at];
        // The disk of the checkpoints outlives that of the log.
        let has_checkpoints = self.groups[at.group].workload.has_checkpoints;
        let loses_log = node.armed.power || node.config.group.rejoin_with_empty_dir;
        node.may_lack_feed_records |=
            node.armed.error || node.armed.full || has_checkpoints && loses_log;
    }
}
