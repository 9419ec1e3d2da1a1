//! Opens a directory: locks it, checks whose it is, then creates or recovers the log in it.
//!
//! The identity file is written last when a directory is created. A directory without it holds no
//! log yet, so an interrupted creation simply starts over. But if there are records and no
//! identity, the file was lost: the directory is refused.
//!
//! # The rules of a start
//!
//! The walk over the records ends at the offset `p`, where it expects the index `e`. `flushed` is
//! the highest `flushed_index` of the valid markers from `p` on. *Refuse / accept the loss* means
//! that an only voter refuses to start, unless it has `Options::accept_data_loss`. A node with
//! other voters writes the file `heal`, and continues with the shorter log.
//!
//! **At `p`**, a start expects a marker with `end_index = e - 1`. After a seal, the next segment
//! must *connect*: begin with `e`, after the same term. Without a later segment the log ends, and
//! all nonzero bytes after the marker are erased. Otherwise a record that was never durable could
//! join the log, if a new one ended exactly where it begins.
//!
//! Leftovers from an earlier use of the file (an index below `base`, another seq) do not count, nor
//! does a seal whose next segment begins with another index. Without a marker:
//!
//! - If `flushed < e`, the tail is torn and unacknowledged. Cut at `p`, remove later segments back
//!   to front, and erase after `p`.
//! - If `e <= flushed` and the next segment connects, rewrite the seal.
//! - Otherwise a cut could undo a committed entry: refuse with file, offset and index / accept the
//!   loss by that cut. If a snapshot covers `e`, continue from the first later segment whose `base`
//!   it reaches, or else with a new log after it.
//! - An unreadable record counts as `e <= flushed`, since a power failure leaves sectors readable.
//!   Without a marker after it, `upto` is unknown.
//! - A record with another version and a valid checksum is no damage: refuse.
//!
//! **Segments.** A header that is damaged, or has another length than its file, means refuse /
//! accept the loss: remove the segment, after which later ones no longer connect. If the log ends
//! before it and it has no marker of its own, it was a spare, and the removal loses nothing. If it
//! precedes the first good segment and no snapshot reaches that one, accepting the loss begins a
//! new log at 1, or after the snapshot. No segment in use also means refuse / accept the loss with
//! a new log.
//!
//! A header with another cluster, group or version, or another number than its file name, is
//! refused. Unfinished spares (`.tmp`) are removed. So are finished ones, which may hold records
//! whose header was lost; a new one is prepared when the last segment is half full. Other files
//! stay.
//!
//! **`meta`:**
//!
//! - `truncate_after = k`: end the walk at `k`, remove later segments back to front, erase, and
//!   then clear the intent.
//! - One bad slot is rewritten from the other. A node with other voters treats its vote as lost,
//!   because a power failure tears no sector, and so no slot. If the good slot requests a
//!   truncation and the log continues after it, that had finished: refuse / accept the loss,
//!   ignoring it.
//! - Both slots bad, or no file: refuse / accept the loss, with a lost vote. To prevent a second
//!   vote, write the log's highest term and a vote for the node itself. Without the file `upto` is
//!   unknown, since the following flag may have been set.
//! - "Needs the journal": any records and votes may be missing. Refuse / accept the loss, with a
//!   lost vote and an unknown `upto`; then clear the flag.
//!
//! **Identities** exist nowhere else. So a start refuses two bad copies of `host`, `identity` or
//! `peers`; groups without `host`; records, snapshots, a term or a vote without `identity`; and the
//! identity of another cluster, group or node.
//!
//! An `identity` of 48 bytes with its own checksum is migrated from c85b340, with or without `host`
//! (`migration/`): write each file as `NAME.new`, set the version of `identity` to 2, and rename
//! them, `identity` last.
//!
//! **Snapshots** are examined before the log (`snapshot/scan.rs`, `recovery/reset.rs`). The newest
//! is read completely. With a wrong or unreadable byte it becomes `.bad`, and the next older one is
//! tried. Another cluster, group or version is refused. `taking-*.tmp` is removed; `.part` and
//! `.bad` stay. Then the log is compared with the newest sound snapshot:
//!
//! - A gap before the log means lost state: refuse, naming the missing records and bad snapshots /
//!   accept the loss with a new log after the snapshot, or at 1 without one.
//! - A log that ends before the snapshot, or has another term at its index, is replaced. An install
//!   was interrupted, or those records were never durable here.
//! - A log that begins right after it, after another term, is refused: both were committed.
//! - A replacement by index `i` in `meta` is completed, by the newest snapshot if that is later. If
//!   none reaches `i`, it is a gap with an unknown `upto`. With one bad slot and a log that
//!   continues after `i`, it had finished: refuse / accept the loss, ignoring it.
//!
//! **Unreadable places** are pages of 4 KiB. The page cache fails a whole folio, which may be many
//! pages, so after an error each page is read again with direct I/O (`backend/bad_sector.rs`). On a
//! file system without direct I/O the whole folio is unreadable.
//!
//! An unreadable page counts as zeros for all these rules, and as not zero for erasing. Where the
//! log continues in such a folio, whole pages are written, on ext4 and XFS past the page cache: the
//! kernel may accept part of a folio only if it knows the rest, and the disk remaps a sector when
//! it is written. Unreadable pages after a seal are overwritten with zeros too, so the map of every
//! segment that stays is readable. An unreadable copy in `meta`, `identity`, `peers` or `heal` is a
//! bad copy. A journal in use is refused if any of its pages is unreadable.
//!
//! **How far the log may have reached** (`upto`) is the highest index shown by a marker, a header
//! or an intact record after the place, provided that the marker which ended the log is among them.
//! Otherwise it is unknown.

use std::collections::VecDeque;
use std::sync::Arc;

use ringraft_session::NodeId;

use crate::backend::{Dir, File, Flusher};
use crate::decision::{Decision, Found, SnapshotFound};
use crate::error::{Doing, StorageError};
use crate::files::commit::Commit;
use crate::files::creation::Creation;
use crate::files::data_loss::{self, LOSS_FILE_NAME, LossFile};
use crate::files::exclusion::Exclusion;
use crate::files::host;
use crate::files::identity::{IDENTITY_NAME, Identity, IdentityFile};
use crate::files::known_peers::{KnownPeers, PEERS_NAME};
use crate::files::meta::{META_LEN, META_NAME, Meta, MetaState};
use crate::files::needs_journal;
use crate::files::small_file::Copies;
use crate::identifiers::Incarnation;
use crate::log::Log;
use crate::log::loaded::{Loaded, Parts};
use crate::log::preallocate::{Preallocator, SegmentFactory};
use crate::log::segment::{RECORDS_AT, State};
use crate::options::Options;
use crate::recovery::lost_vote;
use crate::recovery::plan::TruncationIntent;
use crate::recovery::recovered::{Recovered, newest_membership};
use crate::recovery::repair::{self, Repaired};
use crate::recovery::reset;
use crate::recovery::segment_reader::{BadRecord, SegmentReader, zero_unreadable_pages};
use crate::recovery::segments::open_segment;
use crate::recovery::skip_command;
use crate::snapshot::id::FOLDER as SNAPSHOT_FOLDER;
use crate::snapshot::scan::{FolderScan, holds_snapshots, scan_folder};

impl<D: Dir> Log<D> {
    /// Opens the log in `dir`, or creates one if the directory is empty. Verifies all records,
    /// repairs what the last stop left behind, and makes everything that it reports durable.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process uses the directory, [`StorageError::Foreign`] if
    /// it belongs to another cluster, group or node, [`StorageError::Corrupt`] if durable data is
    /// damaged, and `Version`, `Config`, `Io`.
    pub fn open(
        dir: D,
        mut options: Options,
        cluster_id: u64,
        group_id: u32,
        node_id: NodeId,
    ) -> Result<(Log<D>, Recovered), StorageError> {
        options.check()?;
        let root = dir.path("");
        let lock = lock(&dir)?;
        let mut names = dir.list("").doing("list", &root)?;
        let is_new = !names.iter().any(|name| name == IDENTITY_NAME);
        if is_new {
            refuse_orphans(&dir, &names)?;
            let identity = Identity {
                cluster_id,
                group_id,
                node_id,
                incarnation: Incarnation(dir.random()),
                machine: options.machine,
            };
            create(&dir, &options, identity)?;
            names = dir.list("").doing("list", &root)?;
        }
        let (identity_file, copies) = IdentityFile::read(&dir)?;
        let identity = identity_file.identity;
        identity.check(&dir.path(IDENTITY_NAME), cluster_id, group_id, node_id)?;
        dir.replay_journal()
            .doing("replay the journal into", &root)?;
        // A process that died after a rename leaves a name that is visible but not durable. A log
        // that was created just now is durable.
        let sync = options.sync && !is_new;
        if sync {
            dir.sync_dir("").doing("flush the directory", &root)?;
        }

        let mut known_peers = KnownPeers::open(dir.clone(), &names, options.sync)?;
        skip_command::finish(&dir, &names, &mut known_peers)?;
        if let Some(at) = names.iter().position(|name| name == LOSS_FILE_NAME)
            && data_loss::is_leftover(&dir, identity.incarnation)?
        {
            data_loss::remove(&dir, options.sync)?;
            names.remove(at);
        }
        let loss_file = LossFile::read(&dir, &names, &identity, options.sync)?;
        let snapshots = scan_folder(&dir, &identity, &options, &lock)?;
        // A stored membership that is older than the log may be wrong about this. Then the node
        // refuses to start, or waits for peers that are gone; it never serves a log that lacks
        // acknowledged records.
        let stored = newest_membership(
            snapshots.newest.as_ref(),
            identity_file.initial_membership.as_ref(),
        );
        options.accept_data_loss |=
            !stored.is_some_and(|members| members.votes_alone(node_id, identity.incarnation));
        let recovery = Options {
            sync,
            ..options.clone()
        };
        let mut opening = Opening::new(dir, recovery, identity, loss_file, snapshots)?;
        let mut loaded = opening.load()?;
        let committed = opening.confirm_commit(&loaded)?;
        opening.repair_copies((&identity_file, copies), &mut known_peers)?;
        loaded.decisions.append(&mut opening.found);

        let Opening {
            dir,
            identity,
            loss_file,
            snapshots,
            meta,
            ..
        } = opening;
        let mut flusher = dir
            .flusher(&options.flush_options(identity.incarnation))
            .doing("start flushing in", &root)?;
        flusher.set_meta(&meta.file);
        let segment_factory = segment_factory(&dir, &options, &identity, loaded.next_seq);
        let preallocator = Preallocator::new(segment_factory);
        let first_index = loaded.segments[0].view.base;
        let last_time_us = match &snapshots.newest {
            Some((_, meta)) if loaded.last < first_index => meta.time_us,
            _ => loaded.last_time_us,
        };
        let vote = meta.state().vote;
        let recovered = Recovered {
            identity,
            initial_membership: identity_file.initial_membership,
            vote,
            first_index,
            last_index: loaded.last,
            prev_term: loaded.prev_term,
            last_time_us,
            snapshot: snapshots.newest,
            term_runs: std::mem::take(&mut loaded.summary.term_spans),
            memberships: std::mem::take(&mut loaded.summary.memberships),
            decisions: std::mem::take(&mut loaded.decisions),
            data_loss: loss_file.into_data_loss(vote),
            excluded: Exclusion::read(&dir, &names)?,
            is_new,
        };
        let parts = Parts {
            dir,
            identity,
            sync: options.sync,
            committed,
            meta,
            known_peers,
            snapshots: snapshots.snapshots,
            flusher,
            preallocator,
            lock,
        };
        Ok((Log::assemble(parts, loaded), recovered))
    }
}

/// Creates missing folders, and locks the directory.
fn lock<D: Dir>(dir: &D) -> Result<Arc<D::Lock>, StorageError> {
    let root = dir.path("");
    for folder in ["", "log", SNAPSHOT_FOLDER] {
        dir.create_folder(folder)
            .doing("create the folders of", &root)?;
    }
    Ok(Arc::new(host::lock(dir)?))
}

/// A directory that is being opened, and what is known of it so far.
struct Opening<D: Dir> {
    dir: D,
    options: Options,
    identity: Identity,
    loss_file: LossFile<D>,
    snapshots: FolderScan<D>,
    meta: Meta<D::File>,
    /// One of the two copies of term and vote is damaged.
    bad_slot: bool,
    /// Findings outside of `log/` and `snap/`.
    found: Vec<Decision>,
}

/// The result of recovering the log files.
struct Recovery<F> {
    /// The recovered log, if anything is left of it.
    log: Option<Loaded<F>>,
    /// Index and term after which a new log replaces it.
    replaced_by: Option<(u64, u64)>,
}

impl<F> Recovery<F> {
    fn without_log(after: (u64, u64)) -> Self {
        Self {
            log: None,
            replaced_by: Some(after),
        }
    }
}

impl<D: Dir> Opening<D> {
    /// Reads term and vote, rebuilds them if they are lost, and makes them durable.
    fn new(
        dir: D,
        options: Options,
        identity: Identity,
        mut loss_file: LossFile<D>,
        snapshots: FolderScan<D>,
    ) -> Result<Self, StorageError> {
        let mut found = Vec::new();
        let path = dir.path(META_NAME);
        let open_meta = || {
            let file = dir.open(META_NAME).doing("open", &path)?;
            Meta::open(file, identity.incarnation)
        };
        let lacks_journal = needs_journal::is_missing(&dir, options.accept_data_loss)?;
        if lacks_journal {
            loss_file.record_journal_loss(needs_journal::MISSING)?;
            found.push(Decision::refetching("journal", Found::JournalMissing));
        }
        if options.accept_data_loss && needs_journal::is_lost(&dir)? {
            let detail = "the file is missing or unreadable, so it is unknown whether a journal is missing too";
            loss_file.record_journal_loss(detail)?;
        }
        let (meta, bad_slot) = match open_meta() {
            Err(lost) if options.accept_data_loss && lost_vote::is_loss(&lost) => {
                let covered = snapshots.covered();
                let remade = lost_vote::remake_meta(
                    &dir,
                    &identity,
                    covered,
                    &options,
                    &mut loss_file,
                    &lost,
                )?;
                found.push(remade);
                open_meta()?
            }
            opened => opened?,
        };
        loss_file.vote_term = meta.state().vote.term;
        if bad_slot && options.accept_data_loss {
            // No power failure damages a sector. So this may have been the newer copy, and a vote
            // in it is lost.
            loss_file.record_slot_loss()?;
        }
        if bad_slot {
            // A slot is part of a page, and a part of an unreadable page cannot be written.
            zero_unreadable_pages(&meta.file, 0..META_LEN)?;
        }
        if lacks_journal {
            needs_journal::clear_if(&dir, "", |_| true)?; // The file `heal` has taken its place.
        }
        let mut opening = Self {
            dir,
            options,
            identity,
            loss_file,
            snapshots,
            meta,
            bad_slot,
            found,
        };
        // The file may have been read from the page cache only. From here on it counts as durable.
        if opening.meta.needs_second_copy() {
            opening.meta.rewrite()?;
        }
        opening.flush_meta()?;
        Ok(opening)
    }

    fn flush_meta(&mut self) -> Result<(), StorageError> {
        if self.options.sync {
            let path = self.dir.path(META_NAME);
            self.meta.file.sync().doing("flush", &path)?;
        }
        self.meta.flushed();
        Ok(())
    }

    /// Records, durably, that the log is being replaced by the snapshot at this index and term.
    /// `None`: no truncation or replacement is unfinished any more.
    fn save_reset(&mut self, reset_to: Option<(u64, u64)>) -> Result<(), StorageError> {
        let vote = self.meta.state().vote;
        self.meta.set(MetaState {
            vote,
            truncate_after: None,
            reset_to,
        });
        self.meta.write()?;
        self.flush_meta()
    }

    /// Returns the recovered log, or the new one that replaces it.
    fn load(&mut self) -> Result<Loaded<D::File>, StorageError> {
        let unfinished = match self.meta.state().reset_to {
            // A single copy may be out of date: ignore it if the log has outgrown it.
            Some(unfinished)
                if self.options.accept_data_loss
                    && self.bad_slot
                    && reset::has_records_after(&self.dir, unfinished)? =>
            {
                None
            }
            unfinished => unfinished,
        };
        let recovery = match unfinished {
            Some(unfinished) => Recovery::without_log(self.reset_target(unfinished)?),
            None => self.recover()?,
        };
        let snapshot_decisions = self.snapshots.apply_decisions()?;
        let mut loaded = match recovery {
            Recovery {
                log: Some(loaded),
                replaced_by: None,
            } => loaded,
            Recovery { log, replaced_by } => {
                let at = replaced_by.expect("a missing log is replaced");
                // Without a snapshot the file `heal` records that the log was lost, so the next
                // start ends up here again.
                if unfinished.is_none() && at.0 > 0 {
                    self.save_reset(replaced_by)?;
                }
                let decisions = log.map_or(Vec::new(), |log| log.decisions);
                self.replace_log(at, decisions)?
            }
        };
        self.loss_file.finish_cut()?;
        loaded.decisions.extend(snapshot_decisions);
        Ok(loaded)
    }

    /// The snapshot (index and term) that replaces the log, after a stop in the middle of that.
    fn reset_target(&mut self, unfinished: (u64, u64)) -> Result<(u64, u64), StorageError> {
        match reset::unfinished_reset(&self.dir, unfinished, self.bad_slot, &self.snapshots) {
            Err(lost @ StorageError::Corrupt { .. }) if self.options.accept_data_loss => {
                self.loss_file
                    .record_loss(lost_vote::reset_without_snapshot(&lost), 0)?;
                Ok(self.snapshots.covered().unwrap_or_default())
            }
            target => target,
        }
    }

    /// Recovers the log from its segments.
    fn recover(&mut self) -> Result<Recovery<D::File>, StorageError> {
        if !self.options.accept_data_loss {
            reset::check_front(&self.dir, &self.snapshots)?;
        }
        let state = self.meta.state();
        let truncation = state.truncate_after.map(|after| TruncationIntent {
            after,
            single_copy: self.bad_slot,
        });
        let repaired = repair::recover(
            &self.dir,
            &self.identity,
            truncation,
            self.snapshots.covered(),
            &self.options,
            &mut self.loss_file,
        )?;
        match repaired {
            Repaired::Log(loaded) => {
                let replaced = reset::replacement(&self.dir, &loaded, &self.snapshots)?;
                if state.truncate_after.is_some() || state.reset_to.is_some() {
                    // The truncation is finished and durable. It must not apply to new records.
                    self.save_reset(None)?;
                }
                Ok(Recovery {
                    log: Some(loaded),
                    replaced_by: replaced,
                })
            }
            Repaired::Nothing(decisions) => {
                self.found.extend(decisions);
                Ok(Recovery::without_log(
                    self.snapshots.covered().unwrap_or_default(),
                ))
            }
        }
    }

    /// Creates a new log after this index and term.
    fn replace_log(
        &mut self,
        (index, term): (u64, u64),
        decisions: Vec<Decision>,
    ) -> Result<Loaded<D::File>, StorageError> {
        let next_seq = reset::seq_after_all(&self.dir)?;
        let mut segment_factory =
            segment_factory(&self.dir, &self.options, &self.identity, next_seq);
        let mut loaded = reset::replace(&mut segment_factory, &self.identity, (index, term))?;
        self.save_reset(None)?;
        loaded.decisions = decisions;
        if index > 0 {
            let found = SnapshotFound::ReplacesLog { index, term };
            let decision = Decision::new("log", Found::Snapshot(found));
            loaded.decisions.push(decision);
        }
        Ok(loaded)
    }

    /// Returns the stored commit index, as far as the recovered log confirms it. Lowers it durably,
    /// so that it never applies to records that take the place of lost ones.
    fn confirm_commit(&mut self, log: &Loaded<D::File>) -> Result<u64, StorageError> {
        let stored = Commit::read(&self.meta.file)?;
        let confirmed = stored.within(log.segments[0].view.base, log.last, &log.summary.term_spans);
        if confirmed != stored {
            confirmed.write(&self.meta.file)?;
            self.flush_meta()?;
        }
        Ok(confirmed.index)
    }

    /// Restores damaged copies, now that it is certain that the directory opens.
    fn repair_copies(
        &mut self,
        (identity, copies): (&IdentityFile, Copies),
        known_peers: &mut KnownPeers<D>,
    ) -> Result<(), StorageError> {
        if self.meta.needs_second_copy() {
            self.meta.write()?;
            self.flush_meta()?;
        }
        if self.bad_slot {
            let found = Decision::new(META_NAME, Found::MetaSlotTorn);
            self.found.push(found);
        }
        if copies == Copies::One {
            let creation = IdentityFile::read_creation(&self.dir, "")?;
            identity.publish(&self.dir, creation, self.options.sync)?;
            let found = Decision::new(IDENTITY_NAME, Found::CopyDamaged);
            self.found.push(found);
        }
        if known_peers.repair_copies()? {
            let found = Decision::new(PEERS_NAME, Found::CopyDamaged);
            self.found.push(found);
        }
        if self.loss_file.damaged {
            let found = Decision::new(LOSS_FILE_NAME, Found::LossFileDamaged);
            self.found.push(found);
        }
        Ok(())
    }
}

fn segment_factory<D: Dir>(
    dir: &D,
    options: &Options,
    identity: &Identity,
    next_seq: u64,
) -> SegmentFactory<D> {
    SegmentFactory {
        dir: dir.clone(),
        cluster_id: identity.cluster_id,
        group_id: identity.group_id,
        segment_bytes: options.segment_bytes,
        sync: options.sync,
        next_seq,
        wanted_bytes: 0,
        idle: VecDeque::new(),
        retiring: VecDeque::new(),
        wait: Default::default(),
        failed: None,
    }
}

/// Refuses a directory without identity that holds more than an interrupted creation leaves behind.
fn refuse_orphans<D: Dir>(dir: &D, names: &[String]) -> Result<(), StorageError> {
    let orphan = |what: &str| {
        let detail = format!("the file is missing, but {what}");
        Err(StorageError::corrupt(&dir.path(IDENTITY_NAME), 0, detail))
    };
    if names.iter().any(|name| name == META_NAME) {
        let path = dir.path(META_NAME);
        let file = dir.open(META_NAME).doing("open", &path)?;
        if Meta::is_used(&file)? {
            return orphan("the file `meta` holds a term or vote");
        }
    }
    if holds_snapshots(dir)? {
        return orphan("the folder `snap` holds snapshots");
    }
    for name in dir.list("log").doing("list", &dir.path("log"))? {
        if !name.ends_with(".seg") {
            continue;
        }
        let name = format!("log/{name}");
        let (header, file) = open_segment(dir, &name)?;
        let first = SegmentReader::new(file, header.len)
            .record(RECORDS_AT)?
            .map(drop);
        let holds_record = !matches!(first, Err(BadRecord::Invalid(_)));
        if header.state == State::InUse && (header.base > 1 || holds_record) {
            return orphan(&format!("{name} holds records"));
        }
    }
    Ok(())
}

/// Creates all files of a log, durably, the identity last.
fn create<D: Dir>(dir: &D, options: &Options, identity: Identity) -> Result<(), StorageError> {
    let sync = options.sync;
    let log = dir.path("log");
    for name in dir.list("log").doing("list", &log)? {
        if name.ends_with(".seg") || name.ends_with(".tmp") {
            let name = format!("log/{name}");
            dir.remove(&name).doing("remove", &dir.path(&name))?;
        }
    }

    let path = dir.path(META_NAME);
    let file = dir.create(META_NAME, META_LEN).doing("create", &path)?;
    let meta = Meta::create(file, identity.incarnation)?;
    if sync {
        meta.file.sync().doing("flush", &path)?;
    }

    let mut segment_factory = segment_factory(dir, options, &identity, 1);
    segment_factory.begin_log(identity.incarnation, 1, 0)?;
    if options.replaces {
        data_loss::create_for_replacement(dir, identity.incarnation, sync)?;
    } else {
        data_loss::remove(dir, sync)?; // Left by an interrupted creation.
    }
    if sync {
        // The parents of the directory are up to the application, except for the name of the
        // directory itself.
        for folder in ["", ".."] {
            let path = dir.path(folder);
            dir.sync_dir(folder).doing("flush the directory", &path)?;
        }
    }
    let initial_membership = options.initial_membership.clone();
    IdentityFile {
        identity,
        initial_membership,
    }
    .publish(dir, Creation::at(options.created_us), sync)
}
