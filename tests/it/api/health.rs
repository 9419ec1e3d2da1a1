//! Health: a node that answers and does not work says so, and does not lead.

use std::process::Command;

use ringraft::error::TransferError;
use ringraft::status::Unfit;
use test_support::programs::ringraft;

use super::*;

fn quiescent_group() -> Rig {
    let three = Rig::three(|builder| {
        builder
            .election_timeout(Duration::from_millis(400))
            .rest_after(Duration::from_secs(1))
    });
    until_healthy_and_quiescent(&three);
    three
}

fn until_healthy_and_quiescent(three: &Rig) {
    until("all are fit and quiescent", || {
        three
            .nodes
            .iter()
            .all(|node| node.fitness().is_ok() && node.status().resting)
    });
}

/// Whether `admin status` calls the cluster sound, and its output.
fn admin_status(node: &Node) -> (bool, String) {
    let mut command = Command::new(ringraft());
    command.args(["admin", "--peers", &node.members().list[0].addr, "status"]);
    let output = command.output().expect("it runs");
    (
        output.status.success(),
        String::from_utf8_lossy(&output.stdout).into(),
    )
}

#[test]
fn a_leader_whose_state_machine_hangs_transfers_leadership_and_is_named() {
    let three = quiescent_group();
    let at = three.until_leader(&[0, 1, 2]);
    let (hung, other) = (&three.nodes[at], &three.nodes[three.follower_of(at)]);
    let node = hung.status().id;
    let gate = three.journals[at].shut();
    commit(other, b"x");
    until("it is unfit", || hung.fitness() == Err(Unfit::StateMachine));
    until("another node leads, and refuses to transfer back", || {
        let leader = &three.nodes[three.until_leader(&[0, 1, 2])];
        // A new leader learns of the stall only from the next report.
        let status = leader.status();
        status.id != node
            && status.since >= Duration::from_secs(1)
            && leader.transfer_leadership(Some(node)).and_then(answer)
                == Err(TransferError::Stalled { node })
    });
    let (is_sound, text) = admin_status(other);
    let line = format!("node {node} group 0: state machine stalled");
    assert!(!is_sound && text.contains(&line), "{text}");
    gate.open();
    until_healthy_and_quiescent(&three);
    until("the tool calls it sound", || admin_status(other).0);
}

#[test]
fn a_node_without_a_majority_is_cut_off() {
    let three = quiescent_group();
    for node in &three.nodes[1..] {
        node.abort();
        assert_eq!(node.fitness(), Err(Unfit::Stopped));
    }
    let left = &three.nodes[0];
    until("it is cut off", || {
        left.status().unfit == Some(Unfit::CutOff)
    });
    let (_, text) = admin_status(left);
    assert!(text.contains("node 1 group 0: cut off"), "{text}");
}

#[test]
fn a_node_whose_program_is_stalled_does_not_lead_until_that_ends() {
    let three = quiescent_group();
    let at = three.until_leader(&[0, 1, 2]);
    let (stalled, node) = (&three.nodes[at], NodeId(at as u32 + 1));
    stalled.set_stalled(true);
    until("it is unfit", || {
        stalled.fitness() == Err(Unfit::StateMachine)
    });
    until("its successor refuses to hand back", || {
        let leader = three.until_leader(&[(at + 1) % 3, (at + 2) % 3]);
        let leader = &three.nodes[leader];
        commit(stalled, b"x");
        let is_known = |it: &ringraft::status::PeerStatus| it.id == node && !it.fit;
        leader.status().peers.iter().any(is_known)
            && leader
                .transfer_leadership(Some(node))
                .and_then(answer)
                .err()
                == Some(TransferError::Stalled { node })
    });
    stalled.set_stalled(false);
    lead(&three.nodes, node.0);
    until("it is fit", || stalled.fitness().is_ok());
}

#[test]
fn a_sole_voter_leads_on_and_is_unhealthy_while_its_state_machine_hangs() {
    for (threads, reason) in [
        (Threads::SeparateApply, Unfit::StateMachine),
        (Threads::Shared, Unfit::Unresponsive),
    ] {
        let dir = TempDir::new().expect("a temporary directory");
        let (node, journal) = alone(dir.path(), |builder| {
            builder
                .election_timeout(Duration::from_millis(100))
                .threads(threads)
        });
        commit(&node, b"x");
        let term = node.status().term;
        let gate = journal.shut();
        let _pending = node.propose(b"y").expect("it is taken");
        until("it is unfit", || node.fitness() == Err(reason));
        gate.open();
        until("it is fit", || node.fitness().is_ok());
        assert_eq!(node.status().term, term);
    }
}

/// A subscriber stands in for the frozen volume: consensus calls it when the node begins to lead.
#[test]
fn another_thread_notices_that_the_thread_of_consensus_is_stuck() {
    let dir = TempDir::new().expect("a temporary directory");
    let builder = sole_member(dir.path()).election_timeout(Duration::from_millis(100));
    let (node, mut driver) = builder
        .driven()
        .start(benches::Count::default())
        .expect("it starts");
    let volume = Arc::new(Mutex::new(()));
    let (frozen, of_log) = (volume.lock(), volume.clone());
    let subscriber = tracing_subscriber::fmt().with_writer(move || {
        drop(of_log.lock());
        io::sink()
    });
    // With a single subscriber, the threads of other tests would decide which events are enabled.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let polling = std::thread::spawn(move || {
        let _default = tracing::subscriber::set_default(subscriber.finish());
        while driver.is_running() {
            driver.wait(DEADLINE);
            driver.poll();
        }
    });
    until("it is unfit", || node.fitness() == Err(Unfit::Unresponsive));
    drop(frozen);
    until("it is fit", || node.fitness().is_ok());
    node.shutdown().expect("it ends");
    polling.join().expect("no panic");
}

#[test]
fn a_stuck_thread_of_consensus_is_logged_in_every_layout() {
    crate::in_its_own_process("api::health::consensus_is_stuck_in_the_global_subscriber");
}

#[test]
#[ignore = "runs in a process of its own"]
fn consensus_is_stuck_in_the_global_subscriber() {
    static VOLUME: Mutex<()> = Mutex::new(());
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    let subscriber = tracing_subscriber::fmt().with_writer(|| {
        match std::thread::current().name() {
            Some("rr1-node" | "rr1-consensus") => drop(VOLUME.lock()),
            Some("rr1-limits") => HAS_WARNED.store(true, Ordering::SeqCst),
            _ => {}
        }
        io::sink()
    });
    subscriber.init();
    for threads in PLANS {
        HAS_WARNED.store(false, Ordering::SeqCst);
        let dir = TempDir::new().expect("a temporary directory");
        let frozen = VOLUME.lock();
        let (node, _) = start_alone(dir.path(), |it| it.threads(threads)).expect("it starts");
        until("the watchdog warns", || HAS_WARNED.load(Ordering::SeqCst));
        assert_eq!(node.fitness(), Err(Unfit::Unresponsive));
        drop(frozen);
        until("it is fit", || node.fitness().is_ok());
        node.shutdown().expect("it ends");
    }
}
