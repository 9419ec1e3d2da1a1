//! Drives the controller of the life cycle (`life_cycle/controller`): passes events and facts in,
//! publishes the flags, and carries out the actions.

use std::sync::Arc;

use storage::{Author, Dir, HistoryId, Member, Membership};

use crate::error::ChangeError;
use crate::event::public_index;
use crate::flow::consensus::Engine;
use crate::flow::links::context::Context;
use crate::flow::links::handoff::peer_files::UpdateRequest;
use crate::flow::links::rings::Proposal;
use crate::flow::links::shared::Stop;
use crate::life_cycle::advice;
use crate::life_cycle::controller::{
    Action, Event, Facts, LifeCycle, Outcome, Requester, Start, Timeouts,
};
use crate::life_cycle::members::{Own, ids_of, open_voter_records};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::wire::level::Level;

impl Engine {
    pub(super) fn start_life_cycle<D: Dir>(
        context: &Context<'_, D>,
        files: &Arc<UpdateRequest>,
    ) -> LifeCycle {
        let (config, member) = (context.config, &context.member);
        let level = Level::from_bits(context.log.known_peers().level().into());
        let dir = format!("group-{}", config.group.id);
        LifeCycle::new(Start {
            own: Own::of(context.recovered),
            flags: context.flags(),
            address: member.member_status.own_address,
            has_met_earlier_release: context.recovered.last_index > 0
                && level < Level::VOTER_RECORDS,
            housekeeping: member.housekeeping.clone(),
            requester: member.member_status.replaces.then(|| Requester {
                desired: member.desired.clone(),
                member_status: member.member_status.clone(),
                dir: config.host.data_dir.join(dir).display().to_string(),
                deployment: context.config.group.deployment,
                files: files.clone(),
            }),
        })
    }

    /// Passes an event to the controller.
    #[inline(always)]
    pub(super) fn notify(&mut self, event: Event<'_>) {
        let before = self.life_cycle.flags();
        if self.life_cycle.on(event) {
            self.agenda.flag();
        }
        if self.life_cycle.flags() != before {
            self.publish_flags();
        }
    }

    /// Calls the controller with the present facts, and publishes what the call has changed.
    pub(super) fn with_facts<T>(
        &mut self,
        call: impl FnOnce(&mut LifeCycle, &Facts<'_>) -> T,
    ) -> T {
        let (core, shared) = (&self.core, &self.shared);
        let is_in_members = core.membership().1.has(self.life_cycle.own().id);
        let facts = Facts {
            ids: shared.ids(),
            writer: &self.writer,
            timeouts: Timeouts {
                heartbeat_us: self.limits.heartbeat_us,
                election_us: self.limits.election_timeout_us,
                succession_us: self.limits.succession_us,
            },
            members: self.membership(),
            last_index: core.last_index(),
            commit: core.commit(),
            leader: core.leader(),
            leads: core.is_leader(),
            votes: core.votes(),
            is_member: is_in_members && !core.is_excluded() && !shared.consensus.is_removed(),
            is_excluded: core.is_excluded(),
            is_stopping: shared.stop() != Stop::No,
            random: shared.identity.proposer.0 ^ core.term(),
            met: &self.met,
            levels: &shared.network.levels,
            published: &shared.life_cycle,
            has_caught_up: &|id| core.has_caught_up(id),
            is_empty_voter: &|id| core.empty_voters().any(|empty| empty == id),
            awaits_initial_member: &|id| core.awaits_initial_member(id),
            is_refused: &|id| {
                let shown = shared.report.refusals.shown(shared.clock.now_us());
                shown.iter().any(|one| one.peer == id)
            },
        };
        let deferred_commit = self.life_cycle.defers_commit();
        let result = call(&mut self.life_cycle, &facts);
        // The flags come first, because the apply stage reads them with the entries.
        self.publish_flags();
        if deferred_commit && !self.life_cycle.defers_commit() {
            self.publish_commit();
        }
        result
    }

    /// Obeys a change of the role, the members or their connections at once, before its review.
    #[inline(always)]
    pub(super) fn follow_life_cycle(&mut self) {
        if self.life_cycle.is_review_due() {
            self.with_facts(LifeCycle::update_deferrals);
            self.follow_versions();
        }
    }

    fn publish_flags(&self) {
        let flags = self.life_cycle.flags();
        if self.shared.life_cycle.publish(&self.writer, flags) {
            self.network.wake();
        }
    }

    /// Nothing is in progress in a quiescent group, and whatever wakes the group leads to a review.
    pub(super) fn life_cycle_due_us(&self) -> u64 {
        if self.core.is_quiescent() {
            u64::MAX
        } else {
            self.life_cycle.deadline_us()
        }
    }

    pub(super) fn can_review_life_cycle(&mut self) -> bool {
        (self.life_cycle.is_review_due() || self.life_cycle.can_leave())
            && self.senders.has_bulk_capacity()
    }

    /// Carries out the controller's next action. A node that has left its group reviews its new
    /// state in the same turn.
    pub(super) fn run_life_cycle(&mut self, now_us: u64) -> usize {
        if self.life_cycle_due_us() <= now_us {
            self.notify(Event::Timer);
        }
        let max_reviews = 1 + usize::from(self.life_cycle.can_leave());
        let mut reviews = 0;
        while reviews < max_reviews && self.can_review_life_cycle() {
            self.review_life_cycle(now_us);
            reviews += 1;
        }
        reviews
    }

    fn review_life_cycle(&mut self, now_us: u64) {
        let action = self.with_facts(|it, facts| it.next_action(now_us, facts));
        if self.life_cycle.awaits_successor() && self.core.is_leader() {
            self.wake(now_us);
        }
        let outcome = match action {
            None => None,
            Some(Action::ResetMembers { history, token }) => {
                self.reset_members(now_us, history, token);
                None
            }
            Some(Action::WaitToJoin) => {
                self.wait_to_join(now_us);
                None
            }
            Some(Action::WriteVoterRecords(voter_records)) => {
                self.write_voter_records(now_us, voter_records);
                Some(Outcome::VoterRecordsPending)
            }
            Some(Action::ChangeMembers {
                members,
                author,
                reason,
            }) => {
                let changed = self.change_members(now_us, members, author, reason);
                changed.err().map(Outcome::ChangeImpossible)
            }
            Some(Action::TransferLeadership { to }) => {
                let begun = self.step(now_us, |core, _| core.transfer(now_us, Some(to)));
                begun.is_ok().then_some(Outcome::TransferBegun)
            }
        };
        if let Some(outcome) = outcome {
            self.with_facts(|it, facts| it.on_outcome(now_us, facts, outcome));
        }
    }

    /// Appends the voter records, if the core takes a change now.
    fn write_voter_records(&mut self, now_us: u64, voter_records: Membership) {
        let (index, _) = self.core.membership();
        let target = ids_of(&voter_records);
        let planned = self.step(now_us, |core, _| core.plan_change(now_us, &target, index));
        if planned.is_err() {
            return;
        }
        let open = Vec::from_iter(open_voter_records(&voter_records).map(|id| id.to_string()));
        if !open.is_empty() {
            let (node, group) = self.shared.ids();
            tracing::info!(
                node,
                group,
                "{}",
                advice::open_voter_records(&open.join(", "))
            );
        }
        self.append_membership(now_us, voter_records, Token(0));
    }

    /// Begins a change, if the core takes one now. An error says why no later attempt can succeed.
    fn change_members(
        &mut self,
        now_us: u64,
        members: Vec<Member>,
        author: Author,
        reason: &str,
    ) -> Result<(), String> {
        let (node, group) = self.shared.ids();
        let target = Membership::new(HistoryId::NONE, public_index(&self.membership()), members);
        let target = target.map_err(|error| error.to_string())?;
        match self.begin_change(now_us, Token(0), &target, author) {
            Ok(()) => tracing::info!(
                node,
                group,
                "changing the members, because {reason}: {target}"
            ),
            Err(refused @ ChangeError::TooOld { .. }) => return Err(refused.to_string()),
            // Most refusals pass: another change or a transfer is in progress.
            Err(refused) => tracing::debug!(node, group, "members not changed: {refused}"),
        }
        Ok(())
    }

    /// Takes the request to run with another list.
    pub(super) fn replace_list(&mut self, slot: &Proposal) {
        let list = self.with_payload(slot, Membership::decode);
        let list = Arc::new(list.expect("this process has encoded it"));
        let outcome = if self.life_cycle.replace_list(&list) {
            self.shared.life_cycle.set_new_list(&self.writer, list);
            // The network stage takes the list with the members.
            self.share_members();
            self.network.wake();
            Ok(0)
        } else {
            Err(Failure::NotChanged(ChangeError::Invalid(
                "this node was started without a list to follow (Builder::follow_list)".into(),
            )))
        };
        self.shared
            .requests
            .table
            .complete(Token(slot.token), outcome, &[]);
    }
}
