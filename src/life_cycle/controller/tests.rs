//! Tests of the controller alone. Each test sets the facts, and plays the consensus stage.

use std::assert_matches;

use ringbuf::Waker;
use storage::{HistoryId, Incarnation};

use super::*;
use crate::flow::links::writers::NetworkWriter;
use crate::life_cycle::desired::tests::members;
use crate::life_cycle::members::open_voter_records;
use crate::wire::level::Level;
use crate::wire::member_status::address_number;

/// Node 1 of the initial members 1, 2 and 3, which run with `follow_list`.
struct Node {
    life_cycle: LifeCycle,
    members: Arc<Membership>,
    commit: u64,
    leads: bool,
    met: MetNodes,
    levels: PeerLevels,
    published: PublishedLifeCycle,
}

impl Node {
    /// Node 2 has just elected node 1.
    fn elected() -> Self {
        Self::elected_among("1 2 3")
    }

    fn elected_among(initial_members: &str) -> Self {
        let members = members(0, initial_members);
        let start = Start {
            own: Own {
                id: NodeId(1),
                incarnation: Incarnation(1),
                has_joined: false,
            },
            flags: MemberFlags {
                is_tentative: true,
                ..MemberFlags::default()
            },
            address: address_number("n1"),
            has_met_earlier_release: false,
            housekeeping: Vec::new(),
            requester: Some(Requester {
                desired: Some(DesiredMembers::at_start(
                    members.clone(),
                    None,
                    members.clone(),
                )),
                member_status: MemberStatus::default(),
                dir: String::new(),
                deployment: Deployment::default(),
                files: Arc::new(UpdateRequest::new(Waker::none(), Waker::none())),
            }),
        };
        let mut node = Self {
            life_cycle: LifeCycle::new(start),
            members,
            commit: 1,
            leads: true,
            met: MetNodes::new(vec![(NodeId(1), Incarnation(1))]),
            levels: PeerLevels::default(),
            published: PublishedLifeCycle::default(),
        };
        node.admit(NodeId(2));
        node
    }

    /// The bootstrap is committed, and the record of node 3 is open.
    fn bootstrapped() -> Self {
        let mut node = Self::elected();
        node.write_voter_records();
        node.commit();
        assert_eq!(node.review(), None);
        node
    }

    fn announce(&mut self, id: NodeId) {
        self.levels.set(
            &NetworkWriter::default(),
            id,
            Level::OWN,
            address_number(&format!("n{id}")),
            0,
        );
        self.life_cycle.on(Event::PeerChanged);
    }

    fn admit(&mut self, id: NodeId) {
        self.announce(id);
        self.met.insert(id, Incarnation(id.to_u64()));
        self.met.set_up(id, true);
    }

    /// Nodes 1 and 2 get this list.
    fn set_lists(&mut self, list: &str) {
        let list = members(0, list);
        assert!(self.life_cycle.replace_list(&list));
        let status = MemberStatus {
            incarnation: Incarnation(2),
            is_pending: true,
            list: Some(list),
            ..MemberStatus::default()
        };
        self.published.set_member_status(
            &NetworkWriter::default(),
            NodeId(2),
            Some(Arc::new(status)),
        );
    }

    fn with_facts<T>(&mut self, call: impl FnOnce(&mut LifeCycle, &Facts<'_>) -> T) -> T {
        let facts = Facts {
            ids: (1, 0),
            writer: &ConsensusWriter::default(),
            timeouts: Timeouts {
                heartbeat_us: 1,
                election_us: 10,
                succession_us: 20,
            },
            members: self.members.clone(),
            last_index: self.members.index.max(1),
            commit: self.commit,
            leader: self.leads.then_some(NodeId(1)),
            leads: self.leads,
            votes: true,
            is_member: true,
            is_excluded: false,
            is_stopping: false,
            random: 7,
            met: &self.met,
            levels: &self.levels,
            published: &self.published,
            has_caught_up: &|_| true,
            is_empty_voter: &|_| false,
            awaits_initial_member: &|_| false,
            is_refused: &|_| false,
        };
        call(&mut self.life_cycle, &facts)
    }

    fn review(&mut self) -> Option<Action> {
        assert!(self.life_cycle.is_review_due() || self.life_cycle.can_leave());
        self.with_facts(|it, facts| it.next_action(0, facts))
    }

    /// Appends the voter records, which have to be the next action. Returns the ids of the open
    /// records.
    fn write_voter_records(&mut self) -> Vec<u32> {
        let mut voter_records = match self.review() {
            Some(Action::WriteVoterRecords(voter_records)) => voter_records,
            other => panic!("{other:?}"),
        };
        self.with_facts(|it, facts| it.confirm_addresses(facts, &mut voter_records));
        self.members = Arc::new(voter_records);
        self.life_cycle.on(Event::MembersChanged {
            members: &self.members,
            is_committed: false,
        });
        self.with_facts(LifeCycle::update_deferrals);
        self.with_facts(|it, facts| it.on_outcome(0, facts, Outcome::VoterRecordsPending));
        open_voter_records(&self.members).map(|id| id.0).collect()
    }

    fn commit(&mut self) {
        self.commit = self.members.index;
        self.life_cycle.on(Event::CommitAdvanced);
    }
}

#[test]
fn proposals_and_commits_wait_for_the_first_voter_records() {
    let deferrals = |it: &LifeCycle| {
        [
            it.defers_proposals(),
            it.defers_commit(),
            it.flags().is_tentative,
        ]
    };
    let mut node = Node::elected();
    assert_eq!(node.write_voter_records(), [3]);
    assert_ne!(node.members.history, HistoryId::NONE, "an id was drawn");
    assert_eq!(deferrals(&node.life_cycle), [true; 3]);
    node.commit();
    assert_eq!(node.review(), None);
    assert_eq!(deferrals(&node.life_cycle), [false; 3]);
}

#[test]
fn a_bootstrapped_group_has_no_timer_and_ignores_commits() {
    let mut node = Node::bootstrapped();
    node.commit();
    assert!(!node.life_cycle.is_review_due());
    assert_eq!(node.life_cycle.deadline_us(), u64::MAX);
}

#[test]
fn only_a_leader_acts_and_a_voter_record_goes_before_the_list() {
    let mut node = Node::bootstrapped();
    node.set_lists("1 2");
    node.admit(NodeId(3));
    node.leads = false;
    assert_eq!(node.review(), None);
    node.leads = true;
    node.life_cycle.on(Event::RoleChanged);
    assert!(node.write_voter_records().is_empty());
    node.commit();
    assert_matches!(node.review(), Some(Action::ChangeMembers { .. }));
}

#[test]
fn a_refused_change_is_repeated_unless_it_is_impossible() {
    let mut node = Node::bootstrapped();
    node.set_lists("1 2");
    let refused = node.review().expect("a majority has the list");
    assert_eq!(node.life_cycle.deadline_us(), 1);
    node.life_cycle.on(Event::Timer);
    assert_eq!(node.review(), Some(refused));
    let outcome = Outcome::ChangeImpossible("too old".into());
    node.with_facts(|it, facts| it.on_outcome(0, facts, outcome));
    assert_eq!(node.life_cycle.deadline_us(), u64::MAX);
    assert_eq!(node.published.list_problem().as_deref(), Some("too old"));
}

#[test]
fn a_node_leaves_only_when_both_rings_are_drained() {
    let mut node = Node::elected();
    node.leads = false;
    node.life_cycle
        .on(Event::Leaving(Departure::GivesUpBootstrapping));
    node.life_cycle.on(Event::SmallRingDrained);
    assert_eq!(node.review(), None);
    node.life_cycle.on(Event::BulkRingDrained);
    assert_eq!(node.review(), Some(Action::WaitToJoin));
    assert!(node.life_cycle.own().has_joined && node.life_cycle.departure().is_none());
}

#[test]
fn no_address_is_confirmed_before_a_late_initial_member_has_its_voter_record() {
    let mut node = Node::bootstrapped();
    node.announce(NodeId(3));
    assert_eq!(node.review(), None);
    node.admit(NodeId(3));
    assert!(node.write_voter_records().is_empty());
    let mut members = node.members.members().iter();
    assert!(members.all(Member::has_confirmed_address));
}

#[test]
fn late_initial_members_get_their_voter_records_together_if_the_quorum_needs_both() {
    let mut node = Node::elected_among("1 2 3 4 5");
    node.admit(NodeId(3));
    assert_eq!(node.write_voter_records(), [4, 5]);
    node.commit();
    (2..=3).for_each(|id| node.met.set_up(NodeId(id), false));
    node.admit(NodeId(4));
    assert_eq!(node.review(), None);
    node.admit(NodeId(5));
    assert!(node.write_voter_records().is_empty());
}
