//! The stored scripts, a part of the replicated state. The state machine never runs them.
//!
//! A script of `SCRIPT LOAD` stays until `SCRIPT FLUSH`. One that only `EVAL` has sent is *cached*,
//! and the oldest of those free up capacity for new ones. Replies depend on the limits: other ones
//! need a new version of the commands.
//!
//! ```text
//! loaded, by name ‖ cached, oldest first
//! each list:  count: u32 │ for each:  SHA-1: 20 bytes │ length: u16 │ source
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};

use crate::encoding::encode_key;

pub const MAX_LOADED: usize = 1_000;
pub const MAX_LOADED_BYTES: usize = 8 << 20;
const MAX_CACHED: usize = 500;
const MAX_CACHED_BYTES: usize = 4 << 20;

/// The name of a script.
pub type Sha = [u8; 20];

#[derive(Debug, Default)]
pub struct Library {
    loaded: Shelf,
    cached: Shelf,
    /// The names in `cached`, oldest first.
    cache_order: VecDeque<Sha>,
}

#[derive(Debug, Default)]
struct Shelf {
    sources: BTreeMap<Sha, Box<[u8]>>,
    bytes: usize,
}

impl Shelf {
    fn insert(&mut self, sha: Sha, source: &[u8]) {
        self.bytes += source.len();
        self.sources.insert(sha, source.into());
    }

    fn remove(&mut self, sha: &Sha) -> bool {
        let removed = self.sources.remove(sha);
        removed.inspect(|it| self.bytes -= it.len()).is_some()
    }
}

impl Library {
    pub fn get(&self, sha: &Sha) -> Option<&[u8]> {
        let found = self.loaded.sources.get(sha);
        Some(found.or_else(|| self.cached.sources.get(sha))?)
    }

    pub fn len(&self) -> usize {
        self.loaded.sources.len() + self.cached.sources.len()
    }

    /// Whether all these scripts can be loaded, also after a flush.
    pub fn has_capacity(&self, scripts: &BTreeMap<Sha, usize>, is_flushed: bool) -> bool {
        let empty = Shelf::default();
        let shelf = if is_flushed { &empty } else { &self.loaded };
        let new = (scripts.iter()).filter(|(sha, _)| !shelf.sources.contains_key(*sha));
        shelf.sources.len() + new.clone().count() <= MAX_LOADED
            && shelf.bytes + new.map(|(_, len)| len).sum::<usize>() <= MAX_LOADED_BYTES
    }

    pub fn load(&mut self, sha: Sha, source: &[u8]) {
        if self.cached.remove(&sha) {
            self.cache_order.retain(|it| *it != sha);
        }
        if !self.loaded.sources.contains_key(&sha) {
            self.loaded.insert(sha, source);
        }
    }

    pub fn cache(&mut self, sha: Sha, source: &[u8]) {
        if self.get(&sha).is_some() {
            return;
        }
        self.cached.insert(sha, source);
        self.cache_order.push_back(sha);
        while self.cache_order.len() > MAX_CACHED || self.cached.bytes > MAX_CACHED_BYTES {
            let oldest = self.cache_order.pop_front().expect("the cache is full");
            self.cached.remove(&oldest);
        }
    }

    /// Appends the encoded state.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let loaded = Vec::from_iter(self.loaded.sources.keys());
        for names in [loaded, Vec::from_iter(&self.cache_order)] {
            out.extend_from_slice(&(names.len() as u32).to_le_bytes());
            for sha in names {
                out.extend_from_slice(sha);
                encode_key(out, self.get(sha).expect("a stored script"));
            }
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut library = Self::default();
        for store in [Self::load, Self::cache] {
            let (mut count, mut sha, mut len) = ([0; 4], Sha::default(), [0; 2]);
            from.read_exact(&mut count)?;
            for _ in 0..u32::from_le_bytes(count) {
                from.read_exact(&mut sha)?;
                from.read_exact(&mut len)?;
                let mut source = vec![0; u16::from_le_bytes(len).into()];
                from.read_exact(&mut source)?;
                store(&mut library, sha, &source);
            }
        }
        Ok(library)
    }
}
