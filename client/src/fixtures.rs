//! Values that the unit tests share.

use ringraft_session::wire::{Role, Status};
use ringraft_session::{NodeId, RandomHalf};

/// A leader without sessions, which takes one command of one byte at a time.
pub(crate) const LEADER: Status = Status {
    cluster: 1,
    group: 0,
    node: NodeId(1),
    max_in_flight: 1,
    max_request_bytes: 1,
    role: Role::Leader,
    has_sessions: false,
    generation: 0,
    uid: 0,
    random_half: RandomHalf::NONE,
};
