//! Passes digests between the apply stage, the peers, `states.rs` and `outputs.rs` on the network
//! stage, and acts on the results of the comparisons.

use storage::log_limiter::LogLimiter;

use crate::error::Fault;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::digests::Digests;
use crate::flow::links::writers::NetworkWriter;
use crate::flow::network::comparison::outputs::OutputComparison;
use crate::flow::network::comparison::states::{Comparison, Finding};
use crate::flow::network::link::Link;
use crate::types::{Index, NodeId};
use crate::wire::digest::{self, DIGEST, DigestMessage, OUTPUTS, OutputsMessage};

#[derive(Debug, Default)]
struct StatesAndOutputs {
    states: Comparison,
    outputs: OutputComparison,
}

#[derive(Debug, Default)]
pub(super) struct DigestExchange {
    /// Made with the first digest: many state machines have none.
    comparison: Option<Box<StatesAndOutputs>>,
    /// After this entry a majority had another state than this node.
    diverged: Option<Index>,
    /// A message may wait to be sent.
    has_work: bool,
    log_limiter: LogLimiter,
}

impl DigestExchange {
    #[inline]
    pub(super) fn has_work(&self, digests: &Digests) -> bool {
        self.has_work || digests.has_new()
    }

    pub(super) fn peer_up(&mut self, peer: NodeId) {
        if let Some(comparison) = &mut self.comparison {
            let StatesAndOutputs { states, outputs } = &mut **comparison;
            states.peer_up(peer);
            outputs.peer_up(peer);
            self.has_work |= !states.outgoing.is_empty() || !outputs.outgoing.is_empty();
        }
    }

    pub(super) fn receive(
        &mut self,
        shared: &Shared,
        writer: &NetworkWriter,
        peer: NodeId,
        message: DigestMessage,
    ) {
        self.has_work = true;
        let members = shared.report.members.get();
        let Some(finding) = self.comparison().states.hear(peer, message, &members) else {
            return;
        };
        if finding.differs {
            shared.digests.note_disputed(writer, finding.index);
            shared.digests.count_mismatch(writer);
            if let Some(suppressed) = self.log_limiter.allow(shared.clock.now_us(), peer.to_u64()) {
                let ((node, group), index) = (shared.ids(), finding.index);
                tracing::warn!(
                    node,
                    group,
                    peer = peer.0,
                    index,
                    suppressed,
                    "states differ: the peer's digest differs from this node's at this index. A node that differs from a majority \
                     stops; if none does, no majority agrees (docs/operating.md, \"State divergence\")"
                );
            }
        }
        self.conclude(&shared.digests, writer, finding);
    }

    /// A difference of the outputs stops no node, since its state may be right.
    pub(super) fn receive_outputs(
        &mut self,
        shared: &Shared,
        writer: &NetworkWriter,
        peer: NodeId,
        message: OutputsMessage,
    ) {
        self.has_work = true;
        let OutputsMessage { index, asks, .. } = message;
        if let Some(digest) = message.state {
            let message = DigestMessage {
                index,
                digest,
                asks,
            };
            self.receive(shared, writer, peer, message);
        } else if shared.digests.note_peer_outputs(writer) {
            shared.wake_all(); // The apply stage may take no digests so far.
        }
        let members = shared.report.members.get();
        let Some(after) = self.comparison().outputs.hear(peer, message, &members) else {
            return;
        };
        shared.digests.count_mismatch(writer);
        if let Some(suppressed) = self.log_limiter.allow(shared.clock.now_us(), peer.to_u64()) {
            let (node, group) = shared.ids();
            tracing::warn!(
                node,
                group,
                peer = peer.0,
                first = after + 1,
                last = index,
                suppressed,
                "outputs differ: the peer has emitted other outputs for these entries (docs/operating.md, \"State divergence\")"
            );
        }
    }

    fn comparison(&mut self) -> &mut StatesAndOutputs {
        self.comparison.get_or_insert_default()
    }

    fn conclude(&mut self, digests: &Digests, writer: &NetworkWriter, finding: Finding) {
        match finding.is_with_majority {
            Some(true) => digests.note_verified(writer, finding.index),
            Some(false) => self.diverged = Some(finding.index),
            None => {}
        }
    }

    /// Takes the new digests of this node, and sends what is to be sent.
    #[cold]
    pub(super) fn send(
        &mut self,
        shared: &Shared,
        writer: &NetworkWriter,
        link: &mut impl Link,
    ) -> usize {
        let members = shared.report.members.get();
        let id = shared.identity.id;
        for own in shared.digests.take(writer) {
            let StatesAndOutputs { states, outputs } = self.comparison();
            if let Some(digest) = own.outputs {
                outputs.begin(id, (own.index, digest), &members);
            }
            if let Some(state) = own.state {
                let finding = states.begin(id, (own.index, state), &members);
                self.conclude(&shared.digests, writer, finding);
            }
        }
        let mut outputs = std::mem::take(&mut self.comparison().outputs.outgoing);
        // If a message is lost, the next comparison may succeed.
        for (to, message) in std::mem::take(&mut self.comparison().states.outgoing) {
            let key = (to, message.index, message.asks);
            match outputs
                .iter()
                .position(|(to, it)| (*to, it.index, it.asks) == key)
            {
                Some(at) => {
                    let both = OutputsMessage {
                        state: Some(message.digest),
                        ..outputs.remove(at).1
                    };
                    link.offer(
                        shared.identity.group,
                        to,
                        OUTPUTS,
                        digest::encode_outputs(both).as_ref(),
                    );
                }
                None => link.offer(
                    shared.identity.group,
                    to,
                    DIGEST,
                    digest::encode(message).as_ref(),
                ),
            }
        }
        for (to, message) in outputs {
            link.offer(
                shared.identity.group,
                to,
                OUTPUTS,
                digest::encode_outputs(message).as_ref(),
            );
        }
        self.has_work = false;
        1
    }

    /// Fails if this node has to stop.
    #[inline]
    pub(super) fn check(&self) -> Result<(), Fault> {
        self.diverged
            .map_or(Ok(()), |index| Err(Fault::Diverged { index }))
    }
}
