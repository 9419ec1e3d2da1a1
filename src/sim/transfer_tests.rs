//! The leader's half of a snapshot transfer (`flow/side/transfer/sending.rs`). The test stands in
//! for the consensus stage and for the follower, so it decides when each answer arrives.

use std::time::Duration;

use ringbuf::{Receiver, Sender, Waker};
use storage::SnapshotId;

use crate::flow::links::rings::{InTransfer, SendTransfer, SnapshotRequest, TransferEvent};
use crate::flow::side::transfer::{Inputs, Outputs};
use crate::sim::TestCluster;
use crate::sim::scenario_tests::{cluster, process};
use crate::types::NodeId;
use crate::util::clock::micros;
use crate::wire::transfer::TransferMessage;

const TIMEOUT: Duration = Duration::from_secs(1);

/// A leader with a snapshot, whose transfer stage is on the rings of the test.
struct Script {
    cluster: TestCluster,
    leader: NodeId,
    follower: NodeId,
    now_us: u64,
    requests: Sender<SnapshotRequest>,
    answers: Sender<InTransfer>,
    sent: Receiver<SendTransfer>,
    _events: Receiver<TransferEvent>,
}

fn ring<T: Send + Sync + 'static>(slot: fn() -> T) -> (Sender<T>, Receiver<T>) {
    ringbuf::ring("script", 64, slot, Waker::none())
}

impl Script {
    fn new() -> Self {
        let (mut cluster, leader, follower) = cluster(|node| node.election_timeout(TIMEOUT));
        let pending = cluster.node(leader).snapshot().unwrap();
        cluster.block_on(pending).unwrap();

        let (requests, requested) = ring(|| SnapshotRequest::Send {
            to: NodeId::NONE,
            term: 0,
        });
        let (answers, messages) = ring(InTransfer::slot);
        let (send, sent) = ring(SendTransfer::slot);
        let (event, events) = ring(|| TransferEvent::Failed { to: NodeId::NONE });
        let inputs = Inputs {
            requests: requested,
            messages,
        };
        let process = process(&mut cluster, leader);
        let transfer = &mut process.background.transfer;
        transfer.replace_rings(inputs, Outputs { send, event });
        Self {
            now_us: process.clock.now_us(),
            cluster,
            leader,
            follower,
            requests,
            answers,
            sent,
            _events: events,
        }
    }

    /// Runs a turn of the stage, and returns each message with the number of its bytes.
    fn turn(&mut self) -> Vec<(TransferMessage, u64)> {
        let process = process(&mut self.cluster, self.leader);
        process.background.transfer.poll(self.now_us);
        let mut sent = Vec::new();
        self.sent.drain(usize::MAX, |slot| {
            sent.push((slot.message, slot.bytes.len() as u64));
        });
        sent
    }

    /// The consensus stage asks for the snapshot.
    fn request(&mut self) -> Vec<(TransferMessage, u64)> {
        let term = self.cluster.node(self.leader).status().term;
        let to = self.follower;
        let request = SnapshotRequest::Send { to, term };
        self.requests.try_send(|slot| *slot = request).unwrap();
        self.turn()
    }

    /// The follower answers an offer: it has nothing yet.
    fn fetch(&mut self, id: SnapshotId) -> Vec<(TransferMessage, u64)> {
        let fill = |slot: &mut InTransfer| {
            slot.from = self.follower;
            slot.message = TransferMessage::Fetch { id, offset: 0 };
        };
        self.answers.try_send(fill).unwrap();
        self.turn()
    }

    /// Three offers wait on a silent link. Then the first answer arrives, and the snapshot is sent.
    fn send_after_silence(&mut self) -> SnapshotId {
        let [(TransferMessage::Offer { id }, _)] = self.request()[..] else {
            panic!("the snapshot is not offered");
        };
        for _ in 0..2 {
            self.now_us += micros(TIMEOUT);
            assert_eq!(self.turn(), offer(id));
        }
        assert_eq!(self.fetch(id), whole(id));
        id
    }
}

fn offer(id: SnapshotId) -> [(TransferMessage, u64); 1] {
    [(TransferMessage::Offer { id }, 0)]
}

fn whole(id: SnapshotId) -> [(TransferMessage, u64); 1] {
    [(TransferMessage::Chunk { id, offset: 0 }, id.bytes)]
}

#[test]
fn outdated_answers_cause_no_second_copy_of_a_snapshot() {
    let mut script = Script::new();
    let id = script.send_after_silence();
    script.request();
    for _ in 0..2 {
        assert_eq!(script.fetch(id), []);
    }
}

#[test]
fn a_snapshot_is_offered_again_if_the_outdated_answers_are_lost() {
    let mut script = Script::new();
    let id = script.send_after_silence();
    script.now_us += micros(TIMEOUT);
    assert_eq!(script.request(), offer(id));
    assert_eq!(script.fetch(id), whole(id));
}
