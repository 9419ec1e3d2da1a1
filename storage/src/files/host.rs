//! The directory of a process, and the file `host` in it: which node of which cluster it belongs
//! to.
//!
//! ```text
//!  <directory>            host: 0        8        12    14         16        24     32      96
//!  ├── LOCK                     ├ magic ─┼ crc32c ┼ ver ┼ name len ┼ cluster ┼ node ┼ name ─┼ … zeros to 4096
//!  ├── host
//!  └── group-N/           the directory of one group: its log, its snapshots, and the other small files
//! ```
//!
//! The file is written first, before any group exists, and changes only with the cluster of its
//! only group (`log/life_cycle_files.rs`). So groups without it mean that it was lost, or that the
//! groups were copied from elsewhere, and the directory is refused. Only groups of c85b340, which
//! had no such file, get it before their migration. It holds two copies.

use std::io;
use std::path::{Path, PathBuf};

use ringraft_session::NodeId;

use crate::backend::disk::Disk;
use crate::backend::{Dir, LOCK_NAME, LockError};
use crate::error::{CHECK_DIRECTORY, Doing, StorageError};
use crate::files::generation::Generation;
use crate::files::identity::{IDENTITY_NAME, IdentityFile, has_changed_cluster};
use crate::files::old_identity::OldIdentity;
use crate::files::roster;
use crate::files::small_file::{self, COPY_LEN, Copies};
use crate::journal;
use crate::membership::{MembershipError, node_id_at};
use crate::record::{u16_at, u64_at};
use crate::warnings::{Survived, if_present};

pub(crate) const HOST_NAME: &str = "host";
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr host\n");
/// The extension of the folder of a group that is being deleted.
const DELETED: &str = "deleted";
const NAME_AT: usize = 32;
/// The longest name of a cluster, in bytes.
const MAX_NAME: usize = 64;

/// The node that a directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostIdentity {
    /// The cluster.
    pub cluster_id: u64,
    /// The cluster's name, for people; at most 64 bytes.
    pub cluster_name: String,
    /// The node.
    pub node_id: NodeId,
}

impl HostIdentity {
    fn encode(&self) -> [u8; COPY_LEN] {
        let name = self.cluster_name.as_bytes();
        let mut out = [0; COPY_LEN];
        out[14..16].copy_from_slice(&(name.len() as u16).to_le_bytes());
        out[16..24].copy_from_slice(&self.cluster_id.to_le_bytes());
        out[24..32].copy_from_slice(&self.node_id.to_u64().to_le_bytes());
        out[NAME_AT..NAME_AT + name.len()].copy_from_slice(name);
        small_file::write_header(&mut out, MAGIC, VERSION);
        out
    }

    fn decode(bytes: &[u8; COPY_LEN]) -> Result<Self, MembershipError> {
        let name = &bytes[NAME_AT..][..usize::from(u16_at(bytes, 14)).min(MAX_NAME)];
        Ok(Self {
            cluster_id: u64_at(bytes, 16),
            cluster_name: String::from_utf8_lossy(name).into_owned(),
            node_id: node_id_at(bytes, 24)?,
        })
    }

    pub(crate) fn read<D: Dir>(dir: &D) -> Result<(Self, Copies), StorageError> {
        small_file::read_copies(dir, HOST_NAME, (MAGIC, VERSION), Self::decode)
    }

    /// Adds the name of this cluster to the refusal of its directory. Its number alone says little
    /// to an operator.
    fn explain(&self, mut error: StorageError) -> StorageError {
        if let StorageError::Foreign {
            kind: "cluster",
            advice,
            ..
        } = &mut error
        {
            *advice = match self.cluster_name.as_str() {
                "" => format!(
                    "the directory is from a cluster without a name, which cannot get one later: start the node without a name, or \
                     with the name \"{:#x}\". If it was just restored, empty it, and restore again with the name (--cluster)",
                    self.cluster_id
                ),
                name => format!("the directory is from the cluster {name:?}; {CHECK_DIRECTORY}"),
            };
        }
        error
    }

    /// Whether there are groups, and all are still as c85b340 left them. Refuses those of another
    /// node.
    fn owns_only_old_groups<D: Dir>(&self, dir: &D, groups: &[u32]) -> Result<bool, StorageError> {
        for group in groups {
            let name = format!("{}/{IDENTITY_NAME}", group_name(*group));
            let Some(old) = OldIdentity::read(dir, &name).filter(|old| !old.is_committed) else {
                return Ok(false);
            };
            let ids = [("node", old.node_id.to_u64(), self.node_id.to_u64())];
            small_file::check_owner(&dir.path(&name), ids)?;
        }
        Ok(!groups.is_empty())
    }

    /// Checks whose directory it is, and returns what it records. A directory without file and
    /// without groups becomes this node's; that is durable when it returns.
    fn claim<D: Dir>(&self, dir: &D, groups: &[u32], sync: bool) -> Result<Self, StorageError> {
        let (root, path) = (dir.path(""), dir.path(HOST_NAME));
        let names = dir.list("").doing("list", &root)?;
        if !names.iter().any(|name| name == HOST_NAME) {
            if let Some(group) = groups.first() {
                return Err(StorageError::corrupt(&path, 0, missing(*group)));
            }
            small_file::replace_copies(dir, HOST_NAME, &self.encode(), sync)?;
            return Ok(self.clone());
        }
        let (mut found, copies) = Self::read(dir)?;
        let recorded = found.cluster_id;
        if let ([group], "") = (groups, found.cluster_name.as_str()) {
            let folder = format!("{}/", group_name(*group));
            if has_changed_cluster(dir, &folder) {
                found.cluster_id = IdentityFile::read_in(dir, &folder)?.0.identity.cluster_id;
            }
        }
        let cluster_id = match self.cluster_name.as_str() {
            "" => found.cluster_id,
            _ => self.cluster_id,
        };
        let ids = [
            ("cluster", found.cluster_id, cluster_id),
            ("node", found.node_id.to_u64(), self.node_id.to_u64()),
        ];
        small_file::check_owner(&path, ids).map_err(|error| found.explain(error))?;
        if copies == Copies::One || found.cluster_id != recorded {
            small_file::replace_copies(dir, HOST_NAME, &found.encode(), sync)?;
        } else if sync {
            // A process that died after the rename leaves a name that is visible but not durable.
            dir.sync_dir("").doing("flush the directory", &root)?;
        }
        Ok(found)
    }
}

/// Why groups without the file `host` are refused.
pub(crate) fn missing(group: u32) -> String {
    format!(
        "the file is missing, but there is a folder group-{group}; restore the file from a copy of this directory, or move \
         the directory away and let the node rejoin with an empty one"
    )
}

/// The directory of a process, locked until it is dropped.
#[derive(Debug)]
pub struct HostDirectory {
    root: PathBuf, // Not the `Disk`, which holds descriptors in reserve.
    identity: HostIdentity,
    _lock: <Disk as Dir>::Lock,
}

impl HostDirectory {
    /// Whether the directory at `path` belongs to a node already.
    pub fn exists(path: &Path) -> bool {
        path.join(HOST_NAME).exists()
    }

    /// Locks the directory and checks whose it is. An empty or missing one becomes `host`'s. With
    /// `sync`, that is durable when it returns. If `host` has no cluster name, the cluster that the
    /// directory records is right.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process uses it, [`StorageError::Foreign`] if it belongs
    /// to another cluster or node, [`StorageError::Corrupt`] if the file `host` is damaged, or
    /// missing although there are groups; and `Config`, `Version`, `Io`.
    pub fn open(disk: Disk, host: &HostIdentity, sync: bool) -> Result<Self, StorageError> {
        Self::claim(disk, host, sync, false)
    }

    /// `may_reassign`: a directory without groups becomes `host`'s, whichever node it records.
    fn claim(
        disk: Disk,
        host: &HostIdentity,
        sync: bool,
        may_reassign: bool,
    ) -> Result<Self, StorageError> {
        let name = &host.cluster_name;
        if name.len() > MAX_NAME {
            return Err(StorageError::Config(format!(
                "the cluster name {name:?} has {} bytes, at most {MAX_NAME} are allowed",
                name.len()
            )));
        }
        let root = disk.path("");
        disk.create_folder("").doing("create the folder", &root)?;
        let lock = lock(&disk)?;
        journal::replay(&disk)?;
        finish_deletions(&root)?;
        let mut groups = groups_in(&root).doing("list", &root)?;
        // Until the migration of a group is committed, a start with the wrong options must leave
        // nothing that binds the next one.
        let is_old = host.owns_only_old_groups(&disk, &groups)?;
        if is_old {
            groups.clear();
        }
        let reassigns = (may_reassign || is_old) && groups.is_empty();
        if sync && (reassigns || !Self::exists(&root)) {
            disk.sync_parents()
                .doing("flush the folders above", &root)?;
        }
        if reassigns {
            // In one step: the next attempt may take the name of the cluster from this file.
            small_file::replace_copies(&disk, HOST_NAME, &host.encode(), sync)?;
        }
        let identity = host.claim(&disk, &groups, sync)?;
        Ok(Self {
            root,
            identity,
            _lock: lock,
        })
    }

    /// As [`open`](Self::open), for a group that is to begin here. A directory without groups
    /// becomes `host`'s, whatever it records: an attempt that ended early may have left something
    /// else.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_to_bootstrap(disk: Disk, host: &HostIdentity) -> Result<Self, StorageError> {
        Self::claim(disk, host, true, true)
    }

    /// Removes what makes the directory this node's, if it has no groups. An error leaves it as it
    /// is.
    pub fn forget(self) {
        if self.groups().is_ok_and(|groups| groups.is_empty()) {
            let mut names = Disk::new(&self.root).list("").unwrap_or_default();
            names.retain(|name| name.contains(".generation"));
            for name in names
                .iter()
                .map(String::as_str)
                .chain([HOST_NAME, LOCK_NAME])
            {
                let path = self.root.join(name);
                if_present(std::fs::remove_file(&path), Survived::Cleanup, &path);
            }
        }
    }

    /// The cluster and the node that the directory belongs to.
    pub fn identity(&self) -> &HostIdentity {
        &self.identity
    }

    /// The groups that have a directory, ordered by number.
    ///
    /// # Errors
    /// The operating system does not list the directory.
    pub fn groups(&self) -> Result<Vec<u32>, StorageError> {
        groups_in(&self.root).doing("list", &self.root)
    }

    /// The generation of a group, whether or not it has a directory.
    ///
    /// # Errors
    /// The file that records it is damaged, or cannot be read.
    pub fn generation(&self, group: u32) -> Result<Generation, StorageError> {
        Generation::read(&Disk::new(&self.root), &generation_name(group))
    }

    /// Records the generation of a group. Durable when it returns.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn set_generation(&self, group: u32, generation: Generation) -> Result<(), StorageError> {
        generation.write(&Disk::new(&self.root), &generation_name(group))
    }

    /// Deletes the directory of a group, which the journal has no entries of. A stop at any step
    /// leaves the whole group, or nothing that opens: the directory gets another name first, and
    /// the next start removes what is left of it.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if its log is open; or the disk failed.
    pub fn delete_group(&self, group: u32) -> Result<(), StorageError> {
        let path = self.group_path(group);
        let _lock = lock(&Disk::new(&path))?;
        let mut generation = self.generation(group)?;
        generation.was_deleted = true;
        self.set_generation(group, generation)?;
        self.remove_group(&path)
    }

    /// Like [`delete_group`](Self::delete_group), but records nothing, and so needs no free space.
    pub fn discard_group(&self, group: u32) -> Result<(), StorageError> {
        let path = self.group_path(group);
        // The lock writes a file, which a start without space may not have created.
        let _lock = match lock(&Disk::new(&path)) {
            Err(error) if !error.is_disk_full() => return Err(error),
            held => held,
        };
        self.remove_group(&path)
    }

    fn remove_group(&self, path: &Path) -> Result<(), StorageError> {
        let deleted = path.with_extension(DELETED);
        remove_folder(&deleted)?;
        std::fs::rename(path, &deleted).doing("rename", path)?;
        let flushed = Disk::new(&self.root).sync_dir("");
        flushed.doing("flush the directory", &self.root)?;
        remove_folder(&deleted)
    }

    /// The version and the content of the file `roster`, if this cluster has written one.
    pub fn roster(&self) -> Result<Option<(u16, Vec<u8>)>, StorageError> {
        roster::read(&Disk::new(&self.root), self.identity.cluster_id)
    }

    /// Replaces the file `roster`. Durable when it returns.
    pub fn set_roster(&self, content: &[u8]) -> Result<(), StorageError> {
        roster::write(&Disk::new(&self.root), self.identity.cluster_id, content)
    }

    /// The directory of a group, whether or not it exists.
    pub fn group_path(&self, group: u32) -> PathBuf {
        self.root.join(group_name(group))
    }
}

fn generation_name(group: u32) -> String {
    format!("{}.generation", group_name(group))
}

/// Removes what interrupted deletions of groups have left.
fn finish_deletions(root: &Path) -> Result<(), StorageError> {
    for entry in std::fs::read_dir(root).doing("list", root)? {
        let path = entry.doing("list", root)?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str());
        if path.extension() == Some(DELETED.as_ref()) && stem.and_then(group_of).is_some() {
            remove_folder(&path)?;
        }
    }
    Ok(())
}

/// Removes a folder with its content, if it exists. Of a link to one, it also removes the content.
fn remove_folder(path: &Path) -> Result<(), StorageError> {
    let remove = || {
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                std::fs::remove_dir_all(entry.path())?;
            } else {
                std::fs::remove_file(entry.path())?;
            }
        }
        std::fs::remove_dir_all(path)
    };
    match remove() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.doing("remove", path),
    }
}

/// Takes the lock of a directory.
pub(crate) fn lock<D: Dir>(dir: &D) -> Result<D::Lock, StorageError> {
    dir.lock(LOCK_NAME).map_err(|error| match error {
        LockError::Held(holder) => StorageError::Locked {
            path: dir.path(""),
            holder,
        },
        LockError::Io(error) => StorageError::io("lock", &dir.path(LOCK_NAME), error),
    })
}

/// Name of the folder of a group.
pub(crate) fn group_name(group: u32) -> String {
    format!("group-{group}")
}

/// The group whose folder has this name. `group-07` is not a name that we give.
fn group_of(name: &str) -> Option<u32> {
    let number = name.strip_prefix("group-")?.parse().ok();
    number.filter(|group| group_name(*group) == name)
}

/// The groups that have a directory in the directory of a process, ordered by number.
///
/// # Errors
/// The operating system does not list the directory.
pub fn groups_in(path: &Path) -> io::Result<Vec<u32>> {
    let mut groups = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap_or_default();
        if let Some(group) = group_of(&name)
            && entry.path().is_dir()
        {
            groups.push(group);
        }
    }
    groups.sort_unstable();
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::simulated::memory::{Fault, Loss, Memory};

    fn host() -> HostIdentity {
        HostIdentity {
            cluster_id: 0xC1,
            cluster_name: "counters".into(),
            node_id: NodeId(2),
        }
    }

    #[test]
    fn a_new_directory_survives_a_power_failure_at_any_step() {
        let mut steps = 0;
        loop {
            let memory = Memory::new(1);
            memory.fail_at(memory.steps() + steps, Fault::PowerOff);
            let claimed = host().claim(&memory, &[], true);
            for seed in 0..16 {
                let left = memory.power_cut(Loss::Random(seed));
                // Groups are created afterwards, so they are never found without the file.
                let groups: &[u32] = if claimed.is_ok() { &[7] } else { &[] };
                host().claim(&left, groups, true).expect("it opens");
                let found = HostIdentity::read(&left.power_cut(Loss::All));
                assert_eq!(found.expect("durable"), (host(), Copies::Both));
            }
            if claimed.is_ok() {
                break;
            }
            steps += 1;
        }
        assert!(steps >= 4, "only {steps} steps");
    }

    #[test]
    fn a_new_group_may_begin_where_another_attempt_has_ended() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = || Disk::new(dir.path());
        let other = HostIdentity {
            cluster_id: 0xC2,
            ..host()
        };
        drop(HostDirectory::open(disk(), &other, true).expect("created"));
        let obstacle = dir.path().join("host.tmp");
        std::fs::create_dir(&obstacle).expect("created");
        HostDirectory::open_to_bootstrap(disk(), &host()).expect_err("the file cannot be written");
        assert_eq!(HostIdentity::read(&disk()).expect("it stays").0, other);
        std::fs::remove_dir(obstacle).expect("removed");
        let directory =
            HostDirectory::open_to_bootstrap(disk(), &host()).expect("there is no group");
        assert_eq!(directory.identity(), &host());
        std::fs::create_dir(directory.group_path(7)).expect("created");
        drop(directory);
        let refused = HostDirectory::open_to_bootstrap(disk(), &other);
        assert_matches!(refused, Err(StorageError::Foreign { .. }));
    }

    #[test]
    fn a_stop_during_a_deletion_leaves_the_whole_group_or_nothing() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let open = || HostDirectory::open(Disk::new(dir.path()), &host(), true).expect("it opens");
        let directory = open();
        for group in [1, 2, 3] {
            std::fs::create_dir_all(directory.group_path(group).join("log")).expect("created");
        }
        let in_use = lock(&Disk::new(directory.group_path(1))).expect("free");
        let refused = directory.delete_group(1).expect_err("in use");
        assert_matches!(refused, StorageError::Locked { .. }, "{refused}");
        assert_eq!(
            directory.generation(1).expect("read"),
            Generation::default()
        );
        drop(in_use);
        directory.delete_group(2).expect("deleted");
        assert!(directory.generation(2).expect("read").was_deleted);
        let renamed = directory.group_path(3).with_extension(DELETED);
        std::fs::rename(directory.group_path(3), &renamed).expect("renamed");
        let other = dir.path().join("notes.deleted");
        std::fs::create_dir(&other).expect("created");
        drop(directory);
        assert_eq!(open().groups().expect("listed"), [1]);
        assert!(!renamed.exists() && other.exists());
    }

    #[test]
    fn one_damaged_copy_is_repaired_and_two_are_an_error() {
        let memory = Memory::new(1);
        host().claim(&memory, &[], true).expect("created");
        for at in [0, 20, 40, 4000, COPY_LEN, COPY_LEN + 28] {
            let flip = |bytes: &mut [u8]| bytes[at] ^= 4;
            memory.damage(HOST_NAME, flip).expect("damaged");
            let (found, copies) = HostIdentity::read(&memory).expect("the other copy is good");
            assert_eq!((found, copies), (host(), Copies::One), "byte {at}");
            host().claim(&memory, &[7], true).expect("repaired");
            let (_, copies) = HostIdentity::read(&memory).expect("sound");
            assert_eq!(copies, Copies::Both, "byte {at}");
        }
        for at in [20, COPY_LEN + 20] {
            let flip = |bytes: &mut [u8]| bytes[at] ^= 4;
            memory.damage(HOST_NAME, flip).expect("damaged");
        }
        let error = host().claim(&memory, &[7], true).expect_err("damaged");
        assert_matches!(error, StorageError::Corrupt { .. }, "{error}");
    }

    #[test]
    fn a_directory_belongs_to_one_node_and_one_process() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("data");
        let open = |host: &HostIdentity| HostDirectory::open(Disk::new(&path), host, true);
        let held = open(&host()).expect("created");
        assert_eq!(held.groups().expect("listed"), [0_u32; 0]);
        for name in ["group-11", "group-2", "group-02", "group-x", "other"] {
            std::fs::create_dir(path.join(name)).expect("created");
        }
        std::fs::write(path.join("group-5"), "not a folder").expect("written");
        assert_eq!(held.groups().expect("listed"), [2, 11]);
        assert_eq!(held.group_path(2), path.join("group-2"));
        let error = open(&host()).expect_err("in use");
        assert_matches!(error, StorageError::Locked { .. }, "{error}");
        drop(held);

        let unnamed = HostIdentity {
            cluster_name: String::new(),
            ..host()
        };
        let early = dir.path().join("early");
        drop(HostDirectory::open(Disk::new(&early), &unnamed, true).expect("created"));
        for (path, says) in [
            (&early, "without a name, or with the name \"0xc1\""),
            (&path, "from the cluster \"counters\""),
        ] {
            let other = HostIdentity {
                cluster_id: 0xC2,
                cluster_name: "bills".into(),
                ..host()
            };
            let refused = HostDirectory::open(Disk::new(path), &other, true);
            let error = refused.expect_err("another cluster").to_string();
            assert!(error.contains(says), "{error}");
        }

        let others = [(0xC2, 2, "cluster"), (0xC1, 3, "node")];
        for (cluster_id, node_id, what) in others {
            let other = HostIdentity {
                cluster_id,
                node_id: NodeId(node_id),
                ..host()
            };
            match open(&other) {
                Err(StorageError::Foreign { kind, .. }) => assert_eq!(kind, what),
                other => panic!("it was not refused: {other:?}"),
            }
        }
        drop(open(&host()).expect("a refused start releases the lock"));

        std::fs::remove_file(path.join(HOST_NAME)).expect("removed");
        let error = open(&host())
            .expect_err("groups without `host`")
            .to_string();
        assert!(error.contains("there is a folder group-2"), "{error}");
        let long = HostIdentity {
            cluster_name: "n".repeat(65),
            ..host()
        };
        let error = open(&long).expect_err("too long").to_string();
        assert!(error.contains("65 bytes, at most 64"), "{error}");
    }
}
