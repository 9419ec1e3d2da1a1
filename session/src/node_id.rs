//! The id of a node.
//!
//! This crate defines the type because it has no dependencies, so the transport, the storage and
//! the library can all use it. Users find it as `ringraft::NodeId`.

use std::fmt;

/// Identifies a node for its whole life, whatever its address. The id of a removed member may be
/// added again. `1 ..= u32::MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

impl NodeId {
    /// The id that no node has. It stands for a client in a hello, and fills the empty slots of
    /// rings. The transport refuses a peer that claims it.
    #[doc(hidden)]
    pub const NONE: Self = Self(0);

    /// Decodes a field of a frame or a file, which has 64 bits for an id. Returns `None` for a
    /// value above `u32::MAX`, which must not pass for the node with the same lower half.
    #[doc(hidden)]
    #[inline]
    pub fn from_u64(field: u64) -> Option<Self> {
        u32::try_from(field).ok().map(Self)
    }

    /// The value for a field of a frame or a file.
    #[doc(hidden)]
    #[inline]
    pub fn to_u64(self) -> u64 {
        self.0.into()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
