//! The file `heal`: durable data that this directory lost and has not refetched yet.
//!
//! ```text
//!  0        8        12   14     15   16     24     32            40         64
//!  ├ magic ─┼ crc32c ┼ ver┼flags ┼ 0 ─┼ upto ┼ term ┼ incarnation ┼ … zeros ┤
//! ```
//!
//! The danger: a node acknowledges entry 100, its disk loses it, the node cuts its log back to 50
//! and votes as if nothing had happened. Together with a second node that never had entry 100 it
//! elects a leader without it, and a committed entry is gone. So this file is durable before
//! anything is cut off. Every start reads it, and while it exists the node does not campaign, and
//! compares candidates with the log that it may have had. [`Log::end_loss_recovery`] removes it. So
//! does giving up bootstrapping: a node that joins is a new member, which has lost nothing.
//!
//! A directory that replaces a lost one ([`Options::replaces`]) is created with the file: it knows
//! nothing of what the old one acknowledged. A damaged file still says that data is missing, but
//! not how much.
//!
//! [`Log::end_loss_recovery`]: crate::Log::end_loss_recovery
//! [`Options::replaces`]: crate::Options::replaces

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::is_media_error;
use crate::backend::{Dir, File};
use crate::damage::{Damage, DataLoss, LostRecords};
use crate::error::{Doing, StorageError};
use crate::files::identity::{Identity, IdentityFile};
use crate::files::meta::{META_NAME, Vote};
use crate::files::{needs_journal, small_file};
use crate::identifiers::Incarnation;
use crate::record::u64_at;

pub(crate) const LOSS_FILE_NAME: &str = "heal";
const LEN: usize = 64;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr heal\n");
const VOTE_LOST: u8 = 1;
/// The damaged records may still be there: the start that recorded the loss has not finished
/// cutting them off.
const CUTTING: u8 = 2;
/// The directory replaces a lost one.
const REPLACES: u8 = 4;
/// The directory was about to give up bootstrapping.
const GIVING_UP: u8 = 8;

/// The file, and what a start adds to it.
#[derive(Debug)]
pub(crate) struct LossFile<D> {
    dir: D,
    sync: bool,
    incarnation: Incarnation,
    loss: Option<DataLoss>,
    /// Damaged records are being cut off, and the recorded loss was measured while all of them were
    /// still there.
    cutting: bool,
    /// The file exists and is damaged.
    pub(crate) damaged: bool,
    /// The term in the meta file.
    pub(crate) vote_term: u64,
}

impl<D: Dir> LossFile<D> {
    /// Reads the file. Without one, nothing is missing.
    pub(crate) fn read(
        dir: &D,
        names: &[String],
        identity: &Identity,
        sync: bool,
    ) -> Result<Self, StorageError> {
        let mut loss_file = LossFile {
            dir: dir.clone(),
            sync,
            incarnation: identity.incarnation,
            loss: None,
            cutting: false,
            damaged: false,
            vote_term: 0,
        };
        if names.iter().any(|name| name == LOSS_FILE_NAME) {
            let found = read_file(dir, identity.incarnation)?;
            loss_file.damaged = found.is_none();
            let (loss, progress) = found.unwrap_or((UNKNOWN, 0));
            loss_file.loss = Some(loss);
            loss_file.cutting = progress & CUTTING != 0;
        }
        Ok(loss_file)
    }

    pub(crate) fn is_some(&self) -> bool {
        self.loss.is_some()
    }

    /// Records that durable records are missing from the log. Durable when it returns.
    pub(crate) fn record_loss(&mut self, lost: LostRecords, term: u64) -> Result<(), StorageError> {
        // If an interrupted start has cut some of them off already, what is left shows too little:
        // the file has the full loss.
        let upto = if self.cutting { 0 } else { lost.upto };
        self.cutting = true;
        self.add(upto, term, false, lost.damage)
    }

    /// Records that the damaged records are cut off, durably.
    pub(crate) fn finish_cut(&mut self) -> Result<(), StorageError> {
        if let (true, Some(loss)) = (std::mem::take(&mut self.cutting), &self.loss) {
            publish(&self.dir, loss, 0, self.incarnation, self.sync)?;
        }
        Ok(())
    }

    /// Records that a newer vote may have been lost. Durable when it returns.
    pub(crate) fn record_vote_loss(
        &mut self,
        term: u64,
        damage: Damage,
    ) -> Result<(), StorageError> {
        self.add(0, term, true, damage)
    }

    /// Records that one copy of term and vote is damaged, and may have been the newer one. Durable
    /// when it returns.
    pub(crate) fn record_slot_loss(&mut self) -> Result<(), StorageError> {
        let damage = Damage {
            file: META_NAME.into(),
            offset: 0,
            index: None,
            detail:
                "one of two copies of term and vote is damaged, and may have been the newer one"
                    .into(),
        };
        self.record_vote_loss(self.vote_term, damage)
    }

    /// Records that the journal is lost, with any number of records and votes. Durable when it
    /// returns.
    pub(crate) fn record_journal_loss(&mut self, detail: &str) -> Result<(), StorageError> {
        let damage = Damage {
            file: META_NAME.into(),
            offset: needs_journal::AT,
            index: None,
            detail: detail.into(),
        };
        self.add(u64::MAX, 0, true, damage)
    }

    fn add(
        &mut self,
        upto: u64,
        term: u64,
        vote: bool,
        damage: Damage,
    ) -> Result<(), StorageError> {
        let mut loss = self.loss.take().unwrap_or(DataLoss {
            upto: 0,
            term: 0,
            vote_lost: false,
            replaces: false,
            damage: Vec::new(),
        });
        loss.upto = loss.upto.max(upto);
        loss.term = loss.term.max(term).max(self.vote_term);
        loss.vote_lost |= vote;
        let progress = if self.cutting { CUTTING } else { 0 };
        let published = publish(&self.dir, &loss, progress, self.incarnation, self.sync);
        loss.damage.push(damage);
        self.loss = Some(loss);
        published
    }

    /// The loss to report when the log is open.
    pub(crate) fn into_data_loss(self, vote: Vote) -> Option<DataLoss> {
        let mut loss = self.loss?;
        if self.damaged {
            loss.term = loss.term.max(vote.term);
        }
        Some(loss)
    }
}

/// Removes the file, durably.
pub(crate) fn remove<D: Dir>(dir: &D, sync: bool) -> Result<(), StorageError> {
    let path = dir.path(LOSS_FILE_NAME);
    match dir.remove(LOSS_FILE_NAME) {
        Ok(()) => {}
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(StorageError::io("remove", &path, e)),
    }
    if sync {
        dir.sync_dir("").doing("flush the directory of", &path)?;
    }
    Ok(())
}

/// Marks the file, if there is one, as older than the giving up that follows. Returns whether the
/// directory replaces a lost one. Durable when it returns.
pub(crate) fn begin_giving_up<D: Dir>(
    dir: &D,
    incarnation: Incarnation,
    sync: bool,
) -> Result<bool, StorageError> {
    let names = dir.list("").doing("list", &dir.path(""))?;
    if !names.iter().any(|name| name == LOSS_FILE_NAME) {
        return Ok(false);
    }
    let (loss, progress) = read_file(dir, incarnation)?.unwrap_or((UNKNOWN, 0));
    publish(dir, &loss, progress | GIVING_UP, incarnation, sync)?;
    Ok(loss.replaces)
}

/// Whether the file, which exists, is left from an interrupted giving up. A start has to remove it:
/// the node knows no members any more, so it could never resolve a lost vote.
pub(crate) fn is_leftover<D: Dir>(dir: &D, incarnation: Incarnation) -> Result<bool, StorageError> {
    // Earlier releases set no mark, but the file of a replacement is as old as its directory.
    let is_older = |(loss, progress): (DataLoss, u8)| progress & GIVING_UP != 0 || loss.replaces;
    Ok(read_file(dir, incarnation)?.is_some_and(is_older)
        && IdentityFile::read_creation(dir, "")?.gave_up_with.is_some())
}

/// `progress`: the flags [`CUTTING`] and [`GIVING_UP`].
fn publish<D: Dir>(
    dir: &D,
    loss: &DataLoss,
    progress: u8,
    incarnation: Incarnation,
    sync: bool,
) -> Result<(), StorageError> {
    let bytes = encode(loss, progress, incarnation);
    small_file::replace_file(dir, LOSS_FILE_NAME, LEN as u64, &bytes, &[0], sync)
}

fn encode(loss: &DataLoss, progress: u8, incarnation: Incarnation) -> [u8; LEN] {
    let mut out = [0; LEN];
    out[14] = progress;
    for (is_set, flag) in [(loss.vote_lost, VOTE_LOST), (loss.replaces, REPLACES)] {
        out[14] |= if is_set { flag } else { 0 };
    }
    out[16..24].copy_from_slice(&loss.upto.to_le_bytes());
    out[24..32].copy_from_slice(&loss.term.to_le_bytes());
    out[32..40].copy_from_slice(&incarnation.0.to_le_bytes());
    small_file::write_header(&mut out, MAGIC, VERSION);
    out
}

/// The loss that a damaged file stands for: anything may be missing.
pub(crate) const UNKNOWN: DataLoss = DataLoss {
    upto: u64::MAX,
    term: 0,
    vote_lost: true,
    replaces: false,
    damage: Vec::new(),
};

/// Writes the file of a new directory that replaces a lost one. Durable when it returns.
pub(crate) fn create_for_replacement<D: Dir>(
    dir: &D,
    incarnation: Incarnation,
    sync: bool,
) -> Result<(), StorageError> {
    let loss = DataLoss {
        replaces: true,
        ..UNKNOWN
    };
    publish(dir, &loss, 0, incarnation, sync)
}

/// Writes the file of a running log that lacks acknowledged records, up to `upto` and of terms up
/// to `term`. Durable when it returns.
pub(crate) fn create_for_lost_records<D: Dir>(
    dir: &D,
    (upto, term): (u64, u64),
    incarnation: Incarnation,
    sync: bool,
) -> Result<(), StorageError> {
    let loss = DataLoss {
        upto,
        term,
        vote_lost: false,
        ..UNKNOWN
    };
    publish(dir, &loss, 0, incarnation, sync)
}

/// Reads the recorded loss, and the flags [`CUTTING`] and [`GIVING_UP`]. `Ok(None)`: the file is
/// damaged.
pub(crate) fn read_file<D: Dir>(
    dir: &D,
    incarnation: Incarnation,
) -> Result<Option<(DataLoss, u8)>, StorageError> {
    let path = dir.path(LOSS_FILE_NAME);
    let file = dir.open(LOSS_FILE_NAME).doing("open", &path)?;
    if file.length().doing("read the length of", &path)? != LEN as u64 {
        return Ok(None);
    }
    let mut bytes = [0; LEN];
    match file.read_with_retry(0, &mut bytes) {
        Err(error) if is_media_error(&error) => return Ok(None),
        read => read.doing("read", &path)?,
    }
    if !small_file::is_intact(&bytes, MAGIC) {
        return Ok(None);
    }
    small_file::check_version(&bytes, VERSION, &path)?;
    // A file of another directory got here by mistake. It says nothing about this one.
    let is_own = Incarnation(u64_at(&bytes, 32)) == incarnation;
    let loss = DataLoss {
        upto: u64_at(&bytes, 16),
        term: u64_at(&bytes, 24),
        vote_lost: bytes[14] & VOTE_LOST != 0,
        replaces: bytes[14] & REPLACES != 0,
        damage: Vec::new(),
    };
    Ok(is_own.then_some((loss, bytes[14] & (CUTTING | GIVING_UP))))
}
