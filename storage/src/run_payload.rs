//! The payload of a run: a record that holds several consecutive commands of one term, time and
//! proposer.
//!
//! ```text
//!  for each command:  varint(length << 2 | has a step << 1 | is skipped)   [ zigzag varint(step) ]   bytes
//! ```
//!
//! A command's token is that of the command before it plus the step. The step is 0 at first, and
//! stays until a command names another one. So a command below 32 bytes mostly takes one byte more
//! than its length.

/// The longest payload of a run, in bytes. It bounds the search for an index inside a run, and the
/// reach of a damaged byte.
pub(crate) const MAX_RUN_BYTES: usize = 4096;
/// The most bytes before a command.
pub(crate) const MAX_PREFIX_BYTES: usize = 12;
/// The bit in a command's first byte that keeps it from the state machine.
pub(crate) const IS_SKIPPED: u8 = 1;
const HAS_STEP: u64 = 2;

/// Appends a command. `step`: the new step of the tokens, if it changes.
#[inline(always)]
pub(crate) fn push(out: &mut Vec<u8>, is_skipped: bool, step: Option<u64>, command: &[u8]) {
    let prefix = (command.len() as u64) << 2 | u64::from(is_skipped);
    match step {
        None => push_varint(out, prefix),
        Some(step) => {
            push_varint(out, prefix | HAS_STEP);
            push_varint(out, step << 1 ^ (step as i64 >> 63) as u64);
        }
    }
    out.extend_from_slice(command);
}

/// Takes the command at the front of `bytes`, and updates `step`. Returns it and the bytes after
/// it; `None` if it is cut short.
#[inline(always)]
pub(crate) fn split<'a>(bytes: &'a [u8], step: &mut u64) -> Option<(&'a [u8], &'a [u8])> {
    if let [prefix, rest @ ..] = bytes
        && prefix & (0x80 | HAS_STEP as u8) == 0
    {
        return rest.split_at_checked(usize::from(prefix >> 2));
    }
    let (prefix, mut rest) = split_varint(bytes)?;
    if prefix & HAS_STEP != 0 {
        let zigzag;
        (zigzag, rest) = split_varint(rest)?;
        *step = zigzag >> 1 ^ (zigzag & 1).wrapping_neg();
    }
    rest.split_at_checked(usize::try_from(prefix >> 2).ok()?)
}

/// The bytes after the first `count` commands; `None` if there are fewer.
pub(crate) fn after(payload: &[u8], count: u64) -> Option<&[u8]> {
    (0..count).try_fold(payload, |rest, _| Some(split(rest, &mut 0)?.1))
}

/// Whether `payload` is that of a run with exactly `count` commands.
pub(crate) fn is_valid(payload: &[u8], count: u64) -> bool {
    2 <= count
        && payload.len() <= MAX_RUN_BYTES
        && after(payload, count).is_some_and(<[u8]>::is_empty)
}

#[inline(always)]
fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline(always)]
fn split_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (&first, mut rest) = bytes.split_first()?;
    if first < 0x80 {
        return Some((first.into(), rest));
    }
    let (mut value, mut shift) = (u64::from(first & 0x7f), 7);
    loop {
        let byte;
        (byte, rest) = rest.split_first()?;
        value |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if *byte < 0x80 {
            return Some((value, rest));
        }
        shift += 7;
    }
}
