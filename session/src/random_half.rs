//! The part of a history id that clients see. `storage/src/identifiers.rs` has the whole id.

/// The half of a history id that tells two bootstraps with the same member list apart. A restore
/// changes it too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RandomHalf(pub u32);

impl RandomHalf {
    /// The node does not know the final id of its history yet.
    pub const NONE: Self = Self(0);

    /// Whether this is [`NONE`](Self::NONE).
    #[inline]
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }

    /// Whether this is not [`NONE`](Self::NONE).
    #[inline]
    pub fn is_some(self) -> bool {
        self != Self::NONE
    }
}
