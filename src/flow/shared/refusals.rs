//! The refusals that the status shows: the last one between this node and each peer, in either
//! direction, and those of *strangers*. A stranger is no peer, or a second process with the id of
//! one. It is shown for as long as it keeps dialing.

use crate::status::RefusalStatus;
use crate::util::sparse::Sparse;

const MAX_REFUSALS: usize = 64;
/// How long a stranger is shown after its last dial: a refused node dials about once a second.
const STRANGER_US: u64 = 5_000_000;

#[derive(Debug, PartialEq)]
struct Shown {
    status: RefusalStatus,
    until_us: u64,
    repeats: u8,
}

#[derive(Debug, Default)]
pub(crate) struct Refusals(Sparse<Vec<Shown>>);

impl Refusals {
    pub(crate) fn shown(&self, now_us: u64) -> Vec<RefusalStatus> {
        let all = self.0.lock();
        let shown = all.iter().filter(|it| now_us < it.until_us);
        shown.map(|it| it.status.clone()).collect()
    }

    /// Shows a refusal in place of the node's last one. `stranger_at_us`: the present time, if the
    /// node is a stranger. Returns true once, when the refusal has been repeated `patience` times;
    /// without that it does not count.
    pub(crate) fn note(
        &self,
        status: RefusalStatus,
        stranger_at_us: Option<u64>,
        patience: Option<u8>,
    ) -> bool {
        let until_us = stranger_at_us.map_or(u64::MAX, |now_us| now_us + STRANGER_US);
        let mut all = self.0.lock();
        all.retain(|it| stranger_at_us < Some(it.until_us));
        let last = match all.iter().position(|it| it.status.peer == status.peer) {
            Some(at) if until_us < all[at].until_us => return false,
            at => at.map(|at| all.remove(at)),
        };
        // Both sides of two clusters dial, so their refusals come in turns.
        let goes_on = |last: &Shown| {
            last.status == status || patience.map_or(stranger_at_us.is_some(), |it| it > 0)
        };
        let before = last.filter(goes_on).map_or(0, |last| last.repeats);
        if all.len() >= MAX_REFUSALS {
            let stranger = all.iter().position(|it| it.until_us < u64::MAX);
            all.remove(stranger.unwrap_or(0));
        }
        let repeats = before.saturating_add(patience.is_some().into());
        all.push(Shown {
            status,
            until_us,
            repeats,
        });
        patience == Some(before)
    }

    pub(crate) fn clear(&self, peer: u64) {
        self.0
            .lock()
            .retain(|it| u64::from(it.status.peer.0) != peer);
    }

    /// Ends the refusals of the peers that have left. Those of strangers end by themselves.
    pub(crate) fn clear_former(&self, has_left: impl Fn(u64) -> bool) {
        let stays = |it: &Shown| it.until_us < u64::MAX || !has_left(it.status.peer.0.into());
        self.0.lock().retain(stays);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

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
        let warns = |(reason, patience)| refusals.note(status(2, reason), None, patience);
        let notes = [("a", None), ("a", Some(0)), ("a", Some(0)), ("b", Some(0))];
        assert_eq!(notes.map(warns), [false, true, false, true]);
        refusals.clear(2);
        let in_turns = ["a", "b", "a", "b"].map(|reason| (reason, Some(2)));
        assert_eq!(in_turns.map(warns), [false, false, true, false]);
    }

    #[test]
    fn strangers_hide_no_peer_and_end_by_themselves() {
        let refusals = Refusals::default();
        refusals.note(status(2, "peer"), None, None);
        for id in 2..1000 {
            refusals.note(status(id, "stranger"), Some(0), None);
        }
        assert_eq!(refusals.shown(0).len(), MAX_REFUSALS);
        assert_eq!(refusals.shown(STRANGER_US), [status(2, "peer")]);
    }
}
