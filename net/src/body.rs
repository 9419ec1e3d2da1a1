//! The body of a frame: ordinary bytes, or a part of a mapped file that may be overwritten while
//! the frame waits.
//!
//! A reference promises that its bytes do not change, so none is made to the second kind. The
//! socket gets their address, and TLS a copy by volatile reads.

use std::fmt;
use std::marker::PhantomData;

/// The holder of a frame's body. The length must not change while the frame is queued.
pub trait FrameBody {
    /// The bytes of the body.
    fn body_bytes(&self) -> BodyBytes<'_>;
}

impl<B: AsRef<[u8]>> FrameBody for B {
    fn body_bytes(&self) -> BodyBytes<'_> {
        BodyBytes::Stable(self.as_ref())
    }
}

/// The bytes of a [`FrameBody`].
#[derive(Clone, Copy, Debug)]
pub enum BodyBytes<'a> {
    /// Bytes that do not change.
    Stable(&'a [u8]),
    /// Bytes that may change, and so need checksums of their own. Only for the bulk lane, and not
    /// for `send_covered`.
    Volatile(RawSlice<'a>),
}

impl<'a> BodyBytes<'a> {
    #[inline]
    pub(crate) fn raw(self) -> RawSlice<'a> {
        match self {
            Self::Stable(bytes) => RawSlice::of(bytes),
            Self::Volatile(bytes) => bytes,
        }
    }

    #[inline]
    pub(crate) fn stable(self) -> &'a [u8] {
        match self {
            Self::Stable(bytes) => bytes,
            Self::Volatile(_) => panic!("a volatile body is sent uncovered, on the bulk lane"),
        }
    }
}

/// Like `IoSlice`, without the promise that the bytes stay the same.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct RawSlice<'a>(libc::iovec, PhantomData<&'a ()>);

impl<'a> RawSlice<'a> {
    /// The `len` bytes from `address` on.
    ///
    /// # Safety
    /// The bytes are readable during `'a`, and only the kernel changes them meanwhile.
    #[inline]
    pub unsafe fn new(address: *const u8, len: usize) -> Self {
        let vector = libc::iovec {
            iov_base: address.cast_mut().cast(),
            iov_len: len,
        };
        Self(vector, PhantomData)
    }

    #[inline]
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        // SAFETY: the bytes are borrowed for `'a`.
        unsafe { Self::new(bytes.as_ptr(), bytes.len()) }
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.0.iov_len
    }

    /// The bytes after the first `count`.
    #[inline]
    pub(crate) fn skip(self, count: usize) -> Self {
        assert!(count <= self.len(), "cannot skip {count} of {self:?}");
        // SAFETY: it is a part of these bytes.
        unsafe { Self::new(self.0.iov_base.cast::<u8>().add(count), self.len() - count) }
    }

    /// Copies as many bytes as fit, and returns their number. A copy of bytes that are being
    /// written may be torn.
    #[cfg(any(test, feature = "tls"))]
    pub(crate) fn copy_to(self, out: &mut [u8]) -> usize {
        // The compiler does not merge volatile reads.
        type Block = [u64; 4];
        let (mut done, count) = (0, self.len().min(out.len()));
        let (from, to) = (self.0.iov_base.cast::<u8>(), out.as_mut_ptr());
        while done < count {
            // SAFETY: both sides have `count` bytes, and a block is read only where it is aligned.
            // A volatile read allows that the kernel changes the bytes.
            unsafe {
                let (from, to) = (from.add(done), to.add(done));
                if size_of::<Block>() <= count - done && from.cast::<Block>().is_aligned() {
                    let block = from.cast::<Block>().read_volatile();
                    to.cast::<Block>().write_unaligned(block);
                    done += size_of::<Block>();
                } else {
                    to.write(from.read_volatile());
                    done += 1;
                }
            }
        }
        count
    }
}

impl fmt::Debug for RawSlice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_exact_at_every_alignment_and_length() {
        let bytes = Vec::from_iter(1..=90);
        for (start, len) in (0..=90).flat_map(|start| (0..100).map(move |len| (start, len))) {
            let mut out = [0; 100];
            let count = RawSlice::of(&bytes).skip(start).copy_to(&mut out[..len]);
            assert_eq!(out[..count], bytes[start..90.min(start + len)]);
            assert_eq!(out[count..], [0; 100][count..]);
        }
    }
}
