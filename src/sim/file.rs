//! The file of an embedder's state machine on a simulated node.

use std::sync::{Arc, MutexGuard};
use std::{fmt, io};

use storage::lock::Mutex;

use crate::sim::rng::Rng;

/// A power failure keeps or loses each written sector as a whole.
const SECTOR: usize = 512;

/// The file in which a state machine keeps its state: see
/// [`Cluster::on_disk`](crate::sim::Cluster::on_disk). Clones are the same file.
///
/// The end of a process keeps all that was written. A power failure keeps what was
/// [synced](File::sync), and a random part of the sectors of 512 bytes that were written since.
/// Embedded databases such as redb can run on these methods.
#[derive(Clone, Default)]
pub struct File(Arc<Mutex<Content>>);

#[derive(Clone, Default)]
struct Content {
    written: Vec<u8>,
    synced: Vec<u8>,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File of {} bytes", self.len())
    }
}

impl File {
    fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock()
    }

    /// The length, in bytes.
    pub fn len(&self) -> u64 {
        self.lock().written.len() as u64
    }

    /// Whether the length is 0, as on a new node.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Cuts the file off, or extends it with zeros.
    pub fn set_len(&self, len: u64) {
        self.lock().written.resize(len as usize, 0);
    }

    /// Fills `bytes` from `offset` on.
    ///
    /// # Errors
    /// [`UnexpectedEof`](io::ErrorKind::UnexpectedEof): the file is shorter.
    pub fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let content = self.lock();
        io::Read::read_exact(
            &mut content.written.get(offset as usize..).unwrap_or_default(),
            bytes,
        )
    }

    /// Writes `bytes` at `offset`. The file grows as needed.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) {
        let (written, end) = (&mut self.lock().written, offset as usize + bytes.len());
        written.resize(written.len().max(end), 0);
        written[offset as usize..end].copy_from_slice(bytes);
    }

    /// Makes all that was written durable.
    pub fn sync(&self) {
        let Content { written, synced } = &mut *self.lock();
        synced.clone_from(written);
    }

    /// Returns the file as the next process finds it: a copy, which no destructor of this process
    /// can change. `power_cut`: a seed for the losses.
    pub(crate) fn after_end(&self, power_cut: Option<u64>) -> Self {
        let mut content = self.lock().clone();
        if let Some(mut rng) = power_cut.map(Rng::new) {
            let Content { written, synced } = &mut content;
            synced.resize(rng.pick(&[synced.len(), written.len()]), 0);
            let kept_ppm = rng.pick(&[0, 500_000]);
            for (old, new) in synced.chunks_mut(SECTOR).zip(written.chunks(SECTOR)) {
                if rng.chance(kept_ppm) {
                    let len = old.len().min(new.len());
                    old[..len].copy_from_slice(&new[..len]);
                }
            }
            written.clone_from(synced);
        }
        Self(Arc::new(Mutex::new(content)))
    }
}
