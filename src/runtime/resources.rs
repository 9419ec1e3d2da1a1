//! The descriptors and the memory that a node needs, computed from its configuration.

use crate::config::Config;
use crate::error::StartError;
use crate::flow::links::rings::MAX_RUN_BYTES;
use crate::flow::network::backlog::max_waiting_bytes;
use crate::flow::network::body::POOLED_BYTES;
use crate::flow::side::transfer::CHUNK_BYTES;
use crate::request::large::KEPT_BYTES;
use crate::runtime::group::rings::{RingSizes, TRANSFER_SLOTS, first_buffer};
use crate::util::memory_limit::Memory;

/// Connections to the raft port that have not identified themselves: the most that are served at a
/// time, if there are descriptors for them.
const MAX_NON_PEERS: u64 = 64;

/// The number of unidentified connections that are served in any case.
const MIN_NON_PEERS: u64 = 4;

/// Standard input, output and error.
const STANDARD: u64 = 3;

/// The descriptors that the log needs.
const OF_LOG: u64 = storage::min_descriptors(1) as u64;

/// Epoll, its eventfd, the listener, and one in reserve.
const NETWORK: u64 = 4;

impl Config {
    /// The fewest descriptors (open files) with which this node starts: those of its log and its
    /// network, and two per peer. The length of the log makes no difference, because closed
    /// segments are mapped and not open.
    pub(crate) fn min_descriptors(&self) -> u64 {
        OF_LOG + NETWORK + 2 * self.peers() + MIN_NON_PEERS + STANDARD
    }

    /// The most descriptors that this node uses at any time, with a snapshot transfer to each peer
    /// and unidentified connections to its raft port. The rest of the process's limit (`ulimit -n`,
    /// RLIMIT_NOFILE) is available to the embedder, for clients and the state machine's own files.
    pub(crate) fn max_descriptors(&self) -> u64 {
        self.descriptors_of_its_own() + MAX_NON_PEERS
    }

    fn descriptors_of_its_own(&self) -> u64 {
        storage::max_descriptors(1) as u64 + NETWORK + 4 * self.peers() + STANDARD
    }

    fn peers(&self) -> u64 {
        self.group.members.len().saturating_sub(1) as u64
    }

    /// Connections of others than the members, identified or not, that are served at a time when
    /// the process may have `limit` descriptors.
    pub(crate) fn max_non_peers(&self, limit: Option<u64>) -> usize {
        let left = limit.map_or(u64::MAX, |limit| {
            limit.saturating_sub(self.descriptors_of_its_own())
        });
        (left / 4).clamp(MIN_NON_PEERS, MAX_NON_PEERS) as usize
    }

    /// Refuses a limit that is too low for the node.
    pub(crate) fn check_descriptors(&self, limit: Option<u64>) -> Result<(), StartError> {
        let Some(limit) = limit else {
            return Ok(());
        };
        let least = self.min_descriptors();
        if limit < least {
            let problem = format!(
                "the process may have {limit} and this node needs {least}: {} for its log, {} for its network and {} peers, \
                 {STANDARD} for standard input and output; raise the hard limit (ulimit -Hn, LimitNOFILE=)",
                OF_LOG,
                least - OF_LOG - STANDARD,
                self.peers()
            );
            return Err(StartError::Config {
                option: "open files",
                problem,
            });
        }
        Ok(())
    }
}

/// One part of the node's memory.
#[derive(Clone, Copy, Debug)]
struct Term {
    /// The purpose of the memory, and the options that determine it.
    what: &'static str,
    bytes: u64,
    /// Allocated when the node starts, or soon after under load; otherwise as needed.
    at_start: bool,
}

/// A slot in the table of requests, and in the rings and lists that have as many slots.
const REQUEST_BYTES: u64 = 1 << 10;
/// A slot of the propose ring, without its buffer.
const PROPOSAL_BYTES: u64 = 256;
/// Sizes of recent entries, rings without buffers, stacks.
const FIXED_BYTES: u64 = 8 << 20;
/// The network's buffers per connection: read buffer, small frames, heads.
const CONNECTION_BYTES: u64 = 2 << 20;

impl Config {
    /// [`Builder::max_memory_bytes`](crate::Builder::max_memory_bytes) has the formula.
    pub(crate) fn max_memory_bytes(&self) -> u64 {
        sum(&self.memory(), false)
    }

    /// The part of [`Config::max_memory_bytes`] that a node under load always needs. It does not
    /// start with less.
    pub(crate) fn min_memory_bytes(&self) -> u64 {
        sum(&self.memory(), true)
    }

    fn memory(&self) -> [Term; 13] {
        let of = |count: usize, bytes: u64| (count as u64).saturating_mul(bytes);
        let (inline, peers) = (self.group.inline_bytes as u64, self.peers() as usize);
        let longest = self
            .group
            .max_batch_bytes
            .max(self.group.max_append_bytes)
            .max(self.group.max_entry_bytes) as u64;
        let grown = longest.saturating_mul(2);
        let rings = RingSizes::of(&self.group);
        let at_start = |what, bytes| Term {
            what,
            bytes,
            at_start: true,
        };
        let later = |what, bytes| Term {
            what,
            bytes,
            at_start: false,
        };
        let forwards = if self.group.forward && peers > 0 {
            of(rings.bulk + 3, grown).saturating_add(POOLED_BYTES as u64)
        } else {
            0
        };
        let first = first_buffer(&self.group) as u64;
        let inbound = if peers > 0 { rings.inbound_bulk } else { 0 };
        let window = (self.group.snapshot_window_bytes as u64)
            .saturating_mul(3)
            .saturating_add(of(TRANSFER_SLOTS, CHUNK_BYTES as u64));
        [
            at_start("rings and threads", FIXED_BYTES),
            at_start(
                "requests (max_pending, inline_bytes)",
                of(
                    self.group.max_pending,
                    inline.saturating_mul(4).saturating_add(REQUEST_BYTES),
                ),
            ),
            at_start(
                "proposals (propose_ring, inline_bytes)",
                of(
                    self.group.propose_ring,
                    inline.saturating_add(PROPOSAL_BYTES),
                ),
            ),
            at_start("entry ring (entry_ring)", of(self.group.entry_ring, first)),
            later(
                "batches (max_batch_bytes)",
                (self.group.max_batch_bytes as u64).saturating_mul(2),
            ),
            later(
                "runs of commands (propose_ring)",
                of(self.group.propose_ring, MAX_RUN_BYTES as u64),
            ),
            later(
                "long commands (max_queued_bytes)",
                (self.group.max_queued_bytes as u64).saturating_add(KEPT_BYTES as u64),
            ),
            later(
                "entry ring, grown (entry_ring, max_batch_bytes, max_append_bytes, max_entry_bytes)",
                of(self.group.entry_ring, grown),
            ),
            later(
                "inbound ring (max_batch_bytes, max_append_bytes, max_entry_bytes)",
                of(inbound, grown),
            ),
            later(
                "received entries that wait (max_inflight_bytes)",
                of(peers.min(1), max_waiting_bytes(&self.group) as u64),
            ),
            later(
                "forwarded proposals (forward, max_batch_bytes, max_entry_bytes)",
                forwards,
            ),
            later(
                "connections (members)",
                of(
                    peers,
                    CONNECTION_BYTES.saturating_add(grown.saturating_mul(2)),
                ),
            ),
            later("snapshots (snapshot_window_bytes)", of(peers, window)),
        ]
    }

    /// Refuses a configuration whose buffers exceed the machine's memory at the start, and warns of
    /// one that exceeds it when they are full.
    pub(crate) fn check_memory(&self, machine: Option<Memory>) -> Result<(), StartError> {
        let Some(Memory { bytes, limit }) = machine else {
            return Ok(());
        };
        let terms = self.memory();
        let (least, most) = (sum(&terms, true), sum(&terms, false));
        if least > bytes {
            let terms: Vec<String> = terms
                .iter()
                .filter(|term| term.at_start)
                .map(|term| format!("{} for {}", mib(term.bytes), term.what))
                .collect();
            let problem = format!(
                "this node takes {} when it starts, and {limit} is {}: {}; lower the option of the largest part",
                mib(least),
                mib(bytes),
                terms.join(", ")
            );
            return Err(StartError::Config {
                option: "memory",
                problem,
            });
        }
        if most > bytes {
            let largest = terms.iter().max_by_key(|term| term.bytes);
            tracing::warn!(
                node = self.host.id.0,
                "memory may run out: with full buffers this node takes {}, and {limit} is {}; the largest part is {}",
                mib(most),
                mib(bytes),
                largest.map_or("none", |term| term.what)
            );
        }
        Ok(())
    }
}

fn sum(terms: &[Term], at_start: bool) -> u64 {
    terms
        .iter()
        .filter(|term| term.at_start || !at_start)
        .fold(0, |sum, term| sum.saturating_add(term.bytes))
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Member, NodeId};
    use crate::util::memory_limit::memory_of_machine;

    fn of(count: u32) -> Config {
        let member = |id| Member::voter(NodeId(id), format!("127.0.0.1:{}", 7100 + id));
        Config::new(NodeId(1), "/nowhere", (1..=count).map(member).collect())
    }

    #[test]
    fn too_low_a_limit_of_open_files_is_refused_with_the_numbers() {
        let config = of(3);
        let least = config.min_descriptors();
        assert!(least < config.max_descriptors());
        config.check_descriptors(None).expect("no limit");
        config.check_descriptors(Some(least)).expect("enough");
        let refused = config.check_descriptors(Some(least - 1));
        let text = refused.expect_err("too few").to_string();
        assert!(
            text.contains(&format!(
                "may have {} and this node needs {least}",
                least - 1
            )),
            "{text}"
        );
        assert!(text.contains("ulimit -Hn"), "{text}");
    }

    #[test]
    fn more_memory_than_the_machine_has_is_refused_with_its_parts() {
        let machine = |bytes| {
            Some(Memory {
                bytes,
                limit: "the memory of the machine",
            })
        };
        let small = machine(512 << 20);
        of(3)
            .check_memory(small)
            .expect("the defaults fit a small machine");
        assert!(
            of(3).min_memory_bytes() < 64 << 20,
            "{}",
            of(3).min_memory_bytes()
        );
        let refused = |change: fn(&mut Config)| {
            let mut config = of(3);
            change(&mut config);
            let refused = config.check_memory(small);
            refused.expect_err("too much").to_string()
        };
        let text = refused(|c| c.group.max_pending = 1 << 24);
        assert!(
            text.contains("the memory of the machine is 512 MiB"),
            "{text}"
        );
        assert!(
            text.contains("32768 MiB for requests (max_pending"),
            "{text}"
        );
        assert!(refused(|c| c.group.max_pending = 1 << 30).contains("max_pending"));
        assert!(refused(|c| c.group.propose_ring = 1 << 30).contains("propose_ring"));
        assert!(refused(|c| c.group.entry_ring = 1 << 20).contains("entry_ring"));
        assert!(refused(|c| c.group.inline_bytes = usize::MAX).contains("inline_bytes"));
        of(3).check_memory(None).expect("nothing is known");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_memory_of_this_machine_is_known() {
        let Memory { bytes, .. } = memory_of_machine().expect("a machine");
        assert!(bytes > 1 << 20, "{bytes}");
    }

    #[test]
    fn unidentified_connections_get_the_remaining_descriptors() {
        let config = of(3);
        assert_eq!(config.max_non_peers(None), 64);
        assert_eq!(config.max_non_peers(Some(1024)), 64);
        assert_eq!(config.max_non_peers(Some(config.min_descriptors())), 4);
    }
}
