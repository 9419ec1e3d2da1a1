//! The creation record says how a directory began, in 16 bytes of the file `identity`.
//! `log/life_cycle_files.rs` changes them.
//!
//! ```text
//!  0         8      12      13      16
//!  ├ created ┼ list ┼ flags ┼ zeros ┤
//! ```

use crate::record::{u32_at, u64_at};

const HAS_CHANGED_CLUSTER: u8 = 1;
const HAS_GIVEN_UP: u8 = 2;
const REPLACES: u8 = 4;

/// How a directory began. It is stored in the file `identity`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Creation {
    /// [`Options::created_us`](crate::Options::created_us); 0 in the directories of versions that
    /// did not record it.
    pub created_us: u64,
    /// The directory was created to bootstrap a group, and has given that up. The number stands for
    /// the list of members with which the node ran then.
    pub gave_up_with: Option<u32>,
    /// The directory was created with another cluster id.
    pub has_changed_cluster: bool,
    /// The directory was created with [`Options::replaces`](crate::Options::replaces), and has
    /// given up bootstrapping.
    pub replaces: bool,
}

impl Creation {
    pub(crate) const LEN: usize = 16;

    pub(crate) fn at(created_us: u64) -> Self {
        Self {
            created_us,
            ..Self::default()
        }
    }

    pub(crate) fn encode(&self) -> [u8; Self::LEN] {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let mut out = [0; Self::LEN];
        out[..8].copy_from_slice(&self.created_us.to_le_bytes());
        out[8..12].copy_from_slice(&self.gave_up_with.unwrap_or(0).to_le_bytes());
        out[12] = flag(self.has_changed_cluster, HAS_CHANGED_CLUSTER)
            | flag(self.gave_up_with.is_some(), HAS_GIVEN_UP)
            | flag(self.replaces, REPLACES);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        Self {
            created_us: u64_at(bytes, 0),
            gave_up_with: (bytes[12] & HAS_GIVEN_UP != 0).then(|| u32_at(bytes, 8)),
            has_changed_cluster: bytes[12] & HAS_CHANGED_CLUSTER != 0,
            replaces: bytes[12] & REPLACES != 0,
        }
    }
}
