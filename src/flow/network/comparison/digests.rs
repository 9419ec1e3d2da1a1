//! Digests on the network stage: passes them between the apply stage, the peers and `states.rs`, and acts on what they show.

use std::sync::atomic::Ordering;

use crate::error::Fault;
use crate::flow::network::comparison::states::{Comparison, Finding};
use crate::flow::network::link::Link;
use crate::flow::shared::Shared;
use crate::types::Index;
use crate::util::log_limiter::LogLimiter;
use crate::wire::digest::{self, DIGEST, DigestMessage};

#[derive(Debug, Default)]
pub(crate) struct DigestExchange {
    /// Made with the first digest: many state machines have none.
    comparison: Option<Box<Comparison>>,
    /// After this entry a majority had another state than this node.
    diverged: Option<Index>,
    /// There may be something to send.
    has_work: bool,
    log_limiter: LogLimiter,
}

impl DigestExchange {
    #[inline]
    pub(crate) fn has_work(&self, shared: &Shared) -> bool {
        self.has_work || shared.digests.has_new()
    }

    pub(crate) fn peer_up(&mut self, peer: u64) {
        if let Some(comparison) = &mut self.comparison {
            comparison.peer_up(peer);
            self.has_work |= !comparison.outgoing.is_empty();
        }
    }

    pub(crate) fn receive(&mut self, shared: &Shared, peer: u64, message: DigestMessage) {
        self.has_work = true;
        let members = shared.report.members.get();
        let Some(finding) = self.comparison().hear(peer, message, &members) else {
            return;
        };
        if finding.differs {
            shared.digests.mismatches.fetch_add(1, Ordering::Relaxed);
            if let Some(suppressed) = self.log_limiter.allow(shared.clock.now_us(), peer) {
                let ((node, group), index) = (shared.ids(), finding.index);
                tracing::warn!(
                    node,
                    group,
                    peer,
                    index,
                    suppressed,
                    "states differ: the peer has another one after this entry. A node that differs from a majority stops; if none \
                     does, no majority agrees (docs/operating.md, \"The states differ\")"
                );
            }
        }
        self.conclude(shared, finding);
    }

    fn comparison(&mut self) -> &mut Comparison {
        self.comparison.get_or_insert_default()
    }

    fn conclude(&mut self, shared: &Shared, finding: Finding) {
        match finding.is_with_majority {
            Some(true) => {
                shared
                    .digests
                    .verified
                    .fetch_max(finding.index, Ordering::Relaxed);
            }
            Some(false) => self.diverged = Some(finding.index),
            None => {}
        }
    }

    /// Takes the new digests of this node, and sends what is to be sent.
    #[cold]
    pub(crate) fn send(&mut self, shared: &Shared, link: &mut impl Link) -> usize {
        let members = shared.report.members.get();
        for digest in shared.digests.take() {
            let finding = self
                .comparison()
                .begin(shared.id.0.into(), digest, &members);
            self.conclude(shared, finding);
        }
        for (to, message) in std::mem::take(&mut self.comparison().outgoing) {
            // If it is lost, the next comparison may succeed.
            link.offer(shared, to, DIGEST, digest::encode(message).as_ref());
        }
        self.has_work = false;
        1
    }

    /// Fails if this node has to stop.
    #[inline]
    pub(crate) fn check(&self) -> Result<(), Fault> {
        self.diverged
            .map_or(Ok(()), |index| Err(Fault::Diverged { index }))
    }
}
