//! The file `identity`: which node of which cluster the directory belongs to, and how the group
//! began.
//!
//! ```text
//!  0        8        12    14     16        24      28     30        32     40            48
//!  ├ magic ─┼ crc32c ┼ ver ┼ len ─┼ cluster ┼ group ┼ kind ┼ version ┼ node ┼ incarnation ┼ len bytes ┼ … zeros ┼ creation ┼ service ┤ 4096
//! ```
//!
//! It is the last file written when a directory is created: a directory without it holds no log
//! yet. It changes only while the log is empty (`log/life_cycle_files.rs`). Nothing else on the
//! disk has these ids, so the file holds two copies.

use std::path::Path;

use ringraft_session::NodeId;

use crate::backend::Dir;
use crate::backend::disk::Disk;
use crate::error::StorageError;
use crate::files::creation::Creation;
use crate::files::machine_format::{MachineFormat, ServiceName};
use crate::files::old_identity::OldIdentity;
use crate::files::small_file::{self, COPY_LEN, Copies};
use crate::identifiers::Incarnation;
use crate::membership::{MAX_BYTES, Membership, MembershipError, node_id_at};
use crate::record::{u16_at, u32_at, u64_at};

pub(crate) const IDENTITY_NAME: &str = "identity";
const HEAD: usize = 48;
/// The last bytes of a copy.
const SERVICE_AT: usize = COPY_LEN - ServiceName::MAX;
/// The bytes before them. The longest membership ends before.
const CREATION_AT: usize = SERVICE_AT - Creation::LEN;
const _: () = assert!(HEAD + MAX_BYTES <= CREATION_AT);
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr iden\n");

/// The ids of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster_id: u64,
    /// The group within the cluster.
    pub group_id: u32,
    /// The node.
    pub node_id: NodeId,
    /// A random number drawn when the directory was created. It tells a wiped and refilled
    /// directory from the one it replaced.
    pub incarnation: Incarnation,
    /// [`Options::machine`](crate::Options::machine) at creation.
    pub machine: MachineFormat,
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFile {
    /// The ids of the directory's owner.
    pub identity: Identity,
    /// The members that bootstrapped the group. `None`: the node joined a group that existed.
    pub initial_membership: Option<Membership>,
}

impl Creation {
    /// Reads it from the directory of a group that is not open.
    ///
    /// # Errors
    /// The file `identity` cannot be read.
    pub fn of_group(path: &Path) -> Result<Self, StorageError> {
        IdentityFile::read_creation(&Disk::new(path), "")
    }
}

impl IdentityFile {
    pub(crate) fn encode(&self, creation: Creation) -> [u8; COPY_LEN] {
        let id = &self.identity;
        let initial_membership = self
            .initial_membership
            .as_ref()
            .map_or(Vec::new(), Membership::encode);
        let mut out = [0; COPY_LEN];
        out[14..16].copy_from_slice(&(initial_membership.len() as u16).to_le_bytes());
        out[16..24].copy_from_slice(&id.cluster_id.to_le_bytes());
        out[24..28].copy_from_slice(&id.group_id.to_le_bytes());
        out[28..30].copy_from_slice(&id.machine.kind.to_le_bytes());
        out[30..32].copy_from_slice(&id.machine.version.to_le_bytes());
        out[32..40].copy_from_slice(&id.node_id.to_u64().to_le_bytes());
        out[40..48].copy_from_slice(&id.incarnation.0.to_le_bytes());
        out[HEAD..HEAD + initial_membership.len()].copy_from_slice(&initial_membership);
        out[CREATION_AT..SERVICE_AT].copy_from_slice(&creation.encode());
        let service = id.machine.service.as_bytes();
        out[SERVICE_AT..SERVICE_AT + service.len()].copy_from_slice(service);
        small_file::write_header(&mut out, MAGIC, VERSION);
        out
    }

    fn decode(bytes: &[u8; COPY_LEN]) -> Result<Self, MembershipError> {
        let initial_membership = match usize::from(u16_at(bytes, 14)) {
            0 => None,
            len => Some(Membership::read(&bytes[HEAD..], len)?),
        };
        let identity = Identity {
            cluster_id: u64_at(bytes, 16),
            group_id: u32_at(bytes, 24),
            node_id: node_id_at(bytes, 32)?,
            incarnation: Incarnation(u64_at(bytes, 40)),
            machine: MachineFormat {
                kind: u16_at(bytes, 28),
                version: u16_at(bytes, 30),
                service: ServiceName::stored(&bytes[SERVICE_AT..]),
            },
        };
        Ok(Self {
            identity,
            initial_membership,
        })
    }

    /// Reads the file, which must exist. Also returns how many of its copies are intact.
    pub(crate) fn read<D: Dir>(dir: &D) -> Result<(Self, Copies), StorageError> {
        Self::read_in(dir, "")
    }

    /// Reads the file of the log in `folder`, which is empty or ends with `/`.
    pub(crate) fn read_in<D: Dir>(dir: &D, folder: &str) -> Result<(Self, Copies), StorageError> {
        let name = format!("{folder}{IDENTITY_NAME}");
        let read = small_file::read_copies(dir, &name, (MAGIC, VERSION), Self::decode);
        read.map_err(|error| match OldIdentity::read(dir, &name) {
            Some(_) => StorageError::NeedsMigration {
                path: dir.path(folder),
            },
            None => error,
        })
    }

    /// Reads how the directory of the log in `folder` began.
    pub(crate) fn read_creation<D: Dir>(dir: &D, folder: &str) -> Result<Creation, StorageError> {
        let name = format!("{folder}{IDENTITY_NAME}");
        let decode = |bytes: &[u8; COPY_LEN]| Ok(Creation::decode(&bytes[CREATION_AT..]));
        Ok(small_file::read_copies(dir, &name, (MAGIC, VERSION), decode)?.0)
    }

    /// Writes the file, durably. From then on the directory holds a log.
    pub(crate) fn publish<D: Dir>(
        &self,
        dir: &D,
        creation: Creation,
        sync: bool,
    ) -> Result<(), StorageError> {
        small_file::replace_copies(dir, IDENTITY_NAME, &self.encode(creation), sync)
    }
}

/// Whether the directory of the log in `folder`, which is empty or ends with `/`, is known to have
/// changed its cluster.
pub(crate) fn has_changed_cluster<D: Dir>(dir: &D, folder: &str) -> bool {
    IdentityFile::read_creation(dir, folder).is_ok_and(|creation| creation.has_changed_cluster)
}

impl Identity {
    /// Refuses a directory that belongs to another cluster, group or node.
    pub(crate) fn check(
        &self,
        path: &Path,
        cluster_id: u64,
        group_id: u32,
        node_id: NodeId,
    ) -> Result<(), StorageError> {
        let ids = [
            ("cluster", self.cluster_id, cluster_id),
            ("group", self.group_id.into(), group_id.into()),
            ("node", self.node_id.to_u64(), node_id.to_u64()),
        ];
        small_file::check_owner(path, ids)
    }
}
