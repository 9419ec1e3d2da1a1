//! Compares this node's outputs with those of its peers, at the entries and by the exchange of
//! `states.rs`.
//!
//! Each process sums the hashes of its outputs from its start on. Two sums that begin with the same
//! entry are equal. Any two keep their difference, so a comparison covers all outputs since the
//! last one with that peer, whatever messages were lost in between.

use std::collections::{BTreeMap, VecDeque};

use storage::Membership;

use crate::flow::links::shared::digests::KEPT;
use crate::types::{Index, NodeId};
use crate::wire::digest::{OutputDigest, OutputsMessage};

/// A comparison with a peer.
#[derive(Clone, Copy, Debug)]
struct Compared {
    index: Index,
    /// The entries after which the sums of this node and of the peer begin.
    starts: [Index; 2],
    difference: u64,
}

#[derive(Debug, Default)]
pub(super) struct OutputComparison {
    /// The latest digests of this node, oldest first; only one until the group has outputs.
    own: VecDeque<(Index, OutputDigest)>,
    has_outputs: bool,
    /// The last comparison with each member on its present connection.
    last: BTreeMap<NodeId, Compared>,
    /// The messages to send, each with its peer.
    pub(super) outgoing: Vec<(NodeId, OutputsMessage)>,
}

impl OutputComparison {
    /// Node `own`, this one, has a new digest.
    pub(super) fn begin(
        &mut self,
        own: NodeId,
        digest: (Index, OutputDigest),
        members: &Membership,
    ) {
        self.has_outputs |= digest.1.sum != 0;
        if self.own.len() == KEPT || !self.has_outputs {
            self.own.pop_front();
        }
        self.own.push_back(digest);
        self.last.retain(|peer, _| is_member(members, *peer));
        for peer in members.members().iter().filter(|member| member.id != own) {
            self.send(peer.id, digest, true);
        }
    }

    pub(super) fn peer_up(&mut self, peer: NodeId) {
        self.last.remove(&peer); // It may be another process.
        if let Some(latest) = self.own.back() {
            self.send(peer, *latest, true);
        }
    }

    /// Takes the digest of a peer. If the outputs up to its index differ, returns the entry after
    /// which they do.
    pub(super) fn hear(
        &mut self,
        peer: NodeId,
        message: OutputsMessage,
        members: &Membership,
    ) -> Option<Index> {
        self.has_outputs = true;
        let (index, own) = *self.own.iter().find(|own| own.0 == message.index)?;
        if message.asks {
            self.send(peer, (index, own), false);
        }
        if !is_member(members, peer) || self.last.get(&peer).is_some_and(|last| last.index >= index)
        {
            return None;
        }
        let starts = [own.after, message.outputs.after];
        let difference = own.sum.wrapping_sub(message.outputs.sum);
        match self.last.insert(
            peer,
            Compared {
                index,
                starts,
                difference,
            },
        ) {
            Some(last) if last.starts == starts => {
                (last.difference != difference).then_some(last.index)
            }
            _ => (starts[0] == starts[1] && difference != 0).then_some(own.after),
        }
    }

    fn send(&mut self, peer: NodeId, (index, outputs): (Index, OutputDigest), asks: bool) {
        if self.has_outputs {
            self.outgoing.push((
                peer,
                OutputsMessage {
                    index,
                    outputs,
                    state: None,
                    asks,
                },
            ));
        }
    }
}

fn is_member(members: &Membership, id: NodeId) -> bool {
    members.members().iter().any(|member| member.id == id)
}
