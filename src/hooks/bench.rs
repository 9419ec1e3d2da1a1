//! Access to the consensus core for `benches/core.rs`, and to the batches of a state machine for
//! `benches/sessions.rs`; not part of the public interface.

use std::collections::VecDeque;

pub use crate::hooks::repeated::RepeatedCommand;
use crate::raft::{Core, CoreConfig, EntrySizes, InitialState, Membership, Message, Output};
use crate::types::NodeId;

struct Fixed;

impl EntrySizes for Fixed {
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64) {
        const BYTES: u64 = 72;
        let fits = (max_bytes / BYTES).max(1).min(last - first + 1);
        (first + fits - 1, fits * BYTES)
    }
}

/// Three cores with immediate message delivery and immediately durable writes.
#[derive(Debug)]
pub struct Trio {
    cores: [Core; 3],
    leader: usize,
    now_us: u64,
    committed: u64,
    messages: VecDeque<(usize, NodeId, Message)>,
}

impl Trio {
    /// A cluster whose first core leads.
    pub fn with_leader() -> Self {
        let core = |id| {
            let config = CoreConfig {
                id: NodeId(id),
                election_timeout_us: 1_000_000,
                heartbeat_us: 100_000,
                fail_back_us: 60_000_000,
                seed: u64::from(id),
                max_append_bytes: 256 << 10,
                max_inflight_messages: 256,
                max_inflight_bytes: 8 << 20,
                disk_stall_us: u64::MAX,
                bootstraps_with_all: false,
                lease_us: None,
                quiesce_after_us: u64::MAX,
            };
            let initial = InitialState {
                term: 0,
                vote: None,
                base_index: 0,
                base_term: 0,
                term_spans: Vec::new(),
                last_index: 0,
                committed: 0,
                stored_commit: 0,
                data_loss: None,
                excluded: false,
                is_as_restored: false,
                memberships: vec![(0, Membership::of_voters([1, 2, 3].map(NodeId).into()))],
            };
            let mut core = Core::new(config, initial, 0);
            for peer in [1, 2, 3].into_iter().filter(|peer| *peer != id) {
                core.peer_up(0, NodeId(peer), &Fixed);
            }
            core
        };
        let mut trio = Self {
            cores: [1, 2, 3].map(core),
            leader: 0,
            now_us: 0,
            committed: 0,
            messages: VecDeque::new(),
        };
        trio.now_us = trio.cores[0].next_deadline();
        trio.cores[0].tick(trio.now_us, &Fixed);
        trio.run_until_idle();
        assert!(trio.cores[0].is_leader(), "no other core campaigns");
        trio
    }

    /// Proposes a batch on the leader and processes all resulting outputs. Returns the batch's last
    /// index.
    pub fn propose(&mut self, count: u64) -> u64 {
        let proposed = self.cores[self.leader]
            .propose(self.now_us, count, count * 72, &Fixed)
            .expect("it leads");
        self.disk(self.leader, proposed.write);
        self.run_until_idle();
        proposed.last
    }

    /// The leader's commit index.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    fn disk(&mut self, at: usize, write: u64) {
        self.cores[at].persisted(self.now_us, write, &Fixed);
    }

    fn run_until_idle(&mut self) {
        loop {
            for at in 0..self.cores.len() {
                while let Some(output) = self.cores[at].pop_output() {
                    match output {
                        Output::SaveVote { write, .. }
                        | Output::Truncate { write, .. }
                        | Output::AppendReceived { write, .. }
                        | Output::AppendTermStart { write, .. } => self.disk(at, write),
                        Output::Send { to, message } => {
                            self.messages.push_back((at, to, message));
                        }
                        Output::Commit { index } if at == self.leader => self.committed = index,
                        _ => {}
                    }
                }
            }
            let Some((from, to, message)) = self.messages.pop_front() else {
                return;
            };
            self.cores[to.0 as usize - 1].receive(
                self.now_us,
                NodeId(from as u32 + 1),
                &message,
                &[],
                &Fixed,
            );
        }
    }
}
