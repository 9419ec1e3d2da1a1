//! The log entry of a batch, and the query that precedes it. Deadlines are in log time.
//!
//! ```text
//! entry:  SCRIPT_BATCH │ is slow: u8 │ lock ms: u32 │ for each:  length: u32 │ set
//! set:    job: u64 │ client: u16 │ is a retry: u8 │ operations
//! query:  FETCH │ lead in ms: u16 │ for each:  length: u32 │ (SOURCE │ SHA-1), or a read
//! reply:  log time in µs: i64 │ skew ms: i64 │ for each:  length: u32 │ source or answer
//! ```

use crate::encoding::{Input, Lifetime, Parts, SCRIPT_BATCH, encode_key, encode_lifetime};
use crate::script::library::Sha;

/// Asks for a script in a query. The answer is empty, or this byte and the source.
pub const SOURCE: u8 = 0;

const KEY: u8 = 1;
const LISTING: u8 = 2;
const HAS_SCRIPT: u8 = 3;
const STORE_SCRIPT: u8 = 4;
const FLUSH_SCRIPTS: u8 = 5;

/// The head of an entry.
#[derive(Clone, Copy, Debug)]
pub struct BatchHead {
    /// Which of its server's two sequences of batches it belongs to.
    pub is_slow: bool,
    /// How long the advisory lock of a conflict lasts at most.
    pub lock_ms: u32,
}

/// The head of a read/write set.
#[derive(Clone, Copy, Debug)]
pub struct ReadWriteSetHead {
    /// Identifies the job on its server.
    pub job: u64,
    /// After a conflict, the later read/write sets of this client in the entry are left out.
    pub client: u16,
    /// The job may have an advisory lock.
    pub is_retry: bool,
}

/// A key as a read/write set has found or left it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// `None`: the key is missing.
    pub value: Option<i64>,
    /// `Kept`: the read/write set has not read it, or not changed it.
    pub lifetime: Lifetime,
}

/// A condition or an effect. All conditions of a read/write set concern the state before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    Key {
        key: &'a [u8],
        found: KeyState,
        left: Option<KeyState>,
    },
    /// The encoded `KEYS`, `SCAN` or `DBSIZE` has an answer with this XXH3 hash.
    Listing {
        read: &'a [u8],
        hash: u64,
    },
    HasScript {
        sha: Sha,
        exists: bool,
    },
    StoreScript {
        sha: Sha,
        source: &'a [u8],
        is_loaded: bool,
    },
    FlushScripts,
}

impl BatchHead {
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend([SCRIPT_BATCH, self.is_slow.into()]);
        out.extend_from_slice(&self.lock_ms.to_le_bytes());
    }

    /// Returns the head and the encoded read/write sets.
    pub fn decode(entry: &[u8]) -> Option<(Self, Parts<'_>)> {
        let mut from = Input(entry.strip_prefix(&[SCRIPT_BATCH])?);
        let batch = Self {
            is_slow: from.flag()?,
            lock_ms: u32::from_le_bytes(from.array()?),
        };
        Some((batch, Parts::new(from.0)?))
    }
}

impl ReadWriteSetHead {
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.job.to_le_bytes());
        out.extend_from_slice(&self.client.to_le_bytes());
        out.push(self.is_retry.into());
    }

    pub fn decode(bytes: &[u8]) -> Option<(Self, Operations<'_>)> {
        let mut from = Input(bytes);
        let read_write_set = Self {
            job: u64::from_le_bytes(from.array()?),
            client: u16::from_le_bytes(from.array()?),
            is_retry: from.flag()?,
        };
        Some((read_write_set, Operations(from.0)))
    }
}

impl<'a> Operation<'a> {
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Key { key, found, left } => {
                out.extend([KEY, left.is_some().into()]);
                encode_key(out, key);
                for state in [found].into_iter().chain(left) {
                    out.push(state.value.is_some().into());
                    out.extend_from_slice(&state.value.unwrap_or(0).to_le_bytes());
                    encode_lifetime(out, state.lifetime);
                }
            }
            Self::Listing { read, hash } => {
                out.push(LISTING);
                encode_key(out, read);
                out.extend_from_slice(&hash.to_le_bytes());
            }
            Self::HasScript { sha, exists } => {
                out.extend([HAS_SCRIPT, exists.into()]);
                out.extend_from_slice(&sha);
            }
            Self::StoreScript {
                sha,
                source,
                is_loaded,
            } => {
                out.extend([STORE_SCRIPT, is_loaded.into()]);
                out.extend_from_slice(&sha);
                encode_key(out, source);
            }
            Self::FlushScripts => out.push(FLUSH_SCRIPTS),
        }
    }

    fn decode(from: &mut Input<'a>) -> Option<Self> {
        let state = |from: &mut Input<'a>| {
            Some(KeyState {
                value: from.flag()?.then_some(from.integer()?),
                lifetime: from.lifetime()?,
            })
        };
        // The fields are read in the order in which they are written here.
        Some(match from.byte()? {
            KEY => {
                let is_written = from.flag()?;
                Self::Key {
                    key: from.key()?,
                    found: state(from)?,
                    left: if is_written { Some(state(from)?) } else { None },
                }
            }
            LISTING => Self::Listing {
                read: from.key()?,
                hash: u64::from_le_bytes(from.array()?),
            },
            HAS_SCRIPT => Self::HasScript {
                exists: from.flag()?,
                sha: from.array()?,
            },
            STORE_SCRIPT => Self::StoreScript {
                is_loaded: from.flag()?,
                sha: from.array()?,
                source: from.key()?,
            },
            FLUSH_SCRIPTS => Self::FlushScripts,
            _ => return None,
        })
    }
}

/// Encoded operations. The iteration ends before one that is malformed.
#[derive(Clone, Debug)]
pub struct Operations<'a>(pub &'a [u8]);

impl Operations<'_> {
    pub fn is_well_formed(&self) -> bool {
        let mut rest = self.clone();
        rest.by_ref().for_each(drop);
        rest.0.is_empty()
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = Operation<'a>;

    fn next(&mut self) -> Option<Operation<'a>> {
        let mut from = Input(self.0);
        let operation = Operation::decode(&mut from)?;
        self.0 = from.0;
        Some(operation)
    }
}
