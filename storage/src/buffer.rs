//! Buffers for reading files.

/// `buffer.resize(len, 0)`, which an unoptimised build does byte by byte.
pub(crate) fn resize(buffer: &mut Vec<u8>, len: usize) {
    static ZEROS: [u8; 4096] = [0; 4096];
    buffer.truncate(len);
    buffer.reserve(len - buffer.len());
    while buffer.len() < len {
        buffer.extend_from_slice(&ZEROS[..ZEROS.len().min(len - buffer.len())]);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_does_what_the_vector_does() {
        for len in [0, 2, 3, 4, 4099, 10_000] {
            let (mut ours, mut theirs) = (vec![7; 3], vec![7; 3]);
            super::resize(&mut ours, len);
            theirs.resize(len, 0);
            assert_eq!(ours, theirs);
        }
    }
}
