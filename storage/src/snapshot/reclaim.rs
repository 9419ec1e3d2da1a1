//! Frees the disk space of large files piece by piece.
//!
//! Removing a file frees all of its space at once. On a file system mounted with `discard` that is
//! one long operation of the device, and every flush of the log waits for it.

use std::sync::Arc;

use crate::backend::budget::Throttle;
use crate::backend::{Dir, File};
use crate::warnings::{Survived, warn};

/// Bytes freed at a time.
const STEP: u64 = 8 << 20;
/// Bytes freed at a time beside flushes.
const SHORT_STEP: u64 = 1 << 20;

/// Files that were removed, durably, and have no reader. Dropping this frees the rest at once.
#[derive(Debug)]
pub struct Reclaim<D: Dir> {
    files: Vec<(D::File, Arc<Throttle>)>,
}

impl<D: Dir> Default for Reclaim<D> {
    fn default() -> Self {
        Self { files: Vec::new() }
    }
}

impl<D: Dir> Reclaim<D> {
    /// Whether all space is freed.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn add(&mut self, files: Vec<D::File>, throttle: &Arc<Throttle>) {
        self.files
            .extend(files.into_iter().map(|file| (file, throttle.clone())));
    }

    /// The space that is not freed yet.
    pub fn bytes(&self) -> u64 {
        self.files.iter().flat_map(|(file, _)| file.length()).sum()
    }

    /// Frees one piece if the host's budget allows it. Returns the microseconds until the next
    /// call; `None` if all is freed.
    pub fn reclaim_in_turn(&mut self) -> Option<u64> {
        if self.files.last()?.1.pause_us() == 0 {
            self.reclaim();
        }
        Some(self.files.last()?.1.pause_us())
    }

    /// Frees all pieces without pauses.
    pub fn reclaim_all(&mut self) {
        while let Some((_, throttle)) = self.files.last() {
            throttle.limit_headroom(0);
            self.reclaim();
        }
    }

    /// Frees one piece. Blocks on the disk: call it on a background thread.
    pub fn reclaim(&mut self) {
        let Some((file, throttle)) = self.files.last() else {
            return;
        };
        let step = if throttle.yields() { SHORT_STEP } else { STEP };
        let has_more = file.length().and_then(|length| {
            if length <= step {
                return Ok(false);
            }
            throttle
                .piece(0, || file.reclaim(length - step))
                .map(|()| true)
        });
        match has_more {
            Ok(true) => return,
            Err(error) if error.kind() != std::io::ErrorKind::Unsupported => {
                warn(Survived::Cleanup, file.path(), &error)
            }
            _ => {}
        }
        self.files.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Disk;
    use crate::simulated::memory::Memory;

    #[test]
    fn space_is_freed_piece_by_piece() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(dir.path());
        for (length, pieces) in [(0, 1), (STEP, 1), (3 * STEP + 5, 4), (4 * STEP, 4)] {
            let file = disk.create_empty("f").expect("created");
            if let Some(last) = length.checked_sub(1) {
                file.write_at(last, &[1]).expect("written");
            }
            disk.remove("f").expect("removed");
            let mut gone = Reclaim::<Disk>::default();
            gone.add(vec![file.clone()], &Arc::default());
            for piece in 1..=pieces {
                assert!(!gone.is_empty(), "piece {piece} of {length}");
                gone.reclaim();
                // Dropping the last handle frees the last piece.
                let left = length - STEP * piece.min(pieces - 1);
                assert_eq!(
                    file.length().expect("its length"),
                    left,
                    "{piece} of {length}"
                );
            }
            assert!(gone.is_empty(), "of {length}");
        }
    }

    #[test]
    fn without_partial_reclaim_all_space_is_freed_at_once() {
        let memory = Memory::new(1);
        let file = memory.create_empty("f").expect("created");
        file.write_at(0, &vec![1; 2 * STEP as usize])
            .expect("written");
        let mut gone = Reclaim::<Memory>::default();
        gone.add(vec![file], &Arc::default());
        gone.reclaim();
        assert!(gone.is_empty());
    }
}
