//! Returns the memory of removed keys to the system. The allocator would keep it.

/// A smaller decline of the keys' size is not worth a visit of the whole heap.
const MIN_DECLINE_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub struct Trimmer {
    /// The largest size of the keys since the last release.
    peak_bytes: u64,
    snapshot_count: u64,
}

impl Trimmer {
    /// Releases memory in small steps, because allocations wait meanwhile. A snapshot that was
    /// taken may have held the memory of removed keys.
    pub fn check(&mut self, used_bytes: u64, snapshot_count: u64) {
        self.peak_bytes = self.peak_bytes.max(used_bytes);
        let has_declined =
            self.peak_bytes - used_bytes > MIN_DECLINE_BYTES.max(self.peak_bytes / 32);
        if has_declined || snapshot_count != self.snapshot_count {
            common::memory::release();
            self.peak_bytes = used_bytes;
            self.snapshot_count = snapshot_count;
        }
    }
}
