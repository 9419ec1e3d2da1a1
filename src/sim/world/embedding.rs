//! The actions of simulated embedders besides commands and reads: they subscribe to the log, and
//! use a deleted group's number again.

use ringraft_session::Position;

use crate::feed::subscription::Subscription;
use crate::feed::subscription::batch::{AppliedBatch, FeedEvent};
use crate::feed::subscription::error::SubscribeError;
use crate::sim::group::SimGroup;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::machine::model::op_of;
use crate::sim::machine::reference::{ReferenceHistory, TIMER};
use crate::sim::node::SimNode;
use crate::sim::nodes::Replica;
use crate::sim::world::{World, trace};
use crate::types::Index;

impl World<'_> {
    /// The subscriber of a node reads on, or falls further behind.
    pub(super) fn follow_subscription(&mut self, at: Replica) -> CheckResult {
        let may_be_out = self.may_be_out(at);
        let (node, group) = (&mut self.nodes[at], &self.groups[at.group]);
        if !group.workload.has_subscribers || self.rng.chance(700_000) {
            return Ok(());
        }
        let process = node.process.as_mut().expect("it runs");
        let subscribe = |from| process.node.subscribe_at(Position::at(from));
        let Some(subscription) = &mut process.subscription else {
            let subscribed = subscribe(1).or_else(|error| match error {
                SubscribeError::Compacted { first } => subscribe(first),
                error => Err(error),
            });
            let held_bytes = self.rng.pick(&[0, 20_000]);
            process.subscription = subscribed.ok().map(|it| it.hold_log(held_bytes));
            return Ok(());
        };
        let from = subscription.next_index();
        match next_inputs(subscription) {
            Ok(batch) => {
                self.counts
                    .add_many("path: subscriber read a batch", u64::from(batch.is_some()));
                let reference = group.reference.lock();
                check_delivery(&reference, batch.as_ref(), from..subscription.next_index())
            }
            Err(SubscribeError::Compacted { first }) => {
                self.counts.add("path: subscriber fell behind");
                process.subscription = subscribe(first).ok();
                Ok(())
            }
            Err(SubscribeError::Stopped) => Ok(()),
            Err(SubscribeError::Removed) if may_be_out && process.node.status().removed => Ok(()),
            Err(SubscribeError::Excluded)
                if may_be_out && process.node.status().excluded.is_some() =>
            {
                Ok(())
            }
            Err(SubscribeError::Damaged { .. }) if node.reads_fail => Ok(()),
            Err(SubscribeError::Damaged { .. }) if node.was_damaged || node.damaged.is_some() => {
                Ok(())
            }
            Err(error) => violation(
                "a subscription goes on",
                format!("node {}: {error}", at.id()),
            ),
        }
    }

    /// Deletes the first group and bootstraps it again with the same members, as the next
    /// generation. One host misses that at first, and runs its old replica, whose term and log are
    /// ahead of the new group's.
    pub(crate) fn delete_and_found_again(&mut self, until_us: u64) -> CheckResult {
        let replicas: Vec<Replica> = (0..self.hosts.len())
            .map(|host| Replica { group: 0, host })
            .collect();
        replicas.iter().try_for_each(|at| self.end_node(*at))?;
        let id = self.nodes[replicas[0]].config.group.id;
        self.network.state().drop_small_frames(id);
        self.check_reference(0)?;
        self.groups[0].clients.check_history(&mut self.counts)?;
        let new = SimGroup::new(self.rng.fork(), &self.plan, 0);
        self.groups[0].subscriber = std::mem::replace(&mut self.groups[0], new).subscriber;
        self.groups[0].subscriber.begin_history(0);
        let missed = self.rng.pick(&replicas);
        for at in replicas.into_iter().filter(|at| *at != missed) {
            self.replace_replica(at);
        }
        self.nodes[missed].is_left_behind = true;
        trace!(self, missed => "keeps its replica of the deleted group");
        self.counts.add("path: deleted group founded again");
        self.run(until_us, u64::MAX)?;
        self.end_node(missed)?;
        self.replace_replica(missed);
        Ok(())
    }

    /// No member hears a replica of an earlier generation.
    pub(super) fn check_generations(&self, at: Replica) -> CheckResult {
        let node = &self.nodes[at];
        let mut heard = node.running().core().connected();
        match heard.find(|id| self.nodes[Replica::of(at.group, *id)].generation < node.generation) {
            None => Ok(()),
            Some(old) => violation(
                "old replicas are refused",
                format!("node {} hears node {old}", at.id()),
            ),
        }
    }

    fn replace_replica(&mut self, at: Replica) {
        let mut node = SimNode::new(at, &self.plan, &mut self.rng);
        (node.generation, node.start_us) = (1, self.now_us + 1);
        self.nodes[at] = node;
    }
}

/// The next batch that has a command or a timer. `feed.rs` checks the other items.
fn next_inputs(subscription: &mut Subscription) -> Result<Option<AppliedBatch>, SubscribeError> {
    loop {
        match subscription.try_next()? {
            Some(batch) if inputs(&batch).next().is_none() => {}
            next => return Ok(next),
        }
    }
}

/// The index of each command with its operation, and that of each timer with its key.
fn inputs(batch: &AppliedBatch) -> impl Iterator<Item = (Index, u64)> {
    batch.items().filter_map(|item| match item.event {
        FeedEvent::Command { command, .. } => Some((item.index, op_of(command).unwrap_or(0))),
        FeedEvent::Timer { key, .. } => Some((item.index, key)),
        FeedEvent::SessionEnded { .. } | FeedEvent::Output(_) => None,
    })
}

/// A subscriber gets exactly those of the `entries` that took effect.
fn check_delivery(
    reference: &ReferenceHistory,
    batch: Option<&AppliedBatch>,
    entries: std::ops::Range<Index>,
) -> CheckResult {
    let expected = entries.clone().filter_map(|index| {
        let entry = reference.entry(index)?;
        Some((
            index,
            entry
                .applied_op
                .or((entry.op == TIMER).then_some(entry.digest))?,
        ))
    });
    let got = batch.into_iter().flat_map(inputs);
    let (got, expected): (Vec<_>, Vec<_>) = (got.collect(), expected.collect());
    if got == expected {
        Ok(())
    } else {
        violation(
            "subscribers see each applied command once",
            format!("of {entries:?}: {got:?} in place of {expected:?}"),
        )
    }
}
