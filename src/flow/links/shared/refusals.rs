//! The refusals that the status shows: the last one between this node and each peer, in either
//! direction, and those of *non-peers*: an unknown process, or a second one with the id of a peer.

use crate::status::RefusalStatus;
use crate::types::NodeId;
use crate::util::sparse::Sparse;

const MAX_REFUSALS: usize = 64;

/// How long a refusal is shown, unless its peer is admitted or has left before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Also while the peer is down: the refusal tells why the member cannot return as it is.
    Member,
    /// While the peer is connected, and has the group open. If the connection ends early, until
    /// this time: two refused processes with one id keep replacing each other's connection.
    Connection { until_us: u64 },
    /// Until this time. Each dial repeats the refusal.
    Dial { until_us: u64 },
    /// Likewise, and it replaces no refusal of a peer.
    NonPeer { until_us: u64 },
}

impl Lifetime {
    fn is_non_peer(self) -> bool {
        matches!(self, Self::NonPeer { .. })
    }

    fn includes(self, now_us: u64) -> bool {
        match self {
            Self::Member | Self::Connection { .. } => true,
            Self::Dial { until_us } | Self::NonPeer { until_us } => now_us < until_us,
        }
    }
}

#[derive(Debug, PartialEq)]
struct Shown {
    status: RefusalStatus,
    lifetime: Lifetime,
    repeats: u8,
    is_hidden: bool,
}

impl Shown {
    fn is_of_connection(&self, peer: NodeId) -> bool {
        self.status.peer == peer && matches!(self.lifetime, Lifetime::Connection { .. })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Refusals(Sparse<Vec<Shown>>);

impl Refusals {
    pub(crate) fn shown(&self, now_us: u64) -> Vec<RefusalStatus> {
        let all = self.0.lock();
        let shown = all
            .iter()
            .filter(|it| it.lifetime.includes(now_us) && !it.is_hidden);
        shown.map(|it| it.status.clone()).collect()
    }

    /// Shows a refusal in place of the node's last one. Returns true once, when the refusal has
    /// been repeated `warn_after` times; without that it does not count.
    pub(crate) fn note(
        &self,
        now_us: u64,
        status: RefusalStatus,
        lifetime: Lifetime,
        warn_after: Option<u8>,
    ) -> bool {
        let mut all = self.0.lock();
        all.retain(|it| it.lifetime.includes(now_us));
        let is_non_peer = lifetime.is_non_peer();
        // A hidden refusal stays beside that of a non-peer.
        let is_same = |it: &Shown| it.status.peer == status.peer && !(is_non_peer && it.is_hidden);
        let last = match all.iter().position(is_same) {
            Some(at) if is_non_peer && !all[at].lifetime.is_non_peer() => return false,
            at => at.map(|at| all.remove(at)),
        };
        all.retain(|it| !is_same(it));
        // Both sides of two clusters dial, so their refusals come in turns.
        let goes_on =
            |last: &Shown| last.status == status || warn_after.map_or(is_non_peer, |it| it > 0);
        let before = last.filter(goes_on).map_or(0, |last| last.repeats);
        if all.len() >= MAX_REFUSALS {
            let non_peer = all.iter().position(|it| it.lifetime.is_non_peer());
            all.remove(non_peer.unwrap_or(0));
        }
        let repeats = before.saturating_add(warn_after.is_some().into());
        all.push(Shown {
            status,
            lifetime,
            repeats,
            is_hidden: false,
        });
        warn_after == Some(before)
    }

    /// Hides the refusal on a connection that neither side needs, or shows it again.
    pub(crate) fn set_hidden(&self, peer: NodeId, is_hidden: bool) {
        let mut all = self.0.lock();
        if let Some(shown) = all.iter_mut().find(|it| it.is_of_connection(peer)) {
            shown.is_hidden = is_hidden;
        }
    }

    pub(crate) fn clear(&self, peer: NodeId) {
        self.0.lock().retain(|it| it.status.peer != peer);
    }

    /// The peer has disconnected. Any other refusal with its id replaces what is left of this one.
    pub(crate) fn disconnected(&self, peer: NodeId) {
        for shown in self.0.lock().iter_mut() {
            if let Lifetime::Connection { until_us } = shown.lifetime
                && shown.is_of_connection(peer)
                && !shown.is_hidden
            {
                shown.lifetime = Lifetime::NonPeer { until_us };
            }
        }
    }

    /// The peer has disconnected, or closed the group.
    pub(crate) fn clear_connection(&self, peer: NodeId) {
        self.0.lock().retain(|it| !it.is_of_connection(peer));
    }

    /// Ends the refusals of the peers that have left. Those of non-peers end by themselves.
    pub(crate) fn clear_former(&self, has_left: impl Fn(NodeId) -> bool) {
        let stays = |it: &Shown| it.lifetime.is_non_peer() || !has_left(it.status.peer);
        self.0.lock().retain(stays);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(peer: u32, reason: &str) -> RefusalStatus {
        RefusalStatus {
            peer: NodeId(peer),
            by_peer: false,
            reason: reason.into(),
        }
    }

    #[test]
    fn a_refusal_is_a_warning_once() {
        let refusals = Refusals::default();
        let warns = |(reason, warn_after)| {
            refusals.note(0, status(2, reason), Lifetime::Member, warn_after)
        };
        let refused = [("a", None), ("a", Some(0)), ("a", Some(0)), ("b", Some(0))];
        assert_eq!(refused.map(warns), [false, true, false, true]);
        refusals.clear(NodeId(2));
        let in_turns = ["a", "b", "a", "b"].map(|reason| (reason, Some(2)));
        assert_eq!(in_turns.map(warns), [false, false, true, false]);
    }

    #[test]
    fn a_refusal_outlasts_a_short_connection_and_ends_with_a_long_one() {
        let refusals = Refusals::default();
        let lifetime = Lifetime::Connection { until_us: 5 };
        refusals.note(0, status(2, "a"), lifetime, None);
        assert_eq!(refusals.shown(9), [status(2, "a")]);
        refusals.disconnected(NodeId(2));
        refusals.clear_connection(NodeId(2));
        assert_eq!(refusals.shown(4), [status(2, "a")]);
        assert_eq!(refusals.shown(5), []);
    }

    #[test]
    fn non_peers_hide_no_peer_and_end_by_themselves() {
        let refusals = Refusals::default();
        refusals.note(0, status(2, "peer"), Lifetime::Member, None);
        for id in 2..1000 {
            refusals.note(
                0,
                status(id, "non-peer"),
                Lifetime::NonPeer { until_us: 5 },
                None,
            );
        }
        assert_eq!(refusals.shown(0).len(), MAX_REFUSALS);
        assert_eq!(refusals.shown(5), [status(2, "peer")]);
    }
}
