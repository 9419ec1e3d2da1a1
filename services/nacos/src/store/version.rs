//! The cluster's version: the set of commands that the servers may propose. A server skips a
//! command that it cannot read, and would have another state from then on. So the leader raises the
//! version only when all members have announced it (`tasks/upgrade.rs`), and no server proposes a
//! command of a later version before that (`app/proposals.rs`).

use serde::{Deserialize, Serialize};

/// A set of commands, which includes those of all earlier versions. As a change, it raises the
/// version of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version(pub(crate) u8);

impl Version {
    /// The commands that every server applies.
    pub(crate) const BASE: Self = Self(0);
    /// Instances of connections, conditional publications and locks.
    pub(crate) const GRPC: Self = Self(1);
    /// An operator's overrides of instances, and snapshots of version 3.
    pub(crate) const OVERRIDES: Self = Self(2);
    /// The commands that this server applies.
    pub(crate) const OWN: Self = Self::OVERRIDES;
}
