//! The CRC-32C of a record.
//!
//! The `crc32c` crate is made for long inputs: it aligns them and splits them into three streams.
//! For a short record that takes five times the instructions of a plain loop over its words, which
//! this file has for processors with an instruction for CRC-32C.

/// From this length on, the three streams of the crate are faster.
const LONG: usize = 768;

/// The checksum of all bytes of `record` after the first four, in which it is stored.
#[inline(always)]
pub(crate) fn of_record(record: &[u8]) -> u32 {
    if record.len() < LONG
        && let ([first, words @ ..], []) = record.as_chunks::<8>()
        && let Some(checksum) = short((u64::from_le_bytes(*first) >> 32) as u32, words)
    {
        return checksum;
    }
    crc32c::crc32c(&record[4..])
}

/// The checksum of four bytes and the words after them. `None` if the processor lacks the
/// instruction.
#[cfg(target_arch = "x86_64")]
#[inline]
fn short(first: u32, words: &[[u8; 8]]) -> Option<u32> {
    use std::arch::x86_64::{_mm_crc32_u32, _mm_crc32_u64};

    #[target_feature(enable = "sse4.2")]
    fn with_sse(first: u32, words: &[[u8; 8]]) -> u32 {
        let mut crc = u64::from(_mm_crc32_u32(!0, first));
        for word in words {
            crc = _mm_crc32_u64(crc, u64::from_le_bytes(*word));
        }
        !(crc as u32)
    }

    // SAFETY: the closure runs only if the processor has SSE 4.2.
    std::arch::is_x86_feature_detected!("sse4.2").then(|| unsafe { with_sse(first, words) })
}

#[cfg(target_arch = "aarch64")]
#[inline]
fn short(first: u32, words: &[[u8; 8]]) -> Option<u32> {
    use std::arch::aarch64::{__crc32cd, __crc32cw};

    #[target_feature(enable = "crc")]
    fn with_crc(first: u32, words: &[[u8; 8]]) -> u32 {
        let mut crc = __crc32cw(!0, first);
        for word in words {
            crc = __crc32cd(crc, u64::from_le_bytes(*word));
        }
        !crc
    }

    // SAFETY: the closure runs only if the processor has the CRC extension.
    std::arch::is_aarch64_feature_detected!("crc").then(|| unsafe { with_crc(first, words) })
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn short(_: u32, _: &[[u8; 8]]) -> Option<u32> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_crate_for_every_length_and_alignment() {
        let byte = |at: u32| (at.wrapping_mul(0x9e37_79b9) >> 19) as u8;
        let bytes: Vec<u8> = (0..2 * LONG as u32 + 8).map(byte).collect();
        for start in 0..8 {
            for len in 4..=2 * LONG {
                let record = &bytes[start..start + len];
                let expected = crc32c::crc32c(&record[4..]);
                assert_eq!(of_record(record), expected, "{len} bytes from {start}");
            }
        }
    }
}
