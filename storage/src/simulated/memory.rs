//! A directory in memory that behaves like a disk: unflushed data can be lost.
//!
//! Each file has a live image, which reads, writes and maps see, and a durable image, which
//! survives a power cut. Every 512-byte sector that was written and not flushed may survive a power
//! cut or not, in any combination. Of the name changes that no `sync_dir` covered, a prefix
//! survives, as in a journal. A file that grew and was not flushed has any length between its
//! durable and its live length, with zeros in place of lost sectors. Each direct write in flight is
//! lost, whole or torn, independently of the other writes.
//!
//! [`Memory::power_cut`] returns a possible surviving state, and changes nothing, so one test can
//! be cut at many points. [`Memory::fail_at`] makes the n-th operation fail.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};

use crate::backend::budget::Budget;
use crate::backend::direct::{DirectWriter, OnWritten, Pages, WriteOutcome};
use crate::backend::shared_bytes::SharedBytes;
use crate::backend::worker::Work;
use crate::backend::{
    ALIGNMENT, Dir, File, FileId, FlushError, FlushOptions, Flusher, LockError, Map, PAGE,
    SimulatedQueue, SimulatedTime,
};
use crate::buffer;
use crate::lock::Mutex;
use crate::simulated::queued_flush::QueuedFlush;

/// The unit that a disk writes as a whole or not at all, in bytes.
const SECTOR: usize = 512;

/// A directory in memory. Clones share the directory.
#[derive(Clone, Debug)]
pub struct Memory {
    world: Arc<Mutex<World>>,
    /// The path of the directory on this disk: empty, or ending with `/`.
    folder: Arc<str>,
    /// The path of this disk on the disk that has mounted it, in the same form.
    mount_point: Arc<str>,
    budget: Option<Arc<Budget>>,
}

/// The way in which an operation fails, see [`Memory::fail_at`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The device returns EIO. A failed flush loses the data, as on Linux.
    Io,
    /// No space left: ENOSPC.
    Full,
    /// The power fails. This operation and all later operations fail, and change nothing.
    PowerOff,
}

/// The effect of a power cut on data that was not flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Loses all unflushed data.
    All,
    /// Loses nothing, as if only the process had died.
    Nothing,
    /// Loses random sectors and names, chosen by this seed.
    Random(u64),
}

/// Numbers of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Write calls, each with any number of parts.
    pub writes: u64,
    /// Flushes started, each of any number of files.
    pub flushes: u64,
    /// Blocking flushes of files and directories.
    pub syncs: u64,
}

#[derive(Debug, Default)]
struct World {
    live: BTreeMap<String, Arc<Mutex<Inode>>>,
    durable: BTreeMap<String, Arc<Mutex<Inode>>>,
    /// Name changes that are not durable yet, oldest first.
    unsynced: Vec<NameOp>,
    locks: BTreeSet<String>,
    /// Other disks, by the folder in which they appear.
    mounts: BTreeMap<String, Memory>,
    faults: BTreeMap<u64, Fault>,
    power_off: bool,
    /// Number of operations so far.
    step: u64,
    counts: Counts,
    hold_flushes: bool,
    /// Flushes that were started, and not reported yet.
    running_flushes: usize,
    /// Flushes that have failed because of [`Memory::fail_next_flush`].
    failed_flushes: u64,
    /// Files that a disk would have allocated without writing zeros.
    only_allocated: u64,
    fail_reads: bool,
    /// The page cache has folios of `PAGE << folio_order` bytes.
    folio_order: u32,
    refuses_direct_writes: bool,
    /// The next direct write ends with this outcome after its first sector.
    short_write: Option<WriteOutcome>,
    /// The most bytes that all files may have together.
    capacity: Option<u64>,
    /// The capacity is the size of a volume, not a quota: free space is known.
    is_volume: bool,
    /// The removed files of a volume, which take space while open or mapped.
    unlinked: Vec<Arc<Mutex<Inode>>>,
    peak_bytes: u64,
    time: Option<Arc<dyn SimulatedTime>>,
    queue: Option<Arc<dyn SimulatedQueue>>,
    random: u64,
}

#[derive(Clone, Debug)]
enum NameOp {
    Set(String, Arc<Mutex<Inode>>),
    Rename(String, String),
    Remove(String),
}

impl NameOp {
    fn name(&self) -> &str {
        match self {
            NameOp::Set(name, _) | NameOp::Rename(_, name) | NameOp::Remove(name) => name,
        }
    }

    fn apply(&self, names: &mut BTreeMap<String, Arc<Mutex<Inode>>>) {
        match self {
            NameOp::Set(name, inode) => drop(names.insert(name.clone(), inode.clone())),
            NameOp::Rename(from, to) => {
                if let Some(inode) = names.remove(from) {
                    names.insert(to.clone(), inode);
                }
            }
            NameOp::Remove(name) => drop(names.remove(name)),
        }
    }
}

#[derive(Debug)]
struct Inode {
    /// Longer than the file if the file grows.
    live: Arc<SharedBytes>,
    /// Length of the file, in bytes.
    len: usize,
    /// Whether a write after the end makes the file longer. Otherwise such a write is a bug.
    grows: bool,
    durable: Vec<u8>,
    /// Sectors written since the last flush began.
    dirty: BTreeSet<usize>,
    /// The sectors of a running flush, and the file's length, both as of the start of the flush.
    in_flight: BTreeMap<usize, Vec<u8>>,
    in_flight_len: usize,
    /// The bytes of the direct writes in flight, by their first sectors.
    direct: BTreeMap<usize, Vec<u8>>,
    /// Pages that cannot be read until they are written.
    unreadable: BTreeSet<u64>,
    /// The next flush fails.
    fails_flush: bool,
    /// Each open file has a clone.
    handles: Arc<()>,
    /// When the file was renamed, on the clock of a queue. The thread that has prepared the file
    /// may be ahead of the other threads, so their writes wait for this time.
    renamed_us: u64,
}

impl Inode {
    fn new(image: Vec<u8>, grows: bool) -> Inode {
        let inode = Inode::with_zeros_in_cache(image, grows);
        inode.live.write(0, &inode.durable);
        inode
    }

    /// Touches no page, so a long new file costs nothing.
    fn with_zeros_in_cache(image: Vec<u8>, grows: bool) -> Inode {
        Inode {
            live: Arc::new(SharedBytes::new(image.len())),
            len: image.len(),
            grows,
            durable: image,
            dirty: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            in_flight_len: 0,
            direct: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            fails_flush: false,
            handles: Arc::default(),
            renamed_us: 0,
        }
    }

    /// Whether one of these bytes shares a block of `unit` bytes with an unreadable page.
    fn has_unreadable(&self, bytes: Range<u64>, unit: u64) -> bool {
        let pages = bytes.start / unit * unit / PAGE..bytes.end.next_multiple_of(unit) / PAGE;
        !bytes.is_empty() && self.unreadable.range(pages).next().is_some()
    }

    /// Makes the written pages readable. A block of `unit` bytes that is written in part must be
    /// readable before, as in a page cache.
    fn make_readable(&mut self, bytes: Range<u64>, unit: u64) -> io::Result<()> {
        let len = self.len as u64;
        let first = bytes.start / unit * unit..bytes.start;
        let last = bytes.end..bytes.end.next_multiple_of(unit).min(len.max(bytes.end));
        for edge in [first, last].into_iter().filter(|edge| !edge.is_empty()) {
            if self.has_unreadable(edge, unit) {
                return Err(io::Error::from_raw_os_error(5)); // EIO
            }
        }
        let pages = bytes.start / PAGE..bytes.end.div_ceil(PAGE);
        self.unreadable.retain(|page| !pages.contains(page));
        Ok(())
    }

    fn live_sector(&self, sector: usize) -> &[u8] {
        self.live
            .slice(sector * SECTOR..self.len.min((sector + 1) * SECTOR))
    }

    /// Makes the file `len` bytes long, with zeros at its end.
    fn grow(&mut self, len: usize) {
        if len > self.live.len() {
            let longer = SharedBytes::new(len.max(2 * self.live.len()));
            longer.write(0, self.live.slice(0..self.len));
            self.live = Arc::new(longer);
        }
        self.len = len;
    }

    fn finish_direct(&mut self, first: usize) {
        let bytes = self.direct.remove(&first).unwrap_or_default();
        let len = self.durable.len().max(first * SECTOR + bytes.len());
        buffer::resize(&mut self.durable, len);
        put_sector(&mut self.durable, first, &bytes);
    }

    fn begin_flush(&mut self) {
        for (first, bytes) in std::mem::take(&mut self.direct) {
            self.dirty.extend(first..first + bytes.len() / SECTOR);
        }
        for sector in std::mem::take(&mut self.dirty) {
            let bytes = self.live_sector(sector).to_vec();
            self.in_flight.insert(sector, bytes);
        }
        self.in_flight_len = self.len;
    }

    fn finish_flush(&mut self) {
        let len = self.durable.len().max(self.in_flight_len);
        buffer::resize(&mut self.durable, len);
        for (sector, bytes) in std::mem::take(&mut self.in_flight) {
            put_sector(&mut self.durable, sector, &bytes);
        }
    }

    /// Returns the file as a power cut now may leave it.
    fn survivor(&self, loss: Loss, random: &mut u64) -> Inode {
        let mut image = self.durable.clone();
        let grown = self.len - image.len();
        if grown > 0 {
            let kept = match loss {
                Loss::All => 0,
                Loss::Nothing => grown,
                Loss::Random(_) if coin(random) => grown,
                Loss::Random(_) => next(random) as usize % (grown + 1),
            };
            buffer::resize(&mut image, self.durable.len() + kept);
        }
        for (&sector, bytes) in &self.in_flight {
            if loss == Loss::Nothing || (loss != Loss::All && coin(random)) {
                put_sector(&mut image, sector, bytes);
            }
        }
        for (&first, bytes) in &self.direct {
            let loss = match loss {
                Loss::Random(_) => [Loss::All, Loss::Nothing, loss][(next(random) % 3) as usize],
                _ => loss,
            };
            for (sector, bytes) in (first..).zip(bytes.chunks(SECTOR)) {
                if loss == Loss::Nothing || (loss != Loss::All && coin(random)) {
                    put_sector(&mut image, sector, bytes);
                }
            }
        }
        for &sector in &self.dirty {
            if loss == Loss::Nothing || (loss != Loss::All && coin(random)) {
                put_sector(&mut image, sector, self.live_sector(sector));
            }
        }
        let mut left = Inode::new(image, self.grows);
        left.unreadable = self.unreadable.clone();
        left
    }

    /// Drops data that a failed flush did not write: reads then show the contents of the disk.
    fn drop_cache(&mut self) {
        for sector in 0..self.len.div_ceil(SECTOR) {
            if self.dirty.contains(&sector) || self.in_flight.contains_key(&sector) {
                continue;
            }
            let range = sector * SECTOR..self.len.min((sector + 1) * SECTOR);
            let mut bytes = vec![0; range.len()];
            let there = self.durable.len().clamp(range.start, range.end) - range.start;
            bytes[..there].copy_from_slice(&self.durable[range.start..range.start + there]);
            self.live.write(range.start, &bytes);
        }
    }
}

/// Writes the bytes that are within the image.
fn put_bytes(image: &mut [u8], from: usize, bytes: &[u8]) {
    let from = image.len().min(from);
    let there = bytes.len().min(image.len() - from);
    image[from..from + there].copy_from_slice(&bytes[..there]);
}

/// Writes the part of the sector that is within the image.
fn put_sector(image: &mut [u8], sector: usize, bytes: &[u8]) {
    put_bytes(image, sector * SECTOR, bytes);
}

/// The next number of a sequence that the seed determines (splitmix64).
fn next(random: &mut u64) -> u64 {
    *random = random.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let z = (*random ^ (*random >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

fn coin(random: &mut u64) -> bool {
    next(random) & 1 == 1
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl World {
    /// Counts an operation, and fails if a fault is planned for this step.
    fn step(&mut self) -> io::Result<()> {
        let fault = self.faults.remove(&self.step);
        self.step += 1;
        self.power_off |= fault == Some(Fault::PowerOff);
        match fault {
            _ if self.power_off => Err(io::Error::other("the power is off")),
            Some(Fault::Full) => Err(io::ErrorKind::StorageFull.into()),
            Some(_) => Err(io::Error::from_raw_os_error(5)),
            None => Ok(()),
        }
    }

    /// Counts the flush of a file as `step` does. The flush also fails once after
    /// [`Memory::fail_next_flush`].
    fn step_flush(&mut self, inode: &mut Inode) -> io::Result<()> {
        self.step()?;
        self.check_flush(inode)
    }

    fn check_flush(&mut self, inode: &mut Inode) -> io::Result<()> {
        if std::mem::take(&mut inode.fails_flush) {
            self.failed_flushes += 1;
            return Err(io::Error::from_raw_os_error(5)); // EIO
        }
        Ok(())
    }

    fn name_op(&mut self, op: NameOp) {
        op.apply(&mut self.live);
        self.unsynced.push(op);
    }

    fn inode(&self, name: &str) -> io::Result<Arc<Mutex<Inode>>> {
        self.live
            .get(name)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Fails if the disk has no space for `bytes` more. No inode may be locked.
    fn check_space(&mut self, bytes: u64) -> io::Result<()> {
        let Some(most) = self.capacity else {
            return Ok(());
        };
        let used = self.used_bytes() + bytes;
        if used > most {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.peak_bytes = self.peak_bytes.max(used);
        Ok(())
    }

    fn used_bytes(&mut self) -> u64 {
        self.unlinked.retain(|inode| {
            let inode = locked(inode);
            Arc::strong_count(&inode.handles) > 1 || Arc::strong_count(&inode.live) > 1
        });
        let files = self.live.values().chain(&self.unlinked);
        files.map(|inode| locked(inode).len as u64).sum()
    }

    fn set(&mut self, name: &str, grows: bool, len: usize) -> Arc<Mutex<Inode>> {
        let inode = Arc::new(Mutex::new(Inode::with_zeros_in_cache(vec![0; len], grows)));
        self.name_op(NameOp::Set(name.into(), inode.clone()));
        inode
    }
}

impl Memory {
    /// An empty directory. `seed` determines the results of [`Dir::random`].
    pub fn new(seed: u64) -> Memory {
        Memory::of(World {
            random: seed,
            ..World::default()
        })
    }

    fn of(world: World) -> Memory {
        Memory {
            world: Arc::new(Mutex::new(world)),
            folder: "".into(),
            mount_point: "".into(),
            budget: None,
        }
    }

    /// A subdirectory on the same disk.
    pub fn folder(&self, name: &str) -> Memory {
        Memory {
            world: self.world.clone(),
            folder: format!("{}{name}/", self.folder).into(),
            mount_point: self.mount_point.clone(),
            budget: self.budget.clone(),
        }
    }

    /// Mounts another disk as `name`, a top folder of this directory, for the operations of
    /// [`Dir`], and returns the mounted folder. The other disk keeps its own faults and counts. The
    /// result of a power cut has no mounts.
    pub fn mount(&self, name: &str, other: &Memory) -> Memory {
        let point = self.full(name);
        let mounted = Memory {
            mount_point: format!("{}{point}/", self.mount_point).into(),
            ..other.clone()
        };
        self.world().mounts.insert(point, mounted.clone());
        mounted
    }

    /// The directory whose disk has this name, and the name within that directory.
    fn resolve(&self, name: &str) -> (Memory, String) {
        let full = self.full(name);
        let (point, rest) = full.split_once('/').unwrap_or((&full, ""));
        match self.world().mounts.get(point) {
            Some(mounted) => (mounted.clone(), rest.into()),
            None => (self.clone(), name.into()),
        }
    }

    fn file(&self, name: &str, inode: Arc<Mutex<Inode>>) -> MemoryFile {
        let handle = locked(&inode).handles.clone();
        MemoryFile {
            _handle: handle,
            world: self.world.clone(),
            inode,
            path: self.path(name).into(),
        }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        locked(&self.world)
    }

    /// The path of a file or folder on the disk. The path of a directory has no trailing `/`.
    fn full(&self, name: &str) -> String {
        let path = format!("{}{name}", self.folder);
        path.trim_end_matches('/').to_owned()
    }

    /// Returns a new disk, with nothing open or locked, that has what a power cut now might leave
    /// of this whole disk. This disk continues unchanged.
    pub fn power_cut(&self, loss: Loss) -> Memory {
        let mut world = self.world();
        let mut random = match loss {
            Loss::Random(seed) => seed,
            _ => 0,
        };
        let mut names = world.durable.clone();
        let kept = match loss {
            Loss::All => 0,
            Loss::Nothing => world.unsynced.len(),
            Loss::Random(_) => next(&mut random) as usize % (world.unsynced.len() + 1),
        };
        world.unsynced[..kept]
            .iter()
            .for_each(|op| op.apply(&mut names));
        for inode in names.values_mut() {
            let survivor = locked(inode).survivor(loss, &mut random);
            *inode = Arc::new(Mutex::new(survivor));
        }
        Memory::of(World {
            live: names.clone(),
            durable: names,
            capacity: world.capacity,
            is_volume: world.is_volume,
            folio_order: world.folio_order,
            refuses_direct_writes: world.refuses_direct_writes,
            random: next(&mut world.random),
            ..World::default()
        })
    }

    /// Makes operation number `step` fail. Operations that change or flush something are counted,
    /// see [`Memory::steps`].
    pub fn fail_at(&self, step: u64, fault: Fault) {
        self.world().faults.insert(step, fault);
    }

    /// Makes the next flush of `name` fail with EIO. As on Linux, the data of the failed flush is
    /// lost, and later flushes succeed.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn fail_next_flush(&self, name: &str) -> io::Result<()> {
        let inode = self.world().inode(&self.full(name))?;
        locked(&inode).fails_flush = true;
        Ok(())
    }

    /// The number of operations so far, which is also the number of the next operation.
    pub fn steps(&self) -> u64 {
        self.world().step
    }

    /// The numbers of operations so far, by kind.
    pub fn counts(&self) -> Counts {
        self.world().counts
    }

    /// Whether all reads of files fail with EIO. Maps stay readable.
    pub fn fail_reads(&self, fail: bool) {
        self.world().fail_reads = fail;
    }

    /// Makes the page of `name` that contains the byte `at` unreadable. Reads of the page, and
    /// partial writes, fail with EIO until the whole page is written. The page stays unreadable
    /// after a power cut. Maps show zeros there, where a disk would end the process.
    ///
    /// # Errors
    /// The file does not exist, or is shorter.
    pub fn make_unreadable(&self, name: &str, at: u64) -> io::Result<()> {
        let inode = self.world().inode(&self.full(name))?;
        let mut inode = locked(&inode);
        if at >= inode.len as u64 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let page = at / PAGE;
        inode.unreadable.insert(page);
        let from = (page * PAGE) as usize;
        let zeros = vec![0; inode.len.min(from + PAGE as usize) - from];
        inode.live.write(from, &zeros);
        put_bytes(&mut inode.durable, from, &zeros);
        Ok(())
    }

    /// Gives the page cache folios of `PAGE << order` bytes, also after a power cut. An unreadable
    /// page then fails every cached read of its folio, and every cached write to part of the folio.
    #[cfg(test)]
    pub(crate) fn set_folio_order(&self, order: u32) {
        self.world().folio_order = order;
    }

    /// Whether flushes stay incomplete until the log waits for them.
    pub fn hold_flushes(&self, hold: bool) {
        self.world().hold_flushes = hold;
    }

    /// Whether a flush was started whose completion the log has not seen. Direct writes do not
    /// count.
    pub fn is_flushing(&self) -> bool {
        self.world().running_flushes > 0
    }

    /// The number of flushes that [`Memory::fail_next_flush`] has made fail.
    pub fn failed_flushes(&self) -> u64 {
        self.world().failed_flushes
    }

    #[cfg(test)]
    pub(crate) fn files_without_zeros(&self) -> u64 {
        self.world().only_allocated
    }

    /// Makes this a file system without durable direct writes, also after a power cut. The files
    /// report the lack of support. A direct write that is made anyway succeeds, but a power cut can
    /// still lose the data, as on btrfs.
    pub fn refuse_direct_writes(&self) {
        self.world().refuses_direct_writes = true;
    }

    /// Takes back [`Memory::refuse_direct_writes`].
    pub fn allow_direct_writes(&self) {
        self.world().refuses_direct_writes = false;
    }

    /// Lets the next direct write end with this outcome after its first sector.
    pub fn shorten_next_direct_write(&self, outcome: WriteOutcome) {
        self.world().short_write = Some(outcome);
    }

    /// Limits the length of all files together. Creating or growing more fails with ENOSPC.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.world().capacity = bytes;
    }

    /// Makes this a volume of a size, which reports its free space.
    pub fn set_size(&self, bytes: u64) {
        self.set_capacity(Some(bytes));
        self.world().is_volume = true;
    }

    /// The length of all files, including removed ones that are still open.
    pub fn used_bytes(&self) -> u64 {
        self.world().used_bytes()
    }

    /// The most bytes that the files of a volume have had.
    pub fn peak_bytes(&self) -> u64 {
        self.world().peak_bytes
    }

    /// The same directory with a budget for bulk I/O. Blocking flushes of files take time from now
    /// on, and so do reads and writes past the cache.
    pub fn with_time(&self, time: Arc<dyn SimulatedTime>) -> Memory {
        self.world().time = Some(time.clone());
        Memory {
            budget: Some(Arc::new(Budget::simulated(time))),
            ..self.clone()
        }
    }

    /// Like [`Memory::with_time`]. All flushes and direct writes take time too, and the queue gets
    /// the background work.
    pub fn with_queue(&self, queue: Arc<dyn SimulatedQueue>) -> Memory {
        self.world().queue = Some(queue.clone());
        self.with_time(queue)
    }

    /// Changes the bytes of a file, live and durable, without counting as an operation: bit rot.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn damage(&self, name: &str, change: impl FnOnce(&mut [u8])) -> io::Result<()> {
        let inode = self.world().inode(&self.full(name))?;
        let mut inode = locked(&inode);
        let mut bytes = inode.live.slice(0..inode.len).to_vec();
        change(&mut bytes);
        inode.live.write(0, &bytes);
        inode.durable = bytes;
        Ok(())
    }
}

impl Dir for Memory {
    type File = MemoryFile;
    type Flusher = MemoryFlusher;
    type Lock = MemoryLock;

    fn path(&self, name: &str) -> PathBuf {
        let disk = Path::new("memory:").join(&*self.mount_point);
        disk.join(&*self.folder).join(name)
    }

    fn create_folder(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<MemoryFile> {
        let (dir, name) = self.resolve(name);
        let mut world = dir.world();
        world.step()?;
        world.check_space(len)?;
        let inode = world.set(&dir.full(&name), false, len as usize);
        Ok(dir.file(&name, inode))
    }

    fn allocate(&self, name: &str, len: u64) -> io::Result<MemoryFile> {
        self.world().only_allocated += 1;
        self.create(name, len)
    }

    fn create_empty(&self, name: &str) -> io::Result<MemoryFile> {
        let (dir, name) = self.resolve(name);
        let mut world = dir.world();
        world.step()?;
        let inode = world.set(&dir.full(&name), true, 0);
        Ok(dir.file(&name, inode))
    }

    fn open(&self, name: &str) -> io::Result<MemoryFile> {
        let (dir, name) = self.resolve(name);
        let inode = dir.world().inode(&dir.full(&name))?;
        Ok(dir.file(&name, inode))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let ((dir, from), (other, to)) = (self.resolve(from), self.resolve(to));
        if !Arc::ptr_eq(&dir.world, &other.world) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let mut world = dir.world();
        let (from, to) = (dir.full(&from), dir.full(&to));
        world.step()?;
        let inode = world.inode(&from)?;
        locked(&inode).renamed_us = world.queue.as_ref().map_or(0, |queue| queue.now_us());
        world.name_op(NameOp::Rename(from, to));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let (dir, name) = self.resolve(name);
        let (mut world, name) = (dir.world(), dir.full(&name));
        world.step()?;
        let inode = world.inode(&name)?;
        if world.is_volume {
            world.unlinked.push(inode);
        }
        world.name_op(NameOp::Remove(name));
        Ok(())
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let (dir, folder) = self.resolve(folder);
        let (world, folder) = (dir.world(), dir.full(&folder));
        let names = world.live.range(folder.clone()..).map(|(name, _)| name);
        Ok(names
            .take_while(|name| name.starts_with(&folder))
            .map(|name| split(name))
            .filter(|(of, _)| *of == folder)
            .map(|(_, name)| name.into())
            .collect())
    }

    fn list_folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let (dir, folder) = self.resolve(folder);
        let (world, above) = (dir.world(), dir.full(&folder));
        let below = |name| {
            Path::new(name)
                .parent()?
                .strip_prefix(&above)
                .ok()?
                .iter()
                .next()
        };
        let mounts = world.mounts.keys().filter(|_| above.is_empty());
        let mounts = mounts.map(AsRef::as_ref);
        let names: BTreeSet<_> = world.live.keys().filter_map(below).chain(mounts).collect();
        Ok(names
            .iter()
            .map(|name| name.to_string_lossy().into())
            .collect())
    }

    fn sync_dir(&self, folder: &str) -> io::Result<()> {
        let (dir, folder) = self.resolve(folder);
        let (mut world, folder) = (dir.world(), dir.full(&folder));
        world.step()?;
        world.counts.syncs += 1;
        if let Some(queue) = &world.queue {
            queue.block_until(queue.submit(0));
        }
        let ops = std::mem::take(&mut world.unsynced);
        for op in ops {
            if split(op.name()).0 == folder {
                op.apply(&mut world.durable);
            } else {
                world.unsynced.push(op);
            }
        }
        Ok(())
    }

    fn lock(&self, name: &str) -> Result<MemoryLock, LockError> {
        let (dir, name) = self.resolve(name);
        let name = dir.full(&name);
        if !dir.world().locks.insert(name.clone()) {
            return Err(LockError::Held(None));
        }
        Ok(MemoryLock { dir, name })
    }

    fn flusher(&self, options: &FlushOptions) -> io::Result<MemoryFlusher> {
        Ok(MemoryFlusher {
            world: self.world.clone(),
            files: Vec::new(),
            sync: options.sync,
            queued: QueuedFlush::new(options.on_complete.clone()),
            running: false,
            failed: None,
        })
    }

    fn direct_writer(&self, on_written: OnWritten) -> Option<Box<dyn DirectWriter<MemoryFile>>> {
        Some(Box::new(MemoryWriter {
            world: self.world.clone(),
            running: Mutex::new(None),
            queued: Mutex::default(),
            on_written,
        }))
    }

    fn free_bytes(&self) -> Option<u64> {
        let mut world = self.world();
        let size = world.capacity.filter(|_| world.is_volume)?;
        Some(size.saturating_sub(world.used_bytes()))
    }

    fn in_background(&self, work: &Work) {
        match self.simulated_queue() {
            Some(queue) => queue.in_background(work.clone()),
            None => work(),
        }
    }

    fn simulated_queue(&self) -> Option<Arc<dyn SimulatedQueue>> {
        self.world().queue.clone()
    }

    fn budget(&self) -> Option<&Arc<Budget>> {
        self.budget.as_ref()
    }

    fn random(&self) -> u64 {
        next(&mut self.world().random)
    }

    const BACKGROUND: bool = false;
}

fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// A lock on a [`Memory`]. Released when dropped.
#[derive(Debug)]
pub struct MemoryLock {
    dir: Memory,
    name: String,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        self.dir.world().locks.remove(&self.name);
    }
}

/// An open file of a [`Memory`].
#[derive(Clone, Debug)]
pub struct MemoryFile {
    world: Arc<Mutex<World>>,
    inode: Arc<Mutex<Inode>>,
    path: Arc<Path>,
    _handle: Arc<()>,
}

impl MemoryFile {
    fn wait_for_disk(&self, bytes: usize) {
        let time = locked(&self.world).time.clone();
        if let Some(time) = time {
            time.wait_for_disk(bytes as u64);
        }
    }

    fn folio_bytes(&self) -> u64 {
        PAGE << locked(&self.world).folio_order
    }

    /// The bytes that fail together in direct I/O. As on a disk, only aligned pages bypass the page
    /// cache.
    fn unit_past_cache(&self, offset: u64, buffer: &[u8]) -> u64 {
        let bounds = [offset as usize, buffer.as_ptr().addr(), buffer.len()];
        if bounds.iter().all(|bound| bound.is_multiple_of(ALIGNMENT)) {
            PAGE
        } else {
            self.folio_bytes()
        }
    }

    fn write_in_units(&self, offset: u64, parts: &[IoSlice<'_>], unit: u64) -> io::Result<()> {
        let mut world = locked(&self.world);
        world.step()?;
        world.counts.writes += 1;
        let mut at = offset as usize;
        let end = at + parts.iter().map(|part| part.len()).sum::<usize>();
        let (len, grows) = {
            let inode = locked(&self.inode);
            (inode.len, inode.grows)
        };
        assert!(
            end <= len || (grows && at <= len),
            "write to {at}..{end} of a file with {len} bytes"
        );
        if end > len {
            world.check_space((end - len) as u64)?;
        }
        let mut inode = locked(&self.inode);
        if let Some(queue) = &world.queue {
            queue.block_until(inode.renamed_us);
        }
        inode.make_readable(offset..end as u64, unit)?;
        if end > len {
            inode.grow(end);
        }
        for part in parts.iter().filter(|part| !part.is_empty()) {
            let end = at + part.len();
            inode.live.write(at, part);
            inode.dirty.extend(at / SECTOR..=(end - 1) / SECTOR);
            at = end;
        }
        Ok(())
    }

    fn read_in_units(&self, offset: u64, out: &mut [u8], unit: u64) -> io::Result<()> {
        if locked(&self.world).fail_reads {
            return Err(io::Error::from_raw_os_error(5)); // EIO
        }
        let (inode, at) = (locked(&self.inode), offset as usize);
        if at + out.len() > inode.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if inode.has_unreadable(offset..offset + out.len() as u64, unit) {
            return Err(io::Error::from_raw_os_error(5)); // EIO
        }
        out.copy_from_slice(inode.live.slice(at..at + out.len()));
        Ok(())
    }
}

impl File for MemoryFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn id(&self) -> io::Result<FileId> {
        let number = Arc::as_ptr(&self.inode).addr() as u64;
        Ok(FileId { device: 0, number })
    }

    fn length(&self) -> io::Result<u64> {
        Ok(locked(&self.inode).len as u64)
    }

    fn write_parts_at(&self, offset: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.write_in_units(offset, parts, self.folio_bytes())
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_in_units(offset, out, self.folio_bytes())
    }

    fn write_past_cache(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.wait_for_disk(bytes.len());
        let unit = self.unit_past_cache(offset, bytes);
        self.write_in_units(offset, &[IoSlice::new(bytes)], unit)
    }

    fn read_past_cache(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let unit = self.unit_past_cache(offset, out);
        let left = self.length()?.saturating_sub(offset);
        let len = left.min(out.len() as u64) as usize;
        self.wait_for_disk(len);
        self.read_in_units(offset, &mut out[..len], unit)?;
        Ok(len)
    }

    fn takes_direct_writes(&self) -> bool {
        !locked(&self.world).refuses_direct_writes
    }

    fn sync(&self) -> io::Result<()> {
        self.wait_for_disk(0);
        let mut world = locked(&self.world);
        world.counts.syncs += 1;
        let mut inode = locked(&self.inode);
        let outcome = world.step_flush(&mut inode);
        if outcome.is_ok() {
            inode.begin_flush();
            inode.finish_flush();
        } else if !world.power_off {
            inode.dirty.clear();
        }
        outcome
    }

    fn drop_cache(&self) {
        let mut inode = locked(&self.inode);
        // Files of fixed length may be mapped, and nothing drops their cache.
        if inode.grows {
            inode.drop_cache();
        }
    }

    fn map(&self) -> io::Result<Map> {
        let inode = locked(&self.inode);
        assert!(
            !inode.grows,
            "a map of a growing file would not grow with it"
        );
        Ok(Map::memory(inode.live.clone()))
    }
}

/// Flushes of a [`Memory`], which complete at the next poll unless held back.
#[derive(Debug)]
pub struct MemoryFlusher {
    world: Arc<Mutex<World>>,
    files: Vec<MemoryFile>,
    sync: bool,
    queued: QueuedFlush,
    running: bool,
    failed: Option<FlushError>,
}

impl Flusher for MemoryFlusher {
    type File = MemoryFile;

    fn start(&mut self, files: &mut Vec<MemoryFile>) -> io::Result<()> {
        assert!(!self.running, "a flush was started while one runs");
        self.running = true;
        std::mem::swap(&mut self.files, files);
        let mut world = locked(&self.world);
        world.running_flushes += 1;
        if !self.sync {
            self.files.clear();
            return Ok(());
        }
        world.counts.flushes += 1;
        let dirty = |file: &MemoryFile| locked(&file.inode).dirty.len() * SECTOR;
        self.queued
            .start(world.queue.clone(), self.files.iter().map(dirty));
        for file in &self.files {
            let mut inode = locked(&file.inode);
            match world.step_flush(&mut inode) {
                Ok(()) => inode.begin_flush(),
                Err(source) => {
                    if !world.power_off {
                        inode.dirty.clear();
                    }
                    self.failed = Some(FlushError {
                        path: file.path.to_path_buf(),
                        source,
                    });
                }
            }
        }
        Ok(())
    }

    fn sibling(&self) -> Option<Self> {
        Some(MemoryFlusher {
            world: self.world.clone(),
            files: Vec::new(),
            sync: self.sync,
            queued: self.queued.sibling(),
            running: false,
            failed: None,
        })
    }

    fn poll(&mut self, wait: bool) -> Option<Result<(), FlushError>> {
        let mut world = locked(&self.world);
        if !self.running || (world.hold_flushes && !wait) || !self.queued.poll(wait) {
            return None;
        }
        world.running_flushes -= 1;
        self.running = false;
        for file in self.files.drain(..) {
            if !world.power_off {
                locked(&file.inode).finish_flush();
            }
        }
        Some(match self.failed.take() {
            Some(failed) => Err(failed),
            None if world.power_off && self.sync => Err(FlushError {
                path: PathBuf::from("memory:"),
                source: io::Error::other("the power is off"),
            }),
            None => Ok(()),
        })
    }

    fn flush_backend(&self) -> &'static str {
        if self.sync { "memory" } else { "none" }
    }
}

impl Drop for MemoryFlusher {
    fn drop(&mut self) {
        locked(&self.world).running_flushes -= usize::from(self.running);
    }
}

/// Direct writes to a [`Memory`]. Each direct write is two operations, a write and the start of a
/// flush, and completes like that flush. The writes of several writers end in the order in which
/// the writers are polled.
struct MemoryWriter {
    world: Arc<Mutex<World>>,
    /// File and first sector of the write, and the write's outcome unless the disk fails first.
    running: Mutex<Option<(MemoryFile, usize, WriteOutcome)>>,
    queued: Mutex<QueuedFlush>,
    on_written: OnWritten,
}

impl MemoryWriter {
    fn begin(&self, file: &MemoryFile, offset: u64, bytes: &[u8]) -> io::Result<WriteOutcome> {
        let short = locked(&self.world).short_write.take();
        if let Some(outcome) = short {
            return file.write_at(offset, &bytes[..SECTOR]).map(|()| outcome);
        }
        file.write_at(offset, bytes)?;
        let mut world = locked(&self.world);
        if !world.refuses_direct_writes {
            world.counts.flushes += 1;
            world.step()?;
            let (mut inode, first) = (locked(&file.inode), offset as usize / SECTOR);
            let sectors = first..first + bytes.len() / SECTOR;
            inode.dirty.retain(|sector| !sectors.contains(sector));
            inode.direct.insert(first, bytes.to_vec());
        }
        Ok(WriteOutcome::Durable)
    }

    /// Makes the write at this sector durable, and no other.
    fn end(&self, file: &MemoryFile, first: usize) -> io::Result<()> {
        let (mut world, mut inode) = (locked(&self.world), locked(&file.inode));
        if world.power_off {
            return Err(io::Error::other("the power is off"));
        }
        if inode.direct.contains_key(&first) {
            world.check_flush(&mut inode)?;
            inode.finish_direct(first);
        }
        Ok(())
    }
}

impl DirectWriter<MemoryFile> for MemoryWriter {
    fn start(&self, file: MemoryFile, offset: u64, pages: Arc<Pages>) {
        let queue = locked(&self.world).queue.clone();
        locked(&self.queued).start(queue, [pages.bytes().len()]);
        let begun = self.begin(&file, offset, pages.bytes());
        let outcome = begun.unwrap_or_else(WriteOutcome::Failed);
        let before = locked(&self.running).replace((file, offset as usize / SECTOR, outcome));
        assert!(before.is_none(), "a write was started while one runs");
    }

    fn poll(&self, wait: bool) {
        let is_over = |_: &mut _| {
            (wait || !locked(&self.world).hold_flushes) && locked(&self.queued).poll(wait)
        };
        let Some((file, first, outcome)) = locked(&self.running).take_if(is_over) else {
            return;
        };
        let ended = self.end(&file, first);
        (self.on_written)(ended.map_or_else(WriteOutcome::Failed, |()| outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(memory: &Memory, name: &str) -> Option<Vec<u8>> {
        let mut bytes = vec![0; 1024];
        memory
            .open(name)
            .ok()?
            .read_at(0, &mut bytes)
            .expect("1024 bytes are there");
        Some(bytes)
    }

    #[test]
    fn unflushed_data_is_lost_sector_by_sector() {
        let memory = Memory::new(1);
        let file = memory.create("f", 1024).expect("created");
        memory.sync_dir("").expect("synced");
        file.write_at(0, &[1; 1024]).expect("written");
        file.sync().expect("synced");
        file.write_at(0, &[2; 1024]).expect("written");
        let mut seen = BTreeSet::new();
        for seed in 0..64 {
            let left = content(&memory.power_cut(Loss::Random(seed)), "f").expect("it is there");
            assert!(
                left.chunks(SECTOR)
                    .all(|sector| sector.iter().all(|b| b == &sector[0]))
            );
            seen.insert((left[0], left[SECTOR]));
        }
        assert_eq!(Vec::from_iter(seen), [(1, 1), (1, 2), (2, 1), (2, 2)]);
        assert_eq!(
            content(&memory.power_cut(Loss::All), "f"),
            Some(vec![1; 1024])
        );
        assert_eq!(
            content(&memory.power_cut(Loss::Nothing), "f"),
            Some(vec![2; 1024])
        );
    }

    #[test]
    fn a_name_is_durable_after_the_sync_of_its_folder() {
        let memory = Memory::new(1);
        memory
            .create("a/f", 1024)
            .expect("created")
            .sync()
            .expect("synced");
        assert_eq!(content(&memory.power_cut(Loss::All), "a/f"), None);
        memory.sync_dir("b").expect("synced");
        assert_eq!(content(&memory.power_cut(Loss::All), "a/f"), None);
        memory.sync_dir("a").expect("synced");
        assert!(content(&memory.power_cut(Loss::All), "a/f").is_some());
        memory.rename("a/f", "a/g").expect("renamed");
        assert!(content(&memory.power_cut(Loss::All), "a/f").is_some());
        assert!(content(&memory.power_cut(Loss::Nothing), "a/g").is_some());
    }

    #[test]
    fn a_failed_flush_loses_the_data_and_the_next_one_succeeds() {
        let memory = Memory::new(1);
        let file = memory.create("f", 1024).expect("created");
        memory.sync_dir("").expect("synced");
        file.write_at(0, &[1; 1024]).expect("written");
        memory.fail_at(memory.steps(), Fault::Io);
        assert!(file.sync().is_err());
        file.sync().expect("nothing is dirty any more");
        assert_eq!(
            content(&memory.power_cut(Loss::Nothing), "f"),
            Some(vec![0; 1024])
        );
    }

    #[test]
    fn a_held_flush_covers_what_was_written_before_it() {
        let memory = Memory::new(1);
        let file = memory.create("f", 1024).expect("created");
        memory.sync_dir("").expect("synced");
        let options = FlushOptions {
            sync: true,
            ..FlushOptions::default()
        };
        let mut flusher = memory.flusher(&options).expect("a flusher");
        memory.hold_flushes(true);
        file.write_at(0, &[1; 512]).expect("written");
        flusher.start(&mut vec![file.clone()]).expect("started");
        file.write_at(512, &[2; 512]).expect("written");
        assert!(flusher.poll(false).is_none());
        assert_eq!(
            content(&memory.power_cut(Loss::All), "f"),
            Some(vec![0; 1024])
        );
        memory.hold_flushes(false);
        flusher.poll(false).expect("over").expect("flushed");
        let left = content(&memory.power_cut(Loss::All), "f").expect("it is there");
        assert_eq!((left[0], left[512]), (1, 0));
    }

    #[test]
    fn unflushed_growth_is_lost_in_part_or_completely() {
        let memory = Memory::new(1);
        let file = memory.create_empty("f").expect("created");
        memory.sync_dir("").expect("synced");
        file.write_at(0, &[1; 700]).expect("written");
        file.sync().expect("synced");
        file.write_at(700, &[2; 1300]).expect("it grows");
        assert_eq!(file.length().expect("its length"), 2000);
        let mut lengths = BTreeSet::new();
        for seed in 0..64 {
            let left = memory.power_cut(Loss::Random(seed));
            let left = left.open("f").expect("it is there");
            let len = left.length().expect("its length") as usize;
            let mut bytes = vec![9; len];
            left.read_at(0, &mut bytes).expect("read");
            assert_eq!(bytes[..700], [1; 700]);
            for (sector, bytes) in bytes.chunks(SECTOR).enumerate().skip(1) {
                let new = &bytes[if sector == 1 { 700 - SECTOR } else { 0 }..];
                assert!(new.iter().all(|b| *b == 2) || new.iter().all(|b| *b == 0));
            }
            lengths.insert(len);
        }
        assert!(lengths.contains(&2000) && lengths.len() > 10, "{lengths:?}");
        let shortest = memory.power_cut(Loss::All).open("f").expect("it is there");
        assert_eq!(shortest.length().expect("its length"), 700);
        let whole = memory.power_cut(Loss::Nothing).open("f").expect("there");
        assert_eq!(whole.length().expect("its length"), 2000);
    }

    #[test]
    fn after_a_failed_flush_reads_return_lost_data_until_the_cache_is_dropped() {
        let memory = Memory::new(1);
        let file = memory.create_empty("f").expect("created");
        file.write_at(0, &[1; 600]).expect("written");
        file.sync().expect("synced");
        file.write_at(600, &[2; 600]).expect("written");
        memory.fail_at(memory.steps(), Fault::Io);
        file.sync().expect_err("the device answers EIO");
        file.write_at(1200, &[3; 300]).expect("written");
        let mut bytes = [0; 1500];
        file.read_at(0, &mut bytes).expect("read");
        assert_eq!(bytes[600..1200], [2; 600]);
        file.sync().expect("nothing is wrong any more");
        file.drop_cache();
        file.read_at(0, &mut bytes).expect("read");
        assert_eq!((bytes[..600].to_vec(), bytes[600]), (vec![1; 600], 0));
        assert_eq!(bytes[1200..], [3; 300]);
    }

    #[test]
    fn a_mounted_disk_is_a_folder_with_faults_of_its_own() {
        let (root, other) = (Memory::new(1), Memory::new(2));
        let mounted = root.mount("a", &other);
        let file = root.create("a/b/f", 1024).expect("created");
        assert_eq!(file.path(), mounted.path("b/f"));
        assert_eq!(file.path(), root.path("a/b/f"));
        assert_eq!(other.list("b").expect("listed"), ["f"]);
        other.fail_at(other.steps(), Fault::Io);
        root.create("g", 1).expect("this disk is sound");
        root.remove("a/b/f").expect_err("the other one is not");
        let _lock = mounted.lock("l").expect("it is free");
        root.lock("a/l").expect_err("it is held");
    }

    #[test]
    fn a_full_disk_refuses_new_files_and_growth() {
        let memory = Memory::new(1);
        memory.set_capacity(Some(2048));
        let file = memory.create("f", 2048).expect("it fits");
        let full = memory.create("g", 1).expect_err("full");
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        file.write_at(0, &[1; 2048])
            .expect("what was allocated can be written");
        let grows = memory.create_empty("h").expect("it takes nothing");
        let full = grows.write_at(0, &[1; 10]).expect_err("full");
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        assert_eq!(grows.length().expect("its length"), 0);
    }
}
