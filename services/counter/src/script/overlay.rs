//! The *overlay* of a batch: a copy of the part of the state that its jobs need, with their
//! changes. It records what the running job reads and writes, as that job's read/write set.
//!
//! A relative lifetime stays relative, and so counts from the batch's entry like that of any other
//! command. It becomes absolute when a job reads its end.
//!
//! A key that was not fetched counts as missing. That guess is a condition like any other read, so
//! it may cause a conflict, but no wrong result.

use std::hash::BuildHasher;
use std::ops::Range;
use std::rc::Rc;

use foldhash::fast::RandomState;
use foldhash::{HashMap, HashSet};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use xxhash_rust::xxh3::xxh3_64;

use crate::answer::{self, Answer, write_integer};
use crate::encoding::{
    Command, Deadline, FETCH, Input, Keys, Lifetime, Parts, Read, SCRIPTS, decode_counters,
    encode_key, encode_part,
};
use crate::limits::MAX_ENTRY_BYTES;
use crate::operations::{self, ReadKeys, WriteKeys};
use crate::pattern::Pattern;
use crate::script::library::Sha;
use crate::script::read_write_set::{KeyState, Operation, SOURCE};
use crate::store;

/// The limit for the read/write set of one job. The rest of an entry is for the heads.
pub const MAX_READ_WRITE_SET_BYTES: usize = MAX_ENTRY_BYTES - 1024;
/// The most bytes that a read/write set has for a key, beside its name.
pub const KEY_OVERHEAD_BYTES: usize = 40;

/// What a batch has to fetch.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Encoded keys.
    pub keys: Vec<u8>,
    pub scripts: HashSet<Sha>,
    /// Encoded reads.
    pub listings: HashSet<Vec<u8>>,
    /// The overlay has the keys as they will be after this time, unless a write comes between.
    pub lead_ms: u16,
}

impl Wanted {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.scripts.is_empty() && self.listings.is_empty()
    }

    /// The length of the query for the keys and the scripts.
    pub fn query_bytes(&self) -> usize {
        self.keys.len() + self.scripts.len() * (size_of::<u32>() + 1 + size_of::<Sha>())
    }

    pub fn extend(&mut self, other: &Self) {
        self.keys.extend_from_slice(&other.keys);
        self.scripts.extend(&other.scripts);
        self.listings.extend(other.listings.iter().cloned());
    }

    /// Appends the query.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(FETCH);
        out.extend_from_slice(&self.lead_ms.to_le_bytes());
        encode_part(out, |out| {
            Read::Watch { keys: &[][..] }.encode(out);
            out.extend_from_slice(&self.keys);
        });
        for sha in &self.scripts {
            encode_part(out, |out| out.extend([SOURCE].iter().chain(sha)));
        }
        for read in &self.listings {
            encode_part(out, |out| out.extend_from_slice(read));
        }
    }
}

#[derive(Debug, Default)]
pub struct Overlay {
    /// The log time at which the jobs run.
    now_us: i64,
    skew_ms: i64,
    /// The place of each key in `keys`, by the hash of its name.
    places: HashTable<usize>,
    hasher: RandomState,
    keys: Vec<Key>,
    /// The names of the keys in a row, so that a key needs no allocation of its own.
    names: Vec<u8>,
    /// `None`: the script is not stored.
    scripts: HashMap<Sha, Option<Rc<[u8]>>>,
    /// The answer to each encoded read.
    listings: HashMap<Vec<u8>, Rc<[u8]>>,
    job: Record,
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    value: i64,
    deadline: Option<Deadline>,
}

#[derive(Debug)]
struct Key {
    /// A part of [`Overlay::names`].
    name: Range<usize>,
    /// After the earlier jobs of the batch.
    state: Option<Stored>,
    /// Neither fetched, nor a condition of an earlier read/write set.
    is_guess: bool,
    /// Its place in [`Record::touches`].
    touch: Option<usize>,
}

/// What the running job has done.
#[derive(Debug, Default)]
struct Record {
    touches: Vec<Touch>,
    /// The encoded operations that concern no key.
    operations: Vec<u8>,
    /// The most bytes that the touches take in the read/write set.
    touch_bytes: usize,
    /// The scripts that it has asked for or stored, as they are now.
    scripts: HashMap<Sha, Option<Rc<[u8]>>>,
    has_flushed: bool,
    /// The encoded reads that are conditions already.
    listings: HashSet<Vec<u8>>,
    lacks_listing: bool,
    missed: Wanted,
}

/// The running job's use of a key.
#[derive(Debug)]
struct Touch {
    place: usize,
    state: Option<Stored>,
    has_read_lifetime: bool,
    has_written: bool,
    has_written_lifetime: bool,
}

impl Key {
    fn name<'a>(&self, names: &'a [u8]) -> &'a [u8] {
        &names[self.name.clone()]
    }
}

impl Overlay {
    /// Makes the overlay from the query of [`Wanted::encode`] and its reply.
    pub fn new(query: &[u8], reply: &[u8]) -> Option<Self> {
        let (query, mut from) = (query.get(1 + size_of::<u16>()..)?, Input(reply));
        let mut overlay = Self {
            now_us: from.integer()?,
            skew_ms: from.integer()?,
            ..Self::default()
        };
        for (asked, answer) in Parts::new(query)?.zip(Parts::new(from.0)?) {
            if let [SOURCE, sha @ ..] = asked {
                let source = answer.strip_prefix(&[SOURCE]).map(Rc::from);
                overlay.scripts.insert(sha.try_into().ok()?, source);
            } else if let Read::Watch { keys } = Read::decode(asked, SCRIPTS)? {
                let count = keys.iter().count();
                let rehash =
                    |it: &usize| (overlay.hasher).hash_one(overlay.keys[*it].name(&overlay.names));
                overlay.places.reserve(count, rehash);
                overlay.names.reserve(asked.len());
                overlay.keys.reserve(count);
                for (key, counter) in keys.iter().zip(decode_counters(answer.get(1..)?)) {
                    let place = overlay.place(key);
                    overlay.keys[place].is_guess = false;
                    overlay.keys[place].state = counter.map(|it| Stored {
                        value: it.value,
                        deadline: it.deadline_ms.map(Deadline::At),
                    });
                }
            } else {
                overlay.listings.insert(asked.into(), answer.into());
            }
        }
        Some(overlay)
    }

    pub fn now_us(&self) -> i64 {
        self.now_us
    }

    /// The time for `TIME`, since the Unix epoch.
    pub fn unix_us(&self) -> i64 {
        (self.now_us).saturating_sub(self.skew_ms.saturating_mul(1000))
    }

    /// Runs an encoded command for counters, and appends its answer.
    pub fn execute(&mut self, command: &[u8], reply: &mut Vec<u8>) {
        let skew_ms = self.skew_ms;
        match Command::decode(command, SCRIPTS) {
            Some(Command::Read(read @ (Read::Size | Read::Keys { .. } | Read::Scan { .. }))) => {
                self.list(read, command, reply);
            }
            Some(Command::Read(read)) => {
                if let Read::Ttl {
                    key,
                    is_absolute: true,
                    ..
                } = read
                    && let Some(relative @ Deadline::After(_)) = self.deadline(key)
                {
                    let absolute = Deadline::At(relative.resolve(self.now_ms(), 0));
                    self.set_lifetime(key, Lifetime::Until(absolute));
                }
                operations::read(read, self, skew_ms, reply);
            }
            Some(command) => operations::write(command, self, skew_ms, reply),
            None => reply.push(answer::MALFORMED),
        }
    }

    /// Answers a listing: the fetched answer, corrected for the keys that the job has used.
    fn list(&mut self, read: Read<'_, Keys<'_>>, encoded: &[u8], reply: &mut Vec<u8>) {
        let fetched = self.listings.get(encoded).cloned();
        let fetched = fetched.unwrap_or_else(|| {
            self.job.missed.listings.insert(encoded.into());
            Rc::from([answer::TOO_MANY_KEYS])
        });
        self.job.lacks_listing |= *fetched == [answer::TOO_MANY_KEYS];
        if self.job.listings.insert(encoded.into()) {
            let condition = Operation::Listing {
                read: encoded,
                hash: xxh3_64(&fetched),
            };
            condition.encode(&mut self.job.operations);
        }
        let (mut created, mut removed) = (Vec::new(), HashSet::default());
        for touch in &self.job.touches {
            let key = &self.keys[touch.place];
            match (key.state, touch.state) {
                (None, Some(_)) => created.push(key.name(&self.names)),
                (Some(_), None) => _ = removed.insert(key.name(&self.names)),
                _ => {}
            }
        }
        let (tag, listed, pattern, start, next) = match (read, Answer::decode(&fetched)) {
            (Read::Size, Answer::Integer(count)) => {
                return write_integer(reply, count + created.len() as i64 - removed.len() as i64);
            }
            (Read::Keys { pattern }, Answer::Names(keys)) => (answer::NAMES, keys, pattern, 0, 0),
            (
                Read::Scan {
                    cursor, pattern, ..
                },
                Answer::Page { cursor: next, keys },
            ) => (answer::PAGE, keys, pattern, cursor, next),
            _ => return reply.extend_from_slice(&fetched),
        };
        let pattern = Pattern::new(pattern).expect("its length was checked");
        created.retain(|key| {
            let position = store::position(key);
            start <= position && (next == 0 || position < next) && pattern.matches(key, &mut 0)
        });
        reply.push(tag);
        let kept = listed.iter().filter(|key| !removed.contains(key));
        kept.chain(created).for_each(|key| encode_key(reply, key));
        if tag == answer::PAGE {
            reply.extend_from_slice(&next.to_le_bytes());
        }
    }

    /// The source of a stored script.
    pub fn script(&mut self, sha: Sha) -> Option<Rc<[u8]>> {
        if let Some(known) = self.job.scripts.get(&sha) {
            return known.clone();
        }
        if self.job.has_flushed {
            return None;
        }
        let source = self.scripts.get(&sha).cloned().flatten();
        let exists = source.is_some();
        Operation::HasScript { sha, exists }.encode(&mut self.job.operations);
        self.job.scripts.insert(sha, source.clone());
        source
    }

    pub fn store_script(&mut self, sha: Sha, source: &[u8], is_loaded: bool) {
        let operation = Operation::StoreScript {
            sha,
            source,
            is_loaded,
        };
        operation.encode(&mut self.job.operations);
        self.job.scripts.insert(sha, Some(source.into()));
    }

    pub fn flush_scripts(&mut self) {
        Operation::FlushScripts.encode(&mut self.job.operations);
        self.job.scripts.clear();
        self.job.has_flushed = true;
    }

    /// What the running job has used, and the batch has not fetched.
    pub fn missed(&self) -> &Wanted {
        &self.job.missed
    }

    /// Whether the running job has used this encoded listing.
    pub fn has_listed(&self, read: &[u8]) -> bool {
        self.job.listings.contains(read)
    }

    /// Whether the running job has asked for a listing that is not fetched, or is too large.
    pub fn lacks_listing(&self) -> bool {
        self.job.lacks_listing
    }

    /// The most bytes of the running job's read/write set.
    pub fn read_write_set_bytes(&self) -> usize {
        self.job.touch_bytes + self.job.operations.len()
    }

    /// Ends the running job. Appends the operations of its read/write set, and lets later jobs see
    /// its effects.
    pub fn commit(&mut self, out: &mut Vec<u8>) {
        for touch in &self.job.touches {
            let key = &mut self.keys[touch.place];
            let state = |stored: Option<Stored>, has_lifetime: bool| KeyState {
                value: stored.map(|it| it.value),
                lifetime: match stored {
                    Some(stored) if has_lifetime => stored.deadline.into(),
                    _ => Lifetime::Kept,
                },
            };
            let operation = Operation::Key {
                key: key.name(&self.names),
                found: state(key.state, touch.has_read_lifetime),
                left: (touch.has_written).then(|| state(touch.state, touch.has_written_lifetime)),
            };
            operation.encode(out);
            key.state = touch.state;
            key.is_guess = false;
        }
        out.extend_from_slice(&self.job.operations);
        if self.job.has_flushed {
            self.scripts.clear();
        }
        self.scripts.extend(self.job.scripts.drain());
        self.roll_back();
    }

    /// Ends the running job without a trace.
    pub fn roll_back(&mut self) {
        let job = &mut self.job;
        for touch in job.touches.drain(..) {
            self.keys[touch.place].touch = None;
        }
        job.operations.clear();
        job.touch_bytes = 0;
        job.scripts.clear();
        job.has_flushed = false;
        job.listings.clear();
        job.lacks_listing = false;
        if !job.missed.is_empty() {
            job.missed = Wanted::default();
        }
    }

    fn place(&mut self, name: &[u8]) -> usize {
        let name_at = |place: &usize| self.keys[*place].name(&self.names);
        let is_same = |place: &usize| name_at(place) == name;
        let rehash = |place: &usize| self.hasher.hash_one(name_at(place));
        match (self.places).entry(self.hasher.hash_one(name), is_same, rehash) {
            Entry::Occupied(entry) => return *entry.get(),
            Entry::Vacant(entry) => _ = entry.insert(self.keys.len()),
        }
        let start = self.names.len();
        self.names.extend_from_slice(name);
        self.keys.push(Key {
            name: start..self.names.len(),
            state: None,
            is_guess: true,
            touch: None,
        });
        self.keys.len() - 1
    }

    fn touch(&mut self, name: &[u8]) -> &mut Touch {
        // Most scripts use one key several times.
        let last = self.job.touches.last().map(|touch| touch.place);
        let last = last.filter(|place| self.keys[*place].name(&self.names) == name);
        let place = last.unwrap_or_else(|| self.place(name));
        let (key, job) = (&mut self.keys[place], &mut self.job);
        let at = *key.touch.get_or_insert(job.touches.len());
        if at == job.touches.len() {
            job.touch_bytes += name.len() + KEY_OVERHEAD_BYTES;
            if key.is_guess {
                encode_key(&mut job.missed.keys, name);
            }
            job.touches.push(Touch {
                place,
                state: key.state,
                has_read_lifetime: false,
                has_written: false,
                has_written_lifetime: false,
            });
        }
        &mut job.touches[at]
    }
}

impl ReadKeys for Overlay {
    fn now_ms(&self) -> i64 {
        self.now_us / 1000
    }

    fn value(&mut self, key: &[u8]) -> Option<i64> {
        self.touch(key).state.map(|it| it.value)
    }

    fn deadline(&mut self, key: &[u8]) -> Option<Deadline> {
        let touch = self.touch(key);
        touch.has_read_lifetime |= !touch.has_written_lifetime;
        touch.state?.deadline
    }
}

impl WriteKeys for Overlay {
    fn add(&mut self, key: &[u8], delta: i64) -> Option<i64> {
        let sum = self.value(key).unwrap_or(0).checked_add(delta)?;
        self.set(key, sum);
        Some(sum)
    }

    fn set(&mut self, key: &[u8], value: i64) -> Option<i64> {
        let touch = self.touch(key);
        let deadline = touch.state.and_then(|it| it.deadline);
        touch.has_written = true;
        let old = touch.state.replace(Stored { value, deadline });
        old.map(|it| it.value)
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let touch = self.touch(key);
        let existed = touch.state.take().is_some();
        touch.has_written |= existed;
        touch.has_written_lifetime |= existed;
        existed
    }

    fn set_lifetime(&mut self, key: &[u8], lifetime: Lifetime) {
        let deadline = match lifetime {
            Lifetime::Kept => return,
            Lifetime::Unlimited => None,
            Lifetime::Until(it) if it.resolve(self.now_ms(), 0) < self.now_ms() => {
                self.remove(key);
                return;
            }
            Lifetime::Until(deadline) => Some(deadline),
        };
        let touch = self.touch(key);
        touch.state = touch.state.map(|it| Stored { deadline, ..it });
        touch.has_written = true;
        touch.has_written_lifetime = true;
    }
}
