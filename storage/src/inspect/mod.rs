//! Shows what a directory holds without changing anything: of a running node, of a crashed one, or
//! of a copy.
//!
//! Nothing is created, and no file is opened for writing. The files are read with what the journal
//! has for them (`journal.rs`), and the decisions shown for the next start come from the code that
//! makes them (`recovery/plan.rs`). While a node is running, its files are read at different
//! moments, so its last records may look torn.
//!
//! Damage of any kind is part of the result. Errors are only those of the operating system.

mod dump;
mod journal;
mod readonly;
mod segment;
mod skip;
mod small;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use dump::{Dumped, dump};
pub use journal::{JournalView, Replayed, host_of};
pub use readonly::ReadOnly;
pub use segment::{MarkerReport, SegmentReport, SegmentState};
pub use skip::{NotSkippable, Skippable, skippable};
pub use small::{MetaReport, SlotReport, SmallFile};

use crate::backend::Dir;
use crate::damage::DataLoss;
use crate::decision::{Action, Decision, Found, SnapshotFound};
use crate::error::{Doing, StorageError};
use crate::feed;
use crate::files::exclusion::{Exclusion, ExclusionCause};
use crate::files::host::{HOST_NAME, HostIdentity, group_name, groups_in, missing};
use crate::files::identity::{Identity, IdentityFile, has_changed_cluster};
use crate::files::meta::{META_NAME, Vote};
use crate::files::{needs_journal, roster};
use crate::membership::Membership;
use crate::options::Options;
use crate::recovery::plan::{self, Rules, TruncationIntent};
use crate::recovery::recovered::newest_membership;
use crate::recovery::reset;
use crate::snapshot::id::{self, SnapshotId, SnapshotMeta};
use crate::snapshot::scan::{self, FolderScan};

/// A report on a directory: its content, and the actions of the next start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The directory.
    pub path: PathBuf,
    /// The process id in the lock file. That process may have ended.
    pub last_opened_by: Option<u32>,
    /// The number of entries that the host's journal has for this group. All other fields include
    /// them.
    pub journal_entries: usize,
    /// The file `identity`.
    pub identity: SmallFile<IdentityFile>,
    /// The newest membership outside of the log: that of the newest intact snapshot, or the
    /// initial one.
    pub membership: Option<Membership>,
    /// The file `meta`: term, vote, and unfinished operations.
    pub meta: MetaReport,
    /// The file `peers`: the nodes that have connected, with the incarnations of their directories.
    pub peers: SmallFile<Membership>,
    /// The file `heal`.
    pub data_loss: SmallFile<DataLoss>,
    /// The file `excluded`.
    pub excluded: Option<Exclusion>,
    /// The cause in that file, if there is one.
    pub exclusion_cause: ExclusionCause,
    /// The files in `log/`, by name.
    pub segments: Vec<SegmentReport>,
    /// The files in `snap/`, with the finding and the action of the next start.
    pub snapshots: Vec<Decision>,
    /// The outcome of opening the log on a node without peers. A damaged file `peers` prevents the
    /// start in any case.
    pub alone: Outcome,
    /// The outcome of opening the log on a node that can refetch lost data from its peers.
    pub with_peers: Outcome,
    /// The feed records that are lost, one line each. The log and the state do not depend on
    /// them.
    pub lost_feed_records: Vec<String>,
}

/// The outcome of a start with a directory.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The start opens the log, with these records.
    Opens {
        /// Index of the first record; `last + 1` if there is none.
        first: u64,
        /// Index of the last record.
        last: u64,
        /// Durable records up to this index are lost, because the log is cut first; `u64::MAX` if
        /// it is unknown how many.
        lost: Option<u64>,
        /// The last membership in the records, if they have one.
        membership: Option<Membership>,
        /// The decision for each file.
        decisions: Vec<Decision>,
    },
    /// The start refuses the log, with this error.
    Refused(StorageError),
    /// The start creates a log: the directory holds none.
    Empty,
}

impl Inspection {
    /// Everything that is damaged or lost, one line each; empty for an intact directory. A torn
    /// tail is not damage, because the records cut off there were never acknowledged. Neither is a
    /// snapshot that was set aside earlier: see [`Inspection::remarks`].
    pub fn damage(&self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.identity.problem("identity"));
        lines.extend(self.meta.problem());
        lines.extend(self.peers.problem("peers"));
        lines.extend(self.data_loss.problem("heal"));
        if let Some(loss) = self.data_loss.value() {
            lines.push(match loss.upto {
                0 => "heal: the vote is lost and not settled yet".to_owned(),
                u64::MAX => {
                    "heal: the log may lack records that it acknowledged; how many is unknown"
                        .to_owned()
                }
                upto => format!("heal: the log may lack records up to {upto} that it acknowledged"),
            });
        }
        if let Some(Exclusion { by, .. }) = self.excluded {
            let why = match self.exclusion_cause {
                ExclusionCause::OtherDirectory => "it knows this node by another one",
                ExclusionCause::BootstrappedOver
                | ExclusionCause::NoCommands
                | ExclusionCause::VoterRecordTaken => "its group shares a seat with that node's",
                ExclusionCause::Reset => "the members of its group were reset on that node",
                ExclusionCause::Diverged => "its committed entries contradict that node's",
            };
            lines.push(format!(
                "excluded: node {by} refused this directory, because {why}. The node starts, but stays excluded"
            ));
        }
        let bad = |decision: &&Decision| {
            matches!(decision.found, Found::Snapshot(SnapshotFound::Bad { .. }))
        };
        lines.extend(self.snapshots.iter().filter(bad).map(without_action));
        let mut said = String::new();
        let decisions = match (&self.alone, &self.with_peers) {
            (Outcome::Refused(error), with_peers) => {
                said = place(error);
                let known =
                    |line: &String| line.contains("damaged") && said.contains("both copies");
                if !lines.iter().any(known) {
                    lines.push(said.clone());
                }
                match with_peers {
                    Outcome::Opens { decisions, .. } => decisions.as_slice(),
                    _ => &[],
                }
            }
            (Outcome::Opens { decisions, .. }, _) => decisions.as_slice(),
            (Outcome::Empty, _) => &[],
        };
        let of_files = decisions.iter().filter(|decision| {
            let damage = matches!(decision.action, Action::Refetch | Action::Rewrite)
                || matches!(
                    decision.found,
                    Found::SegmentDamaged { .. } | Found::Unrecoverable
                );
            damage && !said.contains(&decision.file)
        });
        lines.extend(of_files.map(without_action));
        lines
    }

    /// Findings that are not damage but worth knowing, one line each: snapshots that were found
    /// damaged earlier and set aside.
    pub fn remarks(&self) -> Vec<String> {
        let aside = |decision: &&Decision| {
            matches!(decision.found, Found::Snapshot(SnapshotFound::SetAside))
        };
        let aside = self.snapshots.iter().filter(aside);
        aside.map(|decision| set_aside(&decision.file)).collect()
    }

    /// Returns the outcome of opening the log at the next start. Whether the node has peers to
    /// refetch lost data from follows from [`Inspection::membership`].
    pub fn next_start(&self) -> &Outcome {
        let own = self.identity.value().map(|file| &file.identity);
        match (&self.membership, own) {
            (Some(members), Some(own)) if members.votes_alone(own.node_id, own.incarnation) => {
                &self.alone
            }
            _ => &self.with_peers,
        }
    }

    /// The effective membership after the next start: the last one in the log, committed or not, or
    /// the newest outside of it.
    pub fn effective_membership(&self) -> Option<&Membership> {
        match self.next_start() {
            Outcome::Opens {
                membership: Some(last),
                ..
            } => Some(last),
            _ => self.membership.as_ref(),
        }
    }

    /// Term and vote as the next start reads them.
    pub fn vote(&self) -> Option<Vote> {
        self.meta.effective_slot().map(|slot| slot.vote)
    }
}

/// Describes a file with the extension `.bad`.
pub fn set_aside(file: &str) -> String {
    format!(
        "{file} is a snapshot that was found damaged and set aside; nothing reads it, and it can be removed after inspection"
    )
}

/// Lists the snapshots that were set aside in the directory of one group.
///
/// # Errors
/// The directory cannot be read.
pub fn snapshots_set_aside(path: &Path) -> Result<Vec<String>, StorageError> {
    let dir = ReadOnly::new(path);
    let mut names = dir.list("snap").doing("list", &dir.path("snap"))?;
    names.retain(|name| SnapshotId::of_file(name, id::BAD).is_some());
    names.sort_unstable();
    Ok(names.iter().map(|name| format!("snap/{name}")).collect())
}

/// The text of a decision without the action: nothing is done here.
fn without_action(decision: &Decision) -> String {
    format!("{}: {}", decision.file, decision.found)
}

/// The damage in an error, without the advice that `Log::open` adds.
fn place(error: &StorageError) -> String {
    let StorageError::Corrupt {
        path,
        offset,
        index,
        detail,
    } = error
    else {
        return error.to_string();
    };
    let index = index.map_or(String::new(), |index| format!(", index {index}"));
    let path = path.display();
    format!("{path} is damaged at offset {offset}{index}: {detail}")
}

/// A report on the directory of a process, apart from its groups.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HostInspection {
    /// The directory.
    pub path: PathBuf,
    /// The process id in the lock file. That process may have ended.
    pub last_opened_by: Option<u32>,
    /// The file `host`.
    pub host: SmallFile<HostIdentity>,
    /// The groups that have a directory.
    pub groups: Vec<u32>,
    /// The journal has entries, or is damaged: the files of the groups may lack what is durable
    /// there. The next start writes it back.
    pub has_journal: bool,
    /// The problems with the files `host` and `roster`, and the groups that belong to another
    /// node; one line each.
    pub damage: Vec<String>,
}

/// Inspects the directory of a process.
///
/// # Errors
/// The directory is missing, or the operating system refuses to read it.
pub fn inspect_host(path: &Path) -> Result<HostInspection, StorageError> {
    let dir = ReadOnly::new(path);
    let names = dir.list("").doing("list", path)?;
    let host = small::host(&dir, names.iter().any(|name| name == HOST_NAME))?;
    let groups = groups_in(path).doing("list", path)?;
    let mut damage = Vec::new();
    match (&host, groups.first()) {
        (SmallFile::Missing, Some(group)) => {
            let identity = IdentityFile::read_in(&dir, &format!("{}/", group_name(*group)));
            if let Err(error @ StorageError::NeedsMigration { .. }) = identity {
                return Err(error);
            }
            damage.push(format!("{HOST_NAME}: {}", missing(*group)))
        }
        _ => damage.extend(host.problem(HOST_NAME)),
    }
    if let Some(host) = host.value() {
        let foreign = |group: &u32| {
            let dir = ReadOnly::new(path.join(group_name(*group)));
            // A damaged identity is reported with its group.
            let (file, _) = IdentityFile::read(&dir).ok()?;
            let (path, ids) = (dir.path("identity"), file.identity);
            let cluster_id = if has_changed_cluster(&dir, "") {
                ids.cluster_id
            } else {
                host.cluster_id
            };
            let checked = ids.check(&path, cluster_id, *group, host.node_id);
            checked.err().map(|error| error.to_string())
        };
        damage.extend(groups.iter().filter_map(foreign));
        match roster::read(&dir, host.cluster_id) {
            Err(error @ StorageError::Io { .. }) => return Err(error),
            read => damage.extend(read.err().as_ref().map(place)),
        }
    }
    let journal = JournalView::of_host(path)?;
    damage.extend(journal.refusal.iter().map(place));
    let has_journal = journal.has_entries() || journal.refusal.is_some();
    Ok(HostInspection {
        path: path.into(),
        last_opened_by: readonly::last_pid(&dir),
        host,
        groups,
        has_journal,
        damage,
    })
}

/// Inspects the directory of one group, with what the journal of its host has for it.
///
/// # Errors
/// The directory is missing, or the operating system refuses to read it.
pub fn inspect(path: &Path) -> Result<Inspection, StorageError> {
    inspect_with(path, &JournalView::of_group(path)?)
}

/// Inspects the directory of one group, with a journal that was read before.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_with(path: &Path, journal: &JournalView) -> Result<Inspection, StorageError> {
    let (dir, refusal) = journal.replayed(path);
    let journal_entries = dir.entry_count();
    let mut inspection = inspect_in(&ReadOnly::of(dir))?;
    inspection.journal_entries = journal_entries;
    if let Some(error) = refusal {
        inspection.alone = Outcome::Refused(error.clone());
        inspection.with_peers = Outcome::Refused(error);
    }
    Ok(inspection)
}

/// Inspects a directory on any storage backend.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_in<D: Dir>(dir: &ReadOnly<D>) -> Result<Inspection, StorageError> {
    let root = dir.path("");
    let names = dir.list("").doing("list", &root)?;
    let has = |name: &str| names.iter().any(|found| found == name);
    let identity = small::identity(dir, has("identity"))?;
    let meta = small::meta(dir, has("meta"))?;
    let peers = small::peers(dir, has("peers"))?;
    // Without the identity, the meta file tells which incarnation the other files must have.
    let ids = identity.value().map(|file| &file.identity);
    let incarnation = ids.map(|ids| ids.incarnation);
    let incarnation = incarnation.or(meta.effective_slot().map(|slot| slot.incarnation));
    let data_loss = small::data_loss(dir, has("heal"), incarnation)?;
    let excluded = Exclusion::read(dir, &names)?;
    let segments = segment::all(dir, incarnation)?;
    let has_lost_data = !matches!(data_loss, SmallFile::Missing);
    let folder = match ids {
        Some(ids) => Some(scan_snapshots(dir, ids)?),
        None => None,
    };
    let newest = folder.as_ref().and_then(|folder| folder.newest.as_ref());
    let initial_membership = identity
        .value()
        .and_then(|file| file.initial_membership.as_ref());
    let membership = newest_membership(newest, initial_membership).cloned();
    let snapshots = match &folder {
        Some(folder) => folder.decisions().to_vec(),
        None => Vec::new(),
    };
    let outcome = |accept_data_loss| {
        let (Some(ids), Some(folder)) = (ids, &folder) else {
            return Ok(without_identity(dir, &identity, &meta, &segments));
        };
        outcome(dir, ids, &meta, folder, accept_data_loss, has_lost_data)
    };
    let (alone, with_peers) = (outcome(false)?, outcome(true)?);
    let (snapshot, _) = folder
        .as_ref()
        .and_then(FolderScan::covered)
        .unwrap_or_default();
    let lost_feed_records = match with_peers {
        Outcome::Opens { first, .. } => feed::lost_feed_records(dir.clone(), first, snapshot)?,
        _ => Vec::new(),
    };
    Ok(Inspection {
        alone,
        with_peers,
        lost_feed_records,
        path: root,
        last_opened_by: readonly::last_pid(dir),
        journal_entries: 0,
        identity,
        membership,
        meta,
        peers,
        data_loss,
        excluded,
        exclusion_cause: excluded
            .map(|_| ExclusionCause::read(dir))
            .unwrap_or_default(),
        segments,
        snapshots,
    })
}

/// A snapshot that was read to its end.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The file, relative to the directory.
    pub file: String,
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The snapshot's metadata, or the damage.
    pub read: Result<SnapshotMeta, StorageError>,
}

/// Verifies every snapshot in the directory of one group, oldest first.
///
/// # Errors
/// The directory cannot be read, or its identity is damaged.
pub fn snapshots(path: &Path) -> Result<Vec<SnapshotReport>, StorageError> {
    let dir = ReadOnly::new(path);
    let names = dir.list("").doing("list", &dir.path(""))?;
    if !names.iter().any(|name| name == "identity") {
        return Ok(Vec::new());
    }
    let (file, _) = IdentityFile::read(&dir)?;
    let all = scan::verify_all(&dir, &file.identity, &unflushed(), &Arc::new(()))?;
    let report = |(id, read): (SnapshotId, _)| SnapshotReport {
        file: id.file("snap"),
        id,
        read,
    };
    Ok(all.into_iter().map(report).collect())
}

fn unflushed() -> Options {
    Options {
        sync: false,
        ..Options::default()
    }
}

fn scan_snapshots<D: Dir>(
    dir: &ReadOnly<D>,
    identity: &Identity,
) -> Result<FolderScan<ReadOnly<D>>, StorageError> {
    // Neither flushes nor locks.
    scan::scan_folder(dir, identity, &unflushed(), &Arc::new(()))
}

fn without_identity<D: Dir>(
    dir: &ReadOnly<D>,
    identity: &SmallFile<IdentityFile>,
    meta: &MetaReport,
    segments: &[SegmentReport],
) -> Outcome {
    let detail = match identity {
        SmallFile::Damaged(detail) => format!("{detail}; no other file says which node this is"),
        _ if segments.is_empty() && meta.effective_slot().is_none() => return Outcome::Empty,
        _ => "the file is missing".to_owned(),
    };
    let path = dir.path("identity");
    Outcome::Refused(StorageError::corrupt(&path, 0, detail))
}

/// Makes the same decisions as `recovery/open.rs`, without acting on them.
fn outcome<D: Dir>(
    dir: &ReadOnly<D>,
    identity: &Identity,
    meta: &MetaReport,
    folder: &FolderScan<ReadOnly<D>>,
    accept_data_loss: bool,
    has_lost_data: bool,
) -> Result<Outcome, StorageError> {
    let decided = needs_journal::is_missing(dir, accept_data_loss).and_then(|lacks_journal| {
        let has_lost_data = has_lost_data || lacks_journal;
        let mut outcome = decide(dir, identity, meta, folder, accept_data_loss, has_lost_data)?;
        if let Outcome::Opens {
            lost, decisions, ..
        } = &mut outcome
        {
            if lacks_journal {
                decisions.push(Decision::refetching("journal", Found::JournalMissing));
            }
            let lacks_meta = dir
                .open(META_NAME)
                .is_err_and(|e| e.kind() == std::io::ErrorKind::NotFound);
            if lacks_journal || lacks_meta {
                *lost = Some(u64::MAX);
            }
        }
        Ok(outcome)
    });
    match decided {
        // A running node removed a file while it was being read.
        Err(error @ StorageError::Io { .. }) => Err(error),
        Err(error) => Ok(Outcome::Refused(error)),
        Ok(outcome) => Ok(outcome),
    }
}

fn decide<D: Dir>(
    dir: &ReadOnly<D>,
    identity: &Identity,
    meta: &MetaReport,
    folder: &FolderScan<ReadOnly<D>>,
    accept_data_loss: bool,
    has_lost_data: bool,
) -> Result<Outcome, StorageError> {
    let covered = folder.covered();
    let empty = |(index, _): (u64, u64), lost| Outcome::Opens {
        first: index + 1,
        last: index,
        lost,
        membership: None,
        decisions: Vec::new(),
    };
    let slot = meta.effective_slot();
    let single_copy = meta.slots.contains(&None);
    if slot.is_none() && !accept_data_loss {
        let detail = "both copies of term and vote are damaged";
        return Err(StorageError::corrupt(&dir.path("meta"), 0, detail));
    }
    let begun = match slot.and_then(|slot| slot.reset_to) {
        Some(begun) if accept_data_loss && single_copy && reset::has_records_after(dir, begun)? => {
            None
        }
        begun => begun,
    };
    if let Some(begun) = begun {
        return match reset::unfinished_reset(dir, begun, single_copy, folder) {
            Err(StorageError::Corrupt { .. }) if accept_data_loss => {
                Ok(empty(covered.unwrap_or_default(), Some(u64::MAX)))
            }
            target => Ok(empty(target?, None)),
        };
    }
    if !accept_data_loss {
        reset::check_front(dir, folder)?;
    }
    let truncation = slot
        .and_then(|slot| slot.truncate_after)
        .map(|after| TruncationIntent { after, single_copy });
    let rules = Rules {
        accept_data_loss,
        has_lost_data,
        snapshot: covered,
    };
    let plan = plan::make_plan(dir, identity, truncation, rules)?;
    let lost = plan.lost.as_ref().map(|lost| lost.upto);
    if !plan.keep.is_empty() {
        let (last, spans) = (plan.at.next - 1, &plan.summary.term_spans);
        if let Some(snapshot) =
            reset::replacement_for(dir, plan.base, last, plan.prev_term, spans, folder)?
        {
            return Ok(empty(snapshot, lost));
        }
    }
    Ok(Outcome::Opens {
        first: plan.base,
        last: plan.at.next - 1,
        lost,
        membership: plan.summary.memberships.last().cloned(),
        decisions: plan.decisions,
    })
}
