//! Membership changes in the consensus stage: the core decides which members are due, and the stage
//! writes them, with their addresses, into the log.

use std::sync::Arc;

use storage::record::{self, Header};
use storage::{Author, Membership};

use crate::entry::KIND_MEMBERSHIP;
use crate::error::ChangeError;
use crate::event::public_index;
use crate::flow::consensus::Engine;
use crate::flow::links::rings::{ApplyEvent, Proposal};
use crate::life_cycle::controller::Event;
use crate::life_cycle::members::{
    EffectiveMembers, ids_of, is_taken_back, open_voter_records, with_roles,
};
use crate::raft::{self, ChangeRefused};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::types::NodeId;

/// The memberships that the core knows by their ids.
pub(super) struct KnownMembers {
    /// In the order of their entries.
    list: Vec<Arc<Membership>>,
    /// Another membership may have taken effect since the last publication.
    has_changed: bool,
}

/// The request that waits for the end of the change of the voters that this leader has begun.
#[derive(Default)]
pub(super) struct ChangeRequest(Option<Token>);

impl KnownMembers {
    /// `known` has at least the effective membership.
    pub(super) fn new(known: &[Arc<Membership>]) -> Self {
        Self {
            list: known.to_vec(),
            has_changed: false,
        }
    }

    /// The memberships of the entries from `first` to `last`.
    pub(super) fn between(
        &self,
        first: u64,
        last: u64,
    ) -> impl DoubleEndedIterator<Item = &Arc<Membership>> {
        let end = self.count_upto(last);
        let begin = self.list[..end].partition_point(|known| known.index < first);
        self.list[begin..end].iter()
    }

    /// The number of memberships up to an entry.
    fn count_upto(&self, index: u64) -> usize {
        self.list.partition_point(|known| known.index <= index)
    }

    pub(super) fn learn(&mut self, membership: Arc<Membership>) {
        let index = membership.index;
        match self.list.binary_search_by_key(&index, |known| known.index) {
            Ok(at) => self.list[at] = membership,
            Err(at) => self.list.insert(at, membership),
        }
        self.has_changed = true;
    }

    /// Forgets the memberships before the last committed one, which can never be effective again.
    pub(super) fn commit(&mut self, index: u64) {
        let committed = self.count_upto(index);
        self.list.drain(..committed.saturating_sub(1));
    }

    /// `reported`: the entry of the last committed members that the events have told.
    pub(super) fn release_memory(&mut self, reported: u64) {
        self.commit(reported);
        self.list.shrink_to_fit();
    }

    /// The log was truncated after this entry.
    pub(super) fn truncate(&mut self, after: u64) {
        self.list.retain(|known| known.index <= after);
        self.has_changed = true;
    }

    /// A snapshot with the membership of this entry has replaced the log.
    pub(super) fn reset(&mut self, to: u64) {
        self.list.retain(|known| known.index == to);
        self.has_changed = true;
    }
}

impl Engine {
    pub(super) fn membership(&self) -> Arc<Membership> {
        let (index, _) = self.core.membership();
        let mut known = self.members.between(index, index);
        known
            .next()
            .expect("the current membership is in the list")
            .clone()
    }

    /// Publishes the effective membership, if it has changed.
    pub(super) fn publish_members(&mut self) {
        if !std::mem::take(&mut self.members.has_changed) {
            return;
        }
        let current = self.membership();
        if *current == *self.shared.report.members.get() {
            return;
        }
        let (node, group) = self.shared.ids();
        let Membership { index, joint, .. } = *current;
        tracing::info!(node, group, index, joint, "members: {current}");
        self.members.commit(self.core.commit());
        self.notify(Event::MembersChanged {
            members: &current,
            is_committed: index <= self.core.commit(),
        });
        self.overload.reset_credits();
        if joint {
            self.publisher.expedite_peers(); // The last copy may predate a new voter's first reply.
        }
        self.share_members();
        self.follow_versions();
        self.network.wake(); // The network stage tells the connections whom to dial.
    }

    /// Passes the effective members to the other stages.
    pub(super) fn share_members(&self) {
        let (members, moving) = (self.membership(), self.moving());
        let published = &self.shared.report.members;
        published.publish(&self.writer, EffectiveMembers { members, moving });
    }

    /// The members that have another address than in the last members that are known to be
    /// committed. A leader makes one change at a time, so a later entry proves that too, unless it
    /// takes the change back.
    pub(super) fn moving(&self) -> Box<[NodeId]> {
        let (current, commit) = (self.membership(), self.core.highest_commit_ever());
        let is_proven = |it: &Membership| it.index < current.index && !is_taken_back(it, &current);
        let is_committed = |it: &&Arc<Membership>| it.index <= commit || is_proven(it);
        let known = &self.members.list;
        let committed = known.iter().rfind(is_committed).unwrap_or(&known[0]);
        let moving = current.members().iter().filter(|member| {
            let before = committed.member(member.id);
            before.is_some_and(|it| it.address != member.address)
        });
        moving.map(|member| member.id).collect()
    }

    /// Lets the members count whose moves have been committed since the last publication.
    pub(super) fn share_committed_moves(&mut self) {
        if !self.shared.report.members.read().moving.is_empty() {
            self.publish_members();
            self.share_members();
            self.network.wake();
        }
    }

    /// Takes the request to change the members.
    pub(super) fn change(&mut self, now_us: u64, slot: &Proposal) {
        let token = Token(slot.token);
        let target = self.with_payload(slot, Membership::decode);
        let target = target.expect("this process has encoded it");
        if let Err(refused) = self.begin_change(now_us, token, &target, Author::Administrator) {
            let failure = Failure::NotChanged(refused);
            self.shared
                .requests
                .table
                .complete(token, Err(failure), &[]);
        }
    }

    /// `target` has the public index of the members that the caller has changed. `token`: 0 if
    /// nobody waits for the change.
    pub(super) fn begin_change(
        &mut self,
        now_us: u64,
        token: Token,
        target: &Membership,
        author: Author,
    ) -> Result<(), ChangeError> {
        let before = self.membership();
        let expected = if target.index == public_index(&before) {
            before.index
        } else {
            u64::MAX
        };
        let ids = ids_of(target);
        let planned = self.step(now_us, |core, _| core.plan_change(now_us, &ids, expected));
        let next = planned.map_err(|refused| self.refusal(refused))?;
        self.check_versions(target)?;
        // The log has to tell which directory votes.
        if let Some(&id) = next.voters.iter().find(|id| self.met.get(**id).is_none()) {
            let (_, current) = self.core.membership();
            if !current.is_voter(id) {
                return Err(ChangeError::NotCaughtUp { node: id });
            }
        }
        let index = self.core.last_index() + 1;
        let author = before.author().and(Some(author));
        let membership = with_roles(&next, index, (target, &before), &self.met, author)
            .map_err(|error| ChangeError::Invalid(error.to_string()))?;
        // If this leader failed in the joint step, such voters could elect no other leader, and so
        // never fill their open voter records.
        let open =
            Vec::from_iter(open_voter_records(&membership).filter(|id| next.voters.contains(id)));
        if next.is_joint() && 2 * open.len() >= next.voters.len() {
            let node = open[0];
            return Err(ChangeError::NotCaughtUp { node });
        }
        let term = self.core.term();
        if token != Token(0) {
            self.shared.requests.table.sent(token, term);
        }
        let is_joint = next.is_joint();
        let leader = self.leader.as_mut().expect("only a leader plans a change");
        leader.change.0 = is_joint.then_some(token);
        let answered = if is_joint { Token(0) } else { token };
        self.append_membership(now_us, membership, answered);
        Ok(())
    }

    fn refusal(&self, refused: ChangeRefused) -> ChangeError {
        match refused {
            ChangeRefused::NotLeader => ChangeError::NotLeader {
                leader: self.core.leader(),
            },
            ChangeRefused::InProgress => ChangeError::InProgress,
            ChangeRefused::Unexpected { .. } => ChangeError::Outdated {
                current: public_index(&self.membership()),
            },
            ChangeRefused::NoVoter => ChangeError::Invalid("no member would vote".into()),
            ChangeRefused::NotCaughtUp { id } => ChangeError::NotCaughtUp { node: id },
            ChangeRefused::NothingToTakeBack => ChangeError::NothingToTakeBack,
        }
    }

    /// Finishes or takes back a change of the voters, when either is due.
    pub(super) fn continue_change(&mut self, now_us: u64) -> usize {
        if !self.senders.has_bulk_capacity() {
            return 0;
        }
        let Some(next) = self.core.due_membership() else {
            return 0;
        };
        self.end_change(now_us, next);
        1
    }

    /// Takes the request to take back the change in progress. The request is answered when the
    /// entry is applied, which also answers the request that began the change.
    pub(super) fn take_back_change(&mut self, now_us: u64, token: Token) {
        match self.core.take_back_change() {
            Ok(next) => {
                self.shared.requests.table.sent(token, self.core.term());
                self.end_change(now_us, next);
                let (index, token) = (self.core.last_index(), token.0);
                self.send_to_apply(ApplyEvent::Applied { index, token }, token);
            }
            Err(refused) => {
                let failure = Failure::NotChanged(self.refusal(refused));
                self.shared
                    .requests
                    .table
                    .complete(token, Err(failure), &[]);
            }
        }
    }

    /// Appends the membership with which a change of the voters ends.
    fn end_change(&mut self, now_us: u64, next: raft::Membership) {
        let (before, index) = (self.membership(), self.core.last_index() + 1);
        let membership = with_roles(&next, index, (&before, &before), &self.met, before.author());
        let membership = membership.expect("it has no more members than the one before");
        let leader = self.leader.as_mut().expect("only a leader ends a change");
        let answered = leader.change.0.take().unwrap_or(Token(0));
        self.append_membership(now_us, membership, answered);
    }

    /// Appends a membership. The request `answered`, unless 0, is answered when the entry is
    /// applied.
    pub(super) fn append_membership(
        &mut self,
        now_us: u64,
        mut membership: Membership,
        answered: Token,
    ) {
        self.with_facts(|it, facts| it.confirm_addresses(facts, &mut membership));
        let (index, ids) = (membership.index, ids_of(&membership));
        let bytes = self.encode_membership(membership, answered);
        self.append_batch(now_us, index, |core, sizes| {
            core.append_membership(now_us, ids, bytes, sizes)
        });
    }

    /// Encodes the entry with a membership as the next batch, and returns its length.
    pub(super) fn encode_membership(&mut self, membership: Membership, answered: Token) -> u64 {
        let index = membership.index;
        let header = Header {
            index,
            term: self.core.term(),
            time_us: self.stamp(),
            proposer: self.shared.identity.proposer,
            token: answered.0,
            kind: KIND_MEMBERSHIP,
        };
        let bytes =
            self.encode_batch(|out| record::encode_into(out, &header, &membership.encode()));
        self.members.learn(Arc::new(membership));
        bytes
    }
}
