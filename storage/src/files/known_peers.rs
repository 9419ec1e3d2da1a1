//! The file `peers`: the incarnation of each peer's directory, and the group that this directory
//! belongs to.
//!
//! ```text
//!  0        8        12    14    16                                  4032        4088      4095
//!  ├ magic ─┼ crc32c ┼ ver ┼ len ┼─ membership, len bytes ─┼─ zeros ─┼ ancestors ┼─ zeros ─┼ level ┤
//! ```
//!
//! A peer whose directory was wiped has forgotten its votes and the entries that it acknowledged.
//! Under its old id it could vote twice, or be counted for entries that it no longer has. Its new
//! incarnation gives it away, but only to a node that remembers the old one. So each incarnation is
//! recorded here, durably, before anything that the peer says counts. A peer that declares its data
//! lost, and recovers it, permanently replaces its old incarnation.
//!
//! The list cannot be rebuilt from anything else: with an empty one this node would accept a wiped
//! peer, and the two could elect a leader that lacks entries which the peer had acknowledged. So
//! the file holds two copies. One bad copy is restored from the other; without both the node does
//! not start.
//!
//! The membership's history id is 0 on a node that bootstrapped the group. A node that joins
//! takes it from the first member that it hears, because the log that it receives may begin with
//! members from before a reset. A node whose members were reset has the new number here before its
//! log says so, and one that skips a command by order of an operator has the number that follows
//! from it (`recovery/skip_command.rs`). The membership's `index` is that of the command skipped
//! last.
//!
//! The *ancestors* are the numbers of the histories from which this directory's members were reset,
//! the parent first; 0 ends them.

use std::collections::BTreeMap;

use ringraft_session::NodeId;

use crate::backend::Dir;
use crate::error::StorageError;
use crate::files::exclusion::{Exclusion, ExclusionCause};
use crate::files::small_file::{self, COPY_LEN, Copies};
use crate::identifiers::{HistoryId, Incarnation};
use crate::membership::{Member, Membership, MembershipError};
use crate::record::{u16_at, u64_at};

pub(crate) const PEERS_NAME: &str = "peers";
const HEAD: usize = 16;
const ANCESTORS_AT: usize = 4032;
/// The ancestors that are kept. So many fit into the introduction for a node of another cluster.
pub const MAX_ANCESTORS: usize = 7;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr peer\n");

/// The known peers of this node, each with the incarnation of its directory.
#[derive(Clone, Debug)]
pub struct KnownPeers<D: Dir> {
    dir: D,
    sync: bool,
    known: Known,
    copies: Copies,
}

/// The content of the file, in less memory than the [`Membership`] that encodes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Known {
    history: HistoryId,
    /// The index of the command that was skipped last, or 0.
    skipped: u64,
    /// [`KnownPeers::level`]
    level: u8,
    peers: Box<[(NodeId, Incarnation)]>,
    ancestors: Box<[HistoryId]>,
}

/// The fields of the file: the membership, the level and the ancestors.
type Fields = (Membership, u8, Box<[HistoryId]>);

impl Known {
    fn of((stored, level, ancestors): Fields) -> Self {
        let peers = stored.members().iter();
        Self {
            history: stored.history,
            skipped: stored.index,
            level,
            ancestors,
            peers: peers.map(|peer| (peer.id, peer.incarnation)).collect(),
        }
    }

    fn stored(&self) -> Result<Membership, MembershipError> {
        let peers = self.peers.iter().map(|&(id, incarnation)| Member {
            id,
            incarnation,
            ..Member::default()
        });
        Membership::new(self.history, self.skipped, peers.collect())
    }
}

impl<D: Dir> KnownPeers<D> {
    /// Reads the file. Without one, no peer is known.
    pub(crate) fn open(dir: D, names: &[String], sync: bool) -> Result<Self, StorageError> {
        let (known, copies) = if names.iter().any(|name| name == PEERS_NAME) {
            read_fields(&dir)?
        } else {
            (Default::default(), Copies::Both)
        };
        Ok(Self {
            dir,
            sync,
            known: Known::of(known),
            copies,
        })
    }

    /// Writes both copies again if one is damaged. Returns whether it was.
    pub(crate) fn repair_copies(&mut self) -> Result<bool, StorageError> {
        let copies = std::mem::replace(&mut self.copies, Copies::Both);
        if copies == Copies::One {
            self.publish(&self.known)?;
        }
        Ok(copies == Copies::One)
    }

    /// The pairs `(node, incarnation)`, ordered by node.
    pub fn list(&self) -> Vec<(NodeId, Incarnation)> {
        self.known.peers.to_vec()
    }

    /// The group that this directory has joined, or that it is since its members were reset
    /// ([`Membership::history`]); [`HistoryId::NONE`] if neither has happened.
    pub fn history(&self) -> HistoryId {
        self.known.history
    }

    /// A format level that each known peer had reached when it was recorded; 0 if an earlier
    /// release has written the file.
    pub fn level(&self) -> u8 {
        self.known.level
    }

    /// The histories from which this directory's members were reset, the parent first. Earlier
    /// releases have recorded none.
    pub fn ancestors(&self) -> &[HistoryId] {
        &self.known.ancestors
    }

    /// Whether the directory has met a peer, joined a group, or had its members reset.
    pub fn has_history(&self) -> bool {
        let has_skipped = self.known.skipped > 0;
        !self.known.peers.is_empty() || self.known.history.is_some() && !has_skipped
    }

    /// Records the group that this directory joins. Durable when it returns.
    ///
    /// # Errors
    /// The file could not be written. Nothing has changed.
    pub fn join(&mut self, history: HistoryId) -> Result<(), StorageError> {
        let mut known = self.known.clone();
        known.history = history;
        self.replace(known)
    }

    /// Records that the command at `index` is skipped, so that this directory belongs to
    /// `history` from now on. Durable when it returns.
    pub(crate) fn skip(&mut self, history: HistoryId, index: u64) -> Result<(), StorageError> {
        let mut known = self.known.clone();
        (known.history, known.skipped) = (history, index);
        self.replace(known)
    }

    /// Records that this node goes on alone, with this `history`: it knows no peer any more,
    /// and refuses the members from before. Durable when it returns.
    ///
    /// # Errors
    /// The file could not be written. Nothing has changed.
    pub fn reset(&mut self, history: HistoryId) -> Result<(), StorageError> {
        self.replace(Known {
            history,
            ..Known::default()
        })
    }

    /// Like [`reset`](Self::reset), for a history that continues `parent`: the number in the
    /// members before the reset.
    ///
    /// # Errors
    /// As for `reset`.
    pub fn reset_from(
        &mut self,
        parent: HistoryId,
        history: HistoryId,
    ) -> Result<(), StorageError> {
        self.replace(Known {
            history,
            ancestors: ancestors_after_reset(parent, &self.known.ancestors),
            ..Known::default()
        })
    }

    /// Records peers, each with the incarnation of its directory, in place of the one that it was
    /// known by. Durable when it returns. Writes nothing if all are known.
    ///
    /// # Errors
    /// The file could not be written. The known peers are those from before, and the new ones must
    /// not be counted.
    pub fn record(&mut self, incarnations: &[(NodeId, Incarnation)]) -> Result<(), StorageError> {
        self.record_with_level(incarnations, 0)
    }

    /// Like [`record`](Self::record), for peers that have announced at least this format level.
    ///
    /// # Errors
    /// As for `record`.
    pub fn record_with_level(
        &mut self,
        incarnations: &[(NodeId, Incarnation)],
        level: u8,
    ) -> Result<(), StorageError> {
        self.record_and_retain(incarnations, level, |_| true)
    }

    /// Like [`record_with_level`](Self::record_with_level). If it writes the file, it keeps only
    /// those of the earlier peers whose ids `keeps` accepts.
    ///
    /// # Errors
    /// As for `record`.
    pub fn record_and_retain(
        &mut self,
        incarnations: &[(NodeId, Incarnation)],
        level: u8,
        keeps: impl Fn(NodeId) -> bool,
    ) -> Result<(), StorageError> {
        if incarnations
            .iter()
            .all(|peer| self.known.peers.contains(peer))
        {
            return Ok(());
        }
        let level = if self.known.peers.is_empty() {
            level
        } else {
            level.min(self.known.level)
        };
        let kept = self.known.peers.iter().filter(|peer| keeps(peer.0));
        let mut peers = BTreeMap::new();
        peers.extend(kept.chain(incarnations).copied());
        self.replace(Known {
            peers: peers.into_iter().collect(),
            level,
            ancestors: self.known.ancestors.clone(),
            ..self.known
        })
    }

    fn replace(&mut self, known: Known) -> Result<(), StorageError> {
        if known != self.known {
            self.publish(&known)?;
            self.known = known;
        }
        Ok(())
    }

    /// Records that a peer has refused this directory, see [`Exclusion`]. Durable when it returns.
    ///
    /// # Errors
    /// The file `excluded` could not be written.
    pub fn exclude(&self, exclusion: &Exclusion) -> Result<(), StorageError> {
        exclusion.publish(&self.dir, ExclusionCause::OtherDirectory, self.sync)
    }

    fn publish(&self, known: &Known) -> Result<(), StorageError> {
        let stored = known
            .stored()
            .map_err(|error| StorageError::membership(&self.dir.path(PEERS_NAME), error))?;
        small_file::replace_copies(
            &self.dir,
            PEERS_NAME,
            &encode(&stored, known.level, &known.ancestors),
            self.sync,
        )
    }
}

/// The ancestors of a history that continues `parent`, whose own ancestors are `earlier`.
pub fn ancestors_after_reset(parent: HistoryId, earlier: &[HistoryId]) -> Box<[HistoryId]> {
    let all = [parent].into_iter().chain(earlier.iter().copied());
    all.take(MAX_ANCESTORS).collect()
}

fn encode(known: &Membership, level: u8, ancestors: &[HistoryId]) -> [u8; COPY_LEN] {
    let known = known.encode();
    let mut out = [0; COPY_LEN];
    out[14..16].copy_from_slice(&(known.len() as u16).to_le_bytes());
    out[HEAD..HEAD + known.len()].copy_from_slice(&known);
    let (fields, _) = out[ANCESTORS_AT..].as_chunks_mut();
    for (field, ancestor) in fields.iter_mut().zip(ancestors) {
        *field = ancestor.0.to_le_bytes();
    }
    out[COPY_LEN - 1] = level;
    small_file::write_header(&mut out, MAGIC, VERSION);
    out
}

fn decode(bytes: &[u8; COPY_LEN]) -> Result<Fields, MembershipError> {
    let known = Membership::read_peers(&bytes[HEAD..], u16_at(bytes, 14).into())?;
    let ancestors = (0..MAX_ANCESTORS).map(|at| HistoryId(u64_at(bytes, ANCESTORS_AT + 8 * at)));
    let ancestors = ancestors.take_while(|it| it.is_some()).collect();
    Ok((known, bytes[COPY_LEN - 1], ancestors))
}

pub(crate) fn read<D: Dir>(dir: &D) -> Result<(Membership, Copies), StorageError> {
    read_fields(dir).map(|((known, ..), copies)| (known, copies))
}

fn read_fields<D: Dir>(dir: &D) -> Result<(Fields, Copies), StorageError> {
    let mut read = small_file::read_copies(dir, PEERS_NAME, (MAGIC, VERSION), decode);
    if let Err(StorageError::Corrupt { detail, .. }) = &mut read {
        *detail += "; without the file this node accepts its peers as they are now, which is safe only if none of \
                    them has lost its directory";
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::{Fault, Loss, Memory};

    fn open(memory: &Memory) -> Result<KnownPeers<Memory>, StorageError> {
        let names = memory.list("").expect("listed");
        KnownPeers::open(memory.clone(), &names, true)
    }

    #[test]
    fn the_level_is_the_lowest_of_the_recorded_peers() {
        let memory = Memory::new(1);
        let mut peers = open(&memory).expect("no peer is known");
        for (peer, level, lowest) in [(2, 5, 5), (3, 2, 2), (4, 5, 2)] {
            peers
                .record_with_level(&[(NodeId(peer), Incarnation(1))], level)
                .expect("written");
            peers.record(&[]).expect("nothing is new");
            assert_eq!(open(&memory).expect("sound").level(), lowest);
        }
    }

    #[test]
    fn a_recorded_peer_is_known_after_a_power_failure() {
        let memory = Memory::new(1);
        let mut peers = open(&memory).expect("no peer is known");
        assert_eq!(peers.list(), []);
        peers
            .record(&[(NodeId(3), Incarnation(30))])
            .expect("written");
        peers
            .record(&[(NodeId(2), Incarnation(20))])
            .expect("written");
        let steps = memory.steps();
        peers
            .record(&[(NodeId(2), Incarnation(20)), (NodeId(3), Incarnation(30))])
            .expect("known");
        assert_eq!(memory.steps(), steps, "nothing is written");

        let peers = open(&memory.power_cut(Loss::All)).expect("sound");
        assert_eq!(
            peers.list(),
            [(NodeId(2), Incarnation(20)), (NodeId(3), Incarnation(30))]
        );
    }

    #[test]
    fn a_replaced_incarnation_is_forgotten_at_once_or_not_at_all() {
        let mut steps = 0;
        loop {
            let memory = Memory::new(1);
            let mut peers = open(&memory).expect("no peer is known");
            peers
                .record(&[(NodeId(2), Incarnation(20)), (NodeId(3), Incarnation(30))])
                .expect("written");
            memory.fail_at(memory.steps() + steps, Fault::PowerOff);
            let replaced = peers.record(&[(NodeId(2), Incarnation(21))]);
            for seed in 0..16 {
                let left = open(&memory.power_cut(Loss::Random(seed))).expect("sound");
                let pairs = left.list();
                assert_eq!(pairs[1], (NodeId(3), Incarnation(30)), "step {steps}");
                let is_old = replaced.is_err() && pairs[0] == (NodeId(2), Incarnation(20));
                assert!(
                    is_old || pairs[0] == (NodeId(2), Incarnation(21)),
                    "step {steps}: {left:?}"
                );
            }
            if replaced.is_ok() {
                break;
            }
            assert_eq!(
                peers.list(),
                [(NodeId(2), Incarnation(20)), (NodeId(3), Incarnation(30))],
                "the old one is known then"
            );
            steps += 1;
        }
        assert!(steps >= 4, "only {steps} steps");
    }

    #[test]
    fn known_peers_survive_a_power_failure_at_any_step() {
        let mut steps = 0;
        loop {
            let memory = Memory::new(1);
            let mut peers = open(&memory).expect("no peer is known");
            peers
                .record(&[(NodeId(2), Incarnation(20))])
                .expect("written");
            memory.fail_at(memory.steps() + steps, Fault::PowerOff);
            let met = peers.record(&[(NodeId(3), Incarnation(30)), (NodeId(4), Incarnation(40))]);
            for seed in 0..16 {
                let left = open(&memory.power_cut(Loss::Random(seed))).expect("sound");
                let least: &[_] = match met {
                    Ok(()) => &[
                        (NodeId(2), Incarnation(20)),
                        (NodeId(3), Incarnation(30)),
                        (NodeId(4), Incarnation(40)),
                    ],
                    Err(_) => &[(NodeId(2), Incarnation(20))],
                };
                assert!(left.list().starts_with(least), "step {steps}: {left:?}");
            }
            if met.is_ok() {
                break;
            }
            assert_eq!(
                peers.list(),
                [(NodeId(2), Incarnation(20))],
                "it is not known then"
            );
            steps += 1;
        }
        assert!(steps >= 4, "only {steps} steps");
    }

    #[test]
    fn the_group_is_kept_with_the_peers_and_replaced_by_a_reset() {
        let memory = Memory::new(1);
        let mut peers = open(&memory).expect("no peer is known");
        assert_eq!(peers.history(), HistoryId::NONE);
        peers.join(HistoryId(0xF0)).expect("written");
        peers
            .record(&[(NodeId(2), Incarnation(20))])
            .expect("written");
        let mut peers = open(&memory.power_cut(Loss::All)).expect("sound");
        assert_eq!(
            (peers.history(), peers.list()),
            (HistoryId(0xF0), vec![(NodeId(2), Incarnation(20))])
        );
        peers.reset(HistoryId(0xF1)).expect("written");
        let peers = open(&peers.dir.power_cut(Loss::All)).expect("sound");
        assert_eq!((peers.history(), peers.list()), (HistoryId(0xF1), vec![]));
    }

    #[test]
    fn one_damaged_copy_is_repaired_and_two_are_an_error() {
        for at in [0, 8, 13, 14, 20, 4000] {
            let memory = Memory::new(1);
            let mut peers = open(&memory).expect("no peer is known");
            peers
                .record(&[(NodeId(2), Incarnation(20))])
                .expect("written");
            let flip = |at: usize| {
                let flip = |bytes: &mut [u8]| bytes[at] ^= 4;
                memory.damage(PEERS_NAME, flip).expect("damaged");
            };
            for at in [at, at + COPY_LEN] {
                flip(at);
                let mut peers = open(&memory).expect("the other copy is good");
                assert_eq!(peers.list(), [(NodeId(2), Incarnation(20))]);
                assert!(peers.repair_copies().expect("written"), "{at}");
                let mut peers = open(&memory.power_cut(Loss::All)).expect("sound");
                assert_eq!(
                    (peers.list(), peers.copies),
                    (vec![(NodeId(2), Incarnation(20))], Copies::Both)
                );
                assert!(!peers.repair_copies().expect("nothing to do"));
            }
            flip(at);
            flip(at + COPY_LEN);
            let error = open(&memory).expect_err("damaged").to_string();
            assert!(error.contains("without the file"), "{at}: {error}");
        }
    }
}
