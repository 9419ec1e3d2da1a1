//! Detects divergence. `digests.rs` exchanges digests of the state with the peers, and `states.rs`
//! decides whose state is wrong. `outputs.rs` compares the outputs. `term_check.rs` compares the
//! log with that of each new leader.

mod digests;
mod outputs;
mod states;
mod term_check;

use storage::Reader;

use crate::error::Fault;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::stages::ConsensusCells;
use crate::flow::links::shared::watermarks::Watermarks;
use crate::flow::links::writers::NetworkWriter;
use crate::flow::network::comparison::digests::DigestExchange;
use crate::flow::network::comparison::term_check::TermCheck;
use crate::flow::network::link::Link;
use crate::raft::Append;
use crate::types::{Index, NodeId};
use crate::wire::digest::{DigestMessage, OutputsMessage};
use crate::wire::entry_mark::MarkMessage;

#[derive(Debug, Default)]
pub(super) struct Comparisons {
    digests: DigestExchange,
    terms: TermCheck,
}

impl Comparisons {
    /// A peer counts from now on. It may be another process than before, so it is compared anew.
    pub(super) fn peer_up(&mut self, peer: NodeId) {
        self.digests.peer_up(peer);
        self.terms.peer_up(peer);
    }

    /// Whether entry 1 of this log is known to match the leader's, or to have another term and so
    /// be replaced. Asks the leader otherwise.
    #[cold]
    pub(super) fn shares_first_entry(
        &mut self,
        watermarks: &Watermarks,
        leader: NodeId,
        log: &Reader,
    ) -> bool {
        let is_empty = watermarks.last.get() == 0;
        self.terms.compare_first_entry(leader, is_empty, log)
    }

    /// Call this before the consensus stage gets the append, which may replace entries.
    #[inline]
    pub(super) fn on_append(&mut self, leader: NodeId, append: &Append, log: &Reader) {
        self.terms.on_append(leader, append, log);
    }

    /// Returns the index at which this log contradicts that of its leader, if the mark shows one.
    pub(super) fn on_entry_mark(
        &mut self,
        consensus: &ConsensusCells,
        peer: NodeId,
        message: MarkMessage,
        log: &Reader,
    ) -> Option<Index> {
        let leads = |term| consensus.leads(term);
        self.terms
            .receive(peer, message, consensus.term(), leads, log)
    }

    pub(super) fn on_digest(
        &mut self,
        shared: &Shared,
        writer: &NetworkWriter,
        peer: NodeId,
        message: DigestMessage,
    ) {
        self.digests.receive(shared, writer, peer, message);
    }

    pub(super) fn on_outputs(
        &mut self,
        shared: &Shared,
        writer: &NetworkWriter,
        peer: NodeId,
        message: OutputsMessage,
    ) {
        self.digests.receive_outputs(shared, writer, peer, message);
    }

    #[inline]
    pub(super) fn has_work(&self, shared: &Shared) -> bool {
        self.terms.has_work() || self.digests.has_work(&shared.digests)
    }

    /// Sends the questions and answers that are due. Returns how much was done.
    #[inline]
    pub(super) fn send(
        &mut self,
        shared: &Shared,
        writer: &NetworkWriter,
        link: &mut impl Link,
    ) -> usize {
        let mut work = 0;
        if self.digests.has_work(&shared.digests) {
            work += self.digests.send(shared, writer, link);
        }
        if self.terms.has_work() {
            work += self.terms.send(shared.identity.group, link);
        }
        work
    }

    /// Fails if this node has to stop, because its state differs from that of a majority.
    #[inline]
    pub(super) fn check(&self) -> Result<(), Fault> {
        self.digests.check()
    }
}
