//! Rebuilds term and vote after both copies in the meta file were lost.

use crate::backend::{Dir, File};
use crate::damage::{Damage, LostRecords};
use crate::decision::{Decision, Found};
use crate::error::{Doing, StorageError};
use crate::files::data_loss::LossFile;
use crate::files::identity::Identity;
use crate::files::meta::{META_LEN, META_NAME, Meta, MetaState, Vote};
use crate::options::Options;
use crate::recovery::plan::{self, Rules};

const META_TEMPORARY: &str = "meta.tmp";

/// Whether this error from the meta file means that term and vote are lost.
pub(crate) fn is_loss(error: &StorageError) -> bool {
    match error {
        StorageError::Corrupt { .. } => true,
        StorageError::Io { source, .. } => source.kind() == std::io::ErrorKind::NotFound,
        _ => false,
    }
}

/// The loss when a snapshot that was to replace the log is damaged: the old log may be half
/// removed, so everything may be missing.
pub(crate) fn reset_without_snapshot(found: &StorageError) -> LostRecords {
    let damage = Damage {
        file: "log".into(),
        offset: 0,
        index: None,
        detail: found.to_string(),
    };
    let upto = u64::MAX;
    LostRecords { upto, damage }
}

/// Creates a new meta file after both copies of term and vote were lost: with the highest term in
/// any record, and a vote for the node itself, so that it votes for no other candidate in that
/// term. It may have voted in later terms too; `loss_file` records that first.
pub(crate) fn remake_meta<D: Dir>(
    dir: &D,
    identity: &Identity,
    snapshot: Option<(u64, u64)>,
    options: &Options,
    loss_file: &mut LossFile<D>,
    found: &StorageError,
) -> Result<Decision, StorageError> {
    let rules = Rules {
        accept_data_loss: true,
        has_lost_data: loss_file.is_some(),
        snapshot,
    };
    let term = plan::make_plan(dir, identity, None, rules)?.term;
    let term = term.max(snapshot.map_or(0, |(_, term)| term));
    let detail = match found {
        StorageError::Corrupt { detail, .. } => detail.clone(),
        _ => "the file is missing".into(),
    };
    let damage = Damage {
        file: META_NAME.into(),
        offset: 0,
        index: None,
        detail,
    };
    loss_file.record_vote_loss(term, damage)?;

    let path = dir.path(META_TEMPORARY);
    let file = dir
        .create(META_TEMPORARY, META_LEN)
        .doing("create", &path)?;
    let mut meta = Meta::create(file, identity.incarnation)?;
    let vote = Vote {
        term,
        voted_for: Some(identity.node_id),
    };
    meta.set(MetaState {
        vote,
        truncate_after: None,
        reset_to: None,
    });
    // Write both copies.
    for _ in 0..2 {
        meta.write()?;
        if options.sync {
            meta.file.sync().doing("flush", &path)?;
        }
        meta.flushed();
    }
    dir.rename(META_TEMPORARY, META_NAME)
        .doing("rename", &path)?;
    if options.sync {
        dir.sync_dir("").doing("flush the directory of", &path)?;
    }
    Ok(Decision::refetching(META_NAME, Found::MetaDamaged))
}
