//! The beats that this server takes, and the message that reports them to the leader
//! (`tasks/leases.rs`).

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use ringraft::Node;

/// Most leases in one message or change.
pub(crate) const MAX_LEASES: usize = 4096;
/// The first byte of a message with registrations of eight bytes each.
const BEATS: u8 = 1;

/// The beats that this server has taken, and not yet reported.
#[derive(Debug, Default)]
pub(crate) struct Beats {
    taken: Mutex<HashSet<u64>>,
    pub(crate) is_alone: AtomicBool,
}

impl Beats {
    /// Takes a beat of an instance. `false`: no leader would hear of it.
    pub(crate) fn take(&self, registration: u64) -> bool {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        taken.insert(registration);
        !self.is_alone.load(Ordering::Relaxed)
    }

    /// Reports all beats. If there is no room, the next beats come soon.
    pub(crate) fn report(&self, node: &Node) {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let taken: Vec<u64> = taken.drain().collect();
        for part in taken.chunks(MAX_LEASES) {
            let _ = node.message_leader(&encode(part));
        }
    }
}

fn encode(registrations: &[u64]) -> Vec<u8> {
    let mut message = vec![BEATS];
    message.extend(registrations.iter().flat_map(|one| one.to_le_bytes()));
    message
}

/// The registrations in a message; none if it is of another kind.
pub(crate) fn decode(message: &[u8]) -> impl Iterator<Item = u64> {
    let registrations = message.strip_prefix(&[BEATS]).unwrap_or_default();
    let (registrations, _) = registrations.as_chunks();
    registrations.iter().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_the_registrations() {
        assert_eq!(
            decode(&encode(&[1, u64::MAX])).collect::<Vec<_>>(),
            [1, u64::MAX]
        );
        for other in [&b""[..], b"\x02aaaaaaaa", b"\x01a"] {
            assert_eq!(decode(other).count(), 0);
        }
    }
}
