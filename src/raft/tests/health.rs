//! Health, in a group whose disks, links and state machines take time.

use std::assert_matches;
use std::collections::{BTreeMap, VecDeque};

use super::cluster::{Cluster, Envelope, config};
use crate::raft::tests::{ids, node_id};
use crate::raft::{ChangeRefused, CoreConfig, Membership, Sample};
use crate::types::NodeId;
use crate::unhealthy::Unfit;

/// The election timeout of [`config`].
const TIMEOUT_US: u64 = 100_000;
const STEP_US: u64 = 5_000;
const HUNG: u64 = u64::MAX / 2;

#[derive(Default)]
struct Machine {
    flush_us: u64,
    /// The flush consists of steps, as a wait for a segment does.
    has_steps: bool,
    apply_us: u64,
    /// The time of a message from or to this node.
    link_us: u64,
    /// The start of the flush in progress, and the number of its writes.
    flush: Option<(u64, usize)>,
    /// The commit index of each step that is not applied yet, after its time.
    commits: VecDeque<(u64, u64)>,
    applied: u64,
    diagnosis: Option<Unfit>,
    reports: u64,
    reads: u64,
}

struct Group {
    cluster: Cluster,
    machines: BTreeMap<u64, Machine>,
    in_flight: Vec<(u64, Envelope)>,
    has_load: bool,
}

impl Group {
    /// Three voters under load, of which the first leads.
    fn new(priorities: &[(u64, u16)]) -> Self {
        let members = Membership {
            priorities: priorities
                .iter()
                .map(|&(id, it)| (node_id(id), it))
                .collect(),
            ..Membership::of_voters(ids([1, 2, 3]))
        };
        let config = CoreConfig {
            quiesce_after_us: 2 * TIMEOUT_US,
            max_inflight_messages: 1000,
            ..config()
        };
        let mut cluster = Cluster::new(members, &[], config);
        cluster.is_traced = false;
        cluster.call(1, |core, _, _| core.become_candidate(None)); // Whatever its rank.
        let machines = (1..=3).map(|id| (id, Machine::default())).collect();
        let mut group = Self {
            cluster,
            machines,
            in_flight: Vec::new(),
            has_load: true,
        };
        group.run(2);
        assert_eq!(
            (group.leadership(), group.diagnoses()),
            (Some((1, 1)), [None; 3])
        );
        group
    }

    fn set(&mut self, ids: &[u64], change: impl Fn(&mut Machine)) {
        for id in ids {
            change(self.machines.get_mut(id).expect("a node"));
        }
    }

    /// The leader and its term.
    fn leadership(&self) -> Option<(u64, u64)> {
        let id = self.cluster.leader()?;
        Some((id, self.cluster.node(id).core().term()))
    }

    fn diagnoses(&self) -> [Option<Unfit>; 3] {
        [1, 2, 3].map(|id| self.machines[&id].diagnosis)
    }

    fn keep_voters(&mut self, ids: &[u64]) -> Result<(), ChangeRefused> {
        self.cluster.change(
            1,
            &Membership::of_voters(ids.iter().copied().map(node_id).collect()),
            None,
        )
    }

    /// Transfers the leadership of node 1 to any voter, and returns the next leader.
    fn successor(&mut self) -> u64 {
        self.cluster.transfer(1, None).expect("it leads");
        for _ in 0..1000 {
            self.step();
            match self.leadership() {
                Some((1, 1)) => assert!(self.cluster.node(1).core().is_transferring()),
                Some((id, _)) => return id,
                None => {}
            }
        }
        panic!("no node is elected");
    }

    fn install_snapshot(&mut self) {
        let (_, to, snapshot) = self.cluster.snapshots.pop().expect("a snapshot");
        self.cluster.deliver_snapshot(to, snapshot);
    }

    fn run(&mut self, timeouts: u64) {
        (0..timeouts * TIMEOUT_US / STEP_US).for_each(|_| self.step());
    }

    fn step(&mut self) {
        let cluster = &mut self.cluster;
        cluster.now_us += STEP_US;
        let now_us = cluster.now_us;
        for (&id, machine) in &mut self.machines {
            cluster.tick(id);
            cluster.append_due(id);
            let core = cluster.node(id).core();
            if self.has_load && core.is_leader() && !core.is_paused() {
                cluster.propose(id, &[1]);
            }
            machine.work(cluster, id);
        }
        let sent = cluster.net.drain(..).map(|it| {
            (
                now_us
                    + self.machines[&it.from]
                        .link_us
                        .max(self.machines[&it.to].link_us),
                it,
            )
        });
        self.in_flight.extend(sent);
        for (_, envelope) in self.in_flight.extract_if(.., |it| it.0 <= now_us) {
            cluster.deliver(&envelope);
        }
    }
}

impl Machine {
    /// Flushes, applies, takes a sample, and reports.
    fn work(&mut self, cluster: &mut Cluster, id: u64) {
        let (now_us, writes) = (cluster.now_us, cluster.pending_writes(id));
        self.flush = self.flush.or((writes > 0).then_some((now_us, writes)));
        if let Some((_, writes)) = self.flush.take_if(|it| it.0 + self.flush_us <= now_us) {
            cluster.persist(id, writes);
        }
        let committed = cluster.node(id).core().commit();
        self.commits.push_back((now_us, committed));
        while let Some(&(at_us, index)) = self.commits.front()
            && at_us + self.apply_us <= now_us
        {
            self.applied = index;
            self.commits.pop_front();
        }
        let sample = Sample {
            committed,
            applied: self.applied,
            has_disk_progress: self.has_steps,
            ..Sample::default()
        };
        cluster.call(id, |core, now_us, _| {
            self.diagnosis = core.check_health(now_us, sample)
        });
        if cluster.node(id).core().needs_read_index() {
            self.reads += 1;
            cluster.read(id, self.reads);
        }
        if let Some((leader, delays)) = cluster.input(id).0.due_report() {
            self.reports += 1;
            cluster.call(leader.to_u64(), |core, now_us, _| {
                core.peer_delays(now_us, node_id(id), delays)
            });
        }
    }
}

/// The parts that can be slow, each with the diagnosis when it hangs.
const PARTS: [(SetTime, Unfit); 2] = [
    (|machine, time_us| machine.flush_us = time_us, Unfit::Disk),
    (
        |machine, time_us| machine.apply_us = time_us,
        Unfit::StateMachine,
    ),
];
type SetTime = fn(&mut Machine, u64);

#[test]
fn a_working_group_reports_nothing_and_is_healthy_while_quiescent() {
    let mut group = Group::new(&[]);
    group.has_load = false;
    group.run(30);
    assert!((1..=3).all(|id| group.cluster.node(id).core().is_quiescent()));
    assert!(group.machines.values().all(|it| it.reports == 0));
    assert_eq!(group.diagnoses(), [None; 3]);
}

#[test]
fn a_hung_leader_transfers_leadership_and_leads_again_only_once_it_works() {
    for (set_time, diagnosis) in PARTS {
        let mut group = Group::new(&[(1, 9)]);
        group.run(8); // Its trial ends.
        group.set(&[3], |it| it.apply_us = HUNG);
        group.set(&[1], |it| set_time(it, HUNG));
        group.run(6);
        assert_eq!(group.leadership(), Some((2, 2)), "{diagnosis:?}");
        group.run(50);
        assert_eq!(group.leadership(), Some((2, 2)), "{diagnosis:?}");
        assert_eq!(
            group.diagnoses(),
            [Some(diagnosis), None, Some(Unfit::StateMachine)]
        );
        group.set(&[1], |it| set_time(it, 0));
        group.run(15);
        assert_eq!(group.leadership(), Some((1, 3)), "{diagnosis:?}");
    }
}

/// The state machine of each new leader stands still for so many election timeouts.
#[test]
fn a_slow_start_of_every_leader_moves_the_leadership_only_until_a_trial_is_long_enough() {
    for (timeouts, most_terms) in [(7, 1), (15, 4), (30, 7)] {
        let mut group = Group::new(&[]);
        let (mut led, mut ends) = (None, BTreeMap::new());
        for now in 0..400 {
            if let Some((id, _)) = group
                .leadership()
                .filter(|it| led.replace(*it) != Some(*it))
            {
                ends.insert(id, now + timeouts);
            }
            for (&id, &end) in &ends {
                group.set(&[id], |it| it.apply_us = HUNG * u64::from(now < end));
            }
            group.run(1);
        }
        let (_, term) = group.leadership().expect("a node leads");
        assert!(term <= most_terms, "{timeouts}: term {term}");
    }
}

#[test]
fn a_leader_stays_while_its_disk_finishes_the_steps_of_a_long_write() {
    let mut group = Group::new(&[]);
    group.set(&[1], |it| it.flush_us = HUNG);
    for (has_steps, term) in [(true, 1), (false, 2)] {
        group.set(&[1], |it| it.has_steps = has_steps);
        group.run(8);
        assert_eq!(group.leadership().map(|it| it.1), Some(term));
    }
}

#[test]
fn equally_slow_nodes_keep_their_leader() {
    for (set_time, _) in PARTS {
        for timeouts in [2, 6, 25, 1000] {
            let mut group = Group::new(&[]);
            group.set(&[1, 2, 3], |it| set_time(it, timeouts * TIMEOUT_US));
            for _ in 0..60 {
                group.run(1);
                assert_eq!(group.leadership(), Some((1, 1)), "{timeouts}");
                assert!(
                    timeouts > 10 || group.diagnoses() == [None; 3],
                    "{:?}",
                    group.diagnoses()
                );
            }
        }
    }
}

#[test]
fn slow_disks_and_far_links_hold_back_no_transfer_and_no_removal() {
    let conditions: [fn(&mut Machine); 3] = [
        |it| it.flush_us = 2 * TIMEOUT_US,
        |it| it.link_us = TIMEOUT_US * 3 / 20,
        |it| it.apply_us = 6 * TIMEOUT_US,
    ];
    for condition in conditions {
        let [mut first, mut second] = [(); 2].map(|()| {
            let mut group = Group::new(&[]);
            group.set(&[1, 2, 3], condition);
            group.run(15);
            group
        });
        assert_eq!(first.keep_voters(&[1, 3]), Ok(()));
        first.run(15);
        assert_eq!(
            first.cluster.membership_of(3).1,
            Membership::of_voters(ids([1, 3]))
        );
        assert_ne!(second.successor(), 1);
    }
}

#[test]
fn two_hung_disks_stall_the_commits_and_move_no_leadership() {
    let (disk, commits) = (Some(Unfit::Disk), Some(Unfit::Commits));
    for (hung, diagnoses) in [
        ([2, 3], [commits, disk, disk]),
        ([1, 3], [disk, commits, disk]),
    ] {
        let mut group = Group::new(&[]);
        group.set(&hung, |it| it.flush_us = HUNG);
        group.run(11);
        assert_eq!(
            (group.leadership(), group.diagnoses()),
            (Some((1, 1)), diagnoses)
        );
        group.set(&hung, |it| it.flush_us = 0);
        group.run(2);
        assert_eq!(group.diagnoses(), [None; 3]);
    }
}

#[test]
fn a_node_that_was_cut_off_is_healthy_once_it_has_applied_the_log() {
    let mut group = Group::new(&[]);
    group.cluster.isolated.insert(3);
    group.cluster.peer_down(1, 3);
    group.run(2);
    assert_eq!(group.diagnoses(), [None, None, Some(Unfit::NoLeader)]);
    group.run(10);
    assert_eq!(group.diagnoses(), [None, None, Some(Unfit::CutOff)]);
    group.set(&[3], |it| it.apply_us = 3 * TIMEOUT_US);
    group.cluster.isolated.clear();
    group.cluster.peer_up(1, 3);
    group.run(2);
    assert_eq!(group.diagnoses(), [None, None, Some(Unfit::CatchingUp)]);
    group.run(2);
    assert_eq!(group.diagnoses(), [None; 3]);
}

/// An idle group whose node 3 has just connected again, and needs a snapshot of the whole log.
fn with_compacted_log(steps_away: usize) -> Group {
    let mut group = Group::new(&[]);
    group.has_load = false;
    group.run(1); // Node 3 keeps no uncommitted entry.
    group.has_load = true;
    group.cluster.isolated.insert(3);
    group.cluster.peer_down(1, 3);
    group.cluster.peer_down(3, 1);
    (0..steps_away).for_each(|_| group.step());
    group.has_load = false;
    (0..4).for_each(|_| group.step());
    group.cluster.call(1, |core, now_us, log| {
        core.compact(now_us, core.commit(), log);
    });
    group.cluster.isolated.clear();
    group.cluster.peer_up(1, 3);
    group.cluster.peer_up(3, 1);
    (0..4).for_each(|_| group.step());
    group
}

#[test]
fn a_node_that_catches_up_by_a_snapshot_alone_becomes_healthy() {
    let mut group = with_compacted_log(50);
    group.set(&[3], |it| it.link_us = TIMEOUT_US / 4);
    group.install_snapshot();
    group.run(2);
    assert_eq!(group.diagnoses(), [None; 3]);
    assert_eq!([1, 2, 3].map(|id| group.machines[&id].reads), [0, 0, 1]);
}

#[test]
fn a_commit_index_from_before_a_snapshot_does_not_make_a_node_healthy() {
    let mut group = with_compacted_log(50);
    group.run(3);
    assert_eq!(group.machines[&3].reads, 1);
    group.has_load = true;
    group.run(3);
    group.install_snapshot();
    group.step();
    assert_eq!(group.diagnoses(), [None, None, Some(Unfit::CatchingUp)]);
    group.run(1);
    assert_eq!(group.diagnoses(), [None; 3]);
}

#[test]
fn a_node_whose_snapshot_does_not_come_is_behind_after_a_short_absence_too() {
    let mut group = with_compacted_log(4);
    assert_eq!(group.diagnoses(), [None; 3]);
    group.run(12);
    assert_eq!(group.diagnoses(), [None, None, Some(Unfit::Behind)]);
    group.install_snapshot();
    group.step();
    assert_eq!(group.diagnoses(), [None, None, Some(Unfit::CatchingUp)]);
}

#[test]
fn the_successor_is_the_voter_that_can_serve_soonest() {
    for (near, far, has_load) in [(2, 3, true), (3, 2, true), (2, 3, false), (3, 2, false)] {
        let successor = |priorities: &[(u64, u16)], apply_us| {
            let mut group = Group::new(priorities);
            group.set(&[far], |it| it.link_us = STEP_US);
            group.set(&[near], |it| it.apply_us = apply_us);
            group.run(1);
            group.has_load = has_load;
            group.run(1);
            group.successor()
        };
        assert_eq!(successor(&[], 0), near);
        assert_eq!(successor(&[], HUNG), far);
        assert_eq!(successor(&[(near, 0)], 0), far);
        assert_eq!(successor(&[(far, 1)], 0), far);
        assert_eq!(successor(&[(near, 1)], HUNG), far);
    }
}

#[test]
fn a_near_voter_with_a_slow_disk_is_not_the_successor() {
    let mut group = Group::new(&[]);
    group.set(&[2], |it| it.flush_us = 2 * TIMEOUT_US);
    group.set(&[3], |it| it.link_us = STEP_US);
    group.run(3);
    group.has_load = false;
    while group.cluster.pending_writes(2) > 0 {
        group.step();
    }
    group.step();
    assert_eq!(group.successor(), 3);
}

#[test]
fn a_voter_whose_last_write_was_a_stall_is_no_healthy_successor_for_a_while() {
    let mut group = Group::new(&[(2, 9)]);
    group.set(&[2], |it| it.flush_us = 5 * TIMEOUT_US);
    group.run(6);
    group.has_load = false;
    while group.cluster.pending_writes(2) > 0 {
        group.step();
    }
    group.run(1);
    let core = group.cluster.node(1).core();
    assert!(!core.is_healthy_successor(NodeId(2)) && core.is_healthy_successor(NodeId(3)));
    group.set(&[2], |it| it.flush_us = 0);
    group.run(25);
    assert_eq!(
        group.leadership(),
        Some((1, 1)),
        "several writes have stalled"
    );
    group.run(30);
    assert_eq!(group.leadership(), Some((2, 2)), "also in an idle group");
}

#[test]
fn a_leader_that_stays_hung_after_an_outage_of_all_disks_transfers_leadership() {
    let mut group = Group::new(&[]);
    group.set(&[1, 2, 3], |it| it.flush_us = HUNG);
    group.run(1);
    group.has_load = false;
    group.run(11);
    for id in [2, 3] {
        let writes = group.cluster.pending_writes(id);
        group.cluster.persist(id, writes);
    }
    group.set(&[2, 3], |it| (it.flush_us, it.flush) = (0, None));
    group.run(14);
    assert!(group.leadership().is_some_and(|(id, _)| id != 1));
}

#[test]
fn a_priority_counts_beside_voters_without_one() {
    let mut group = Group::new(&[(2, 1), (3, 0)]);
    group.run(10);
    assert_eq!(group.leadership(), Some((2, 2)));

    let mut group = Group::new(&[(3, 0)]);
    group.cluster.transfer(1, Some(3)).expect("it leads");
    group.run(3);
    assert_matches!(group.leadership(), Some((1 | 2, 3)));
}

#[test]
fn a_removal_waits_until_the_remaining_voters_can_commit() {
    let lagging = || {
        let mut group = Group::new(&[]);
        group.set(&[3], |it| it.flush_us = HUNG);
        group.run(2);
        group
    };
    assert_eq!(lagging().keep_voters(&[1, 2]), Ok(()));
    let mut group = lagging();
    assert_eq!(
        group.keep_voters(&[1, 3]),
        Err(ChangeRefused::NotCaughtUp { id: NodeId(3) })
    );
    group.set(&[3], |it| it.flush_us = 0);
    group.run(1);
    assert_eq!(group.keep_voters(&[1, 3]), Ok(()));
}

#[test]
fn a_slow_disk_that_a_transfer_does_not_need_does_not_lengthen_its_pause() {
    let mut group = Group::new(&[]);
    group.set(&[3], |it| it.flush_us = 2 * TIMEOUT_US);
    group.run(5);
    let core = group.cluster.node(1).core();
    assert!(core.transfer_time_us(Some(NodeId(2))) < 2 * TIMEOUT_US);
    assert!(core.transfer_time_us(Some(NodeId(3))) > 10 * TIMEOUT_US);
}

#[test]
fn a_node_that_was_suspended_has_to_catch_up() {
    let mut group = Group::new(&[]);
    group.set(&[3], |it| it.apply_us = HUNG);
    group.run(1);
    // An outstanding write would count as a hung disk after the pause.
    let writes = group.cluster.pending_writes(3);
    group.cluster.persist(3, writes);
    let (core, now_us, _) = group.cluster.input(3);
    let now_us = now_us + 20 * TIMEOUT_US;
    core.check_health(now_us, Sample::default());
    assert!(core.accept_leader(NodeId(1), 1));
    assert_eq!(
        core.check_health(now_us, Sample::default()),
        Some(Unfit::CatchingUp)
    );
}
