//! Hashes of parts of the state, by which the servers compare theirs. Small parts are hashed when
//! the digest is asked for. Large ones keep a [`Sum`] up to date.

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Raise it with everything that gives the same changes another result, or the same state another
/// digest.
pub(crate) const VERSION: u32 = 2;

/// The hash of a value as a snapshot has it.
pub(crate) fn hash(value: &impl Serialize) -> u64 {
    postcard::serialize_with_flavor(value, Hasher(0)).expect("a snapshot takes the same value")
}

/// Chains the hashes of the pieces that postcard writes: numbers, and whole texts.
struct Hasher(u64);

impl Flavor for Hasher {
    type Output = u64;

    fn try_extend(&mut self, piece: &[u8]) -> postcard::Result<()> {
        self.0 = xxh3_64_with_seed(piece, self.0);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn finalize(self) -> postcard::Result<u64> {
        Ok(self.0)
    }
}

/// The sum of the hashes of the items in a collection. It is in no snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Sum(u64);

impl Sum {
    pub(crate) fn of(items: impl Iterator<Item: Serialize>) -> Self {
        let mut sum = Self::default();
        items.for_each(|item| sum.add(&item));
        sum
    }

    pub(crate) fn add(&mut self, item: &impl Serialize) {
        self.0 = self.0.wrapping_add(hash(item));
    }

    pub(crate) fn remove(&mut self, item: &impl Serialize) {
        self.0 = self.0.wrapping_sub(hash(item));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_depends_on_its_items_and_not_on_their_order() {
        let sum = |items: &[(&str, u64)]| Sum::of(items.iter());
        let mut both = sum(&[("a", 1), ("b", 2)]);
        assert_eq!(both, sum(&[("b", 2), ("a", 1)]));
        assert_ne!(both, sum(&[("a", 2), ("b", 1)]));
        both.remove(&("a", 1_u64));
        assert_eq!(both, sum(&[("b", 2)]));
    }
}
