//! Starts the Raft core from the configuration and the recovered log.

use std::sync::Arc;

use storage::{Dir, Membership, Recovered};

use crate::config::Config;
use crate::config::group::is_restored;
use crate::flow::links::context::Context;
use crate::life_cycle::members::Own;
use crate::raft::{self, Core};
use crate::util::clock::micros;

pub(super) fn start_core<D: Dir>(context: &Context<'_, D>, applied: u64) -> Core {
    let Context {
        config,
        recovered,
        member,
        ..
    } = context;
    let stored_commit = context.log.committed();
    let state = initial_state(recovered, &member.memberships, applied, stored_commit);
    Core::new(
        core_config(config, context.nonce),
        state,
        context.clock.now_us(),
    )
}

fn core_config(config: &Config, seed: u64) -> raft::CoreConfig {
    raft::CoreConfig {
        id: config.host.id,
        election_timeout_us: micros(config.group.election_timeout),
        fail_back_us: micros(config.group.fail_back),
        heartbeat_us: micros(config.group.heartbeat_interval()),
        seed,
        max_append_bytes: config.group.max_append_bytes as u64,
        max_inflight_messages: config.group.max_inflight_messages,
        max_inflight_bytes: config.group.max_inflight_bytes as u64,
        disk_stall_us: micros(config.group.election_timeout * 4),
        bootstraps_with_all: config.group.found_with_all,
        quiesce_after_us: config.group.rest_after.map_or(u64::MAX, micros),
        lease_us: config.group.lease.map(|lease| {
            raft::lease_duration_us(
                micros(config.group.election_timeout),
                lease.max_clock_drift_ppm,
            )
        }),
    }
}

fn initial_state(
    recovered: &Recovered,
    memberships: &[Arc<Membership>],
    applied: u64,
    stored_commit: u64,
) -> raft::InitialState {
    let own = Own::of(recovered);
    raft::InitialState {
        term: recovered.vote.term,
        vote: recovered.vote.voted_for,
        base_index: recovered.first_index - 1,
        base_term: recovered.prev_term,
        term_spans: recovered.term_runs.clone(),
        last_index: recovered.last_index,
        // The machine's own disk may be behind a snapshot that the log does not begin with.
        committed: applied.max(recovered.snapshot.as_ref().map_or(0, |(id, _)| id.index)),
        stored_commit,
        data_loss: recovered.data_loss.as_ref().map(|loss| raft::DataLoss {
            upto: loss.upto,
            term: loss.term,
            vote_lost: loss.vote_lost,
            has_new_directory: loss.replaces,
        }),
        excluded: recovered.excluded.is_some(),
        is_as_restored: is_as_restored(recovered, memberships),
        memberships: memberships
            .iter()
            .map(|membership| (membership.index, own.ids_of(membership)))
            .collect(),
    }
}

/// A restore raises the term above that of the last entry. Any election stores a vote or an entry.
fn is_as_restored(recovered: &Recovered, memberships: &[Arc<Membership>]) -> bool {
    let last_term = recovered
        .term_runs
        .last()
        .map_or(recovered.prev_term, |run| run.0);
    let members = memberships.last();
    members.is_some_and(|it| it.index == 0 && is_restored(it))
        && recovered.vote.voted_for.is_none()
        && last_term < recovered.vote.term
}

#[cfg(test)]
mod tests {
    use storage::record::{self, Header};
    use storage::{HistoryId, Log, Member, Memory, Options, Proposer};

    use super::*;
    use crate::entry::{KIND_MEMBERSHIP, KIND_TERM_START};
    use crate::flow::consensus::log_sizes::LogSizes;
    use crate::flow::links::context::known_memberships;
    use crate::flow::links::shared::watermarks::Watermarks;
    use crate::raft::{Append, Message};
    use crate::types::NodeId;

    /// The node's leader had not committed the entry that added it, and the next one has another
    /// entry there.
    #[test]
    fn a_node_that_joined_can_lose_its_first_members_again() {
        let config = Config::joining(NodeId(4), "unused", "n4:1", "test");
        let memory = Memory::new(1);
        let open = || {
            let log = Log::open(memory.clone(), Options::default(), 1, 0, NodeId(4));
            log.expect("the directory is intact")
        };
        let (mut log, _) = open();
        let members = vec![
            Member::voter(NodeId(1), "n1:1"),
            Member::voter(NodeId(4), "n4:1"),
        ];
        let members = Membership::new(HistoryId(7), 2, members).expect("two members");
        let mut records = Vec::new();
        for (index, kind, payload) in [
            (1, KIND_TERM_START, Vec::new()),
            (2, KIND_MEMBERSHIP, members.encode()),
        ] {
            let (term, time_us, proposer, token) = (1, 0, Proposer::NONE, 0);
            let header = Header {
                index,
                term,
                time_us,
                proposer,
                token,
                kind,
            };
            record::encode_into(&mut records, &header, &payload);
        }
        log.append(&records, 1, 2).expect("there is room");
        drop(log);

        let (log, recovered) = open();
        let memberships = known_memberships(&recovered);
        let initial = initial_state(&recovered, &memberships, 0, 0);
        let mut core = Core::new(core_config(&config, 1), initial, 0);
        assert_eq!(core.membership().0, 2);
        let mut append = Append {
            term: 2,
            prev_index: 1,
            prev_term: 1,
            last: 2,
            commit: 0,
            round: 0,
            bytes: 0,
            spans: Default::default(),
        };
        assert!(append.spans.push(2, 2), "there is room for one");
        let sizes = LogSizes::new(log.reader(), Watermarks::default(), 2);
        core.receive(0, NodeId(1), &Message::Append(append), &[], &sizes);
        assert_eq!(core.membership(), (0, &raft::Membership::default()));
    }
}
