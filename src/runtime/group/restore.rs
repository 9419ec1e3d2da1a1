//! The state with which the state machine starts: its own disk, the newest snapshot, or nothing.
//! The log continues from there.
//!
//! A state machine with a disk of its own may be ahead of the log after a power failure: it applies
//! entries that are committed and written, while this node's flush may still be running. Other
//! nodes have committed the missing entries, and this node never acknowledged them. So a node with
//! peers starts, votes by its own log, and gets the entries from the leader. The node writes the
//! entries that the state already contains, but does not apply them again. Until a later entry is
//! applied, the term and time of the state's last entry are unknown, and no snapshot is captured
//! (`flow/apply/snapshots.rs`).
//!
//! An index means nothing without its history: [`foreign_evidence`] refuses a state that has not
//! come from this log. The apply stage makes the comparison that has to wait for the entry
//! (`flow/apply/state.rs`).
//!
//! The simulator's reference history finds an entry that is applied again (`sim/machine`), and
//! `tests/it/api/history.rs` tries states from other logs.

use std::io;
use std::sync::{Arc, OnceLock};

use storage::feed::{FeedRecords, FeedStart};
use storage::{Dir, Log, Membership, Reader, Recovered, SnapshotMeta, StorageError, StoredHold};

use crate::config::Config;
use crate::entry::{KIND_COMMAND, KIND_VERSION};
use crate::error::{StartError, StateMachineError, StateMachineFailure};
use crate::flow::apply::settings;
use crate::flow::apply::state::stamp_in;
use crate::flow::apply::timers::NOT_DURABLE;
use crate::flow::links::context::{StartState, replaces_lost_directory};
use crate::flow::links::gap::Gap;
use crate::flow::side::background::restore::{open, restore};
use crate::state_machine::call::{at_start, attempt};
use crate::state_machine::changes::Changes;
use crate::state_machine::forwarding::Reached;
use crate::state_machine::timers::Timers;
use crate::state_machine::version::check_effective_version;
use crate::state_machine::{EntryStamp, Kind, StateMachine, format_of};
use crate::types::Index;

/// No log loses this many entries without noticing the loss.
const MOST_UNFLUSHED: u64 = 1 << 32;
/// No log has this many entries.
const MOST_ENTRIES: u64 = 1 << 60;

/// The state that a state machine has found in its own files.
struct Opened {
    /// The last entry in the files.
    last: (Index, Option<EntryStamp>),
    /// The entry after which the log has to be applied. Sessions and timers are known only as of a
    /// checkpoint, or of stored changes.
    resumes: (Index, Option<EntryStamp>),
    /// The timers as of the entry `resumes`.
    timers: Timers,
    effective_version: u16,
    /// The feed records in the stored changes, which begin after this entry.
    feed_records: Vec<u8>,
    feed_records_after: Index,
    is_durable: bool,
    saves_changes: bool,
}

impl Opened {
    /// Goes on from the checkpoint to the last of the stored changes.
    fn load_changes(&mut self, machine: &mut dyn StateMachine) -> io::Result<()> {
        let Some(stored) = machine.durable().map_or(Ok(None), |it| it.load_changes())? else {
            return Ok(());
        };
        self.saves_changes = true;
        for changes in Changes::after(self.resumes.0, &stored)? {
            self.resumes = (changes.span.last, Some(changes.span.stamp));
            self.effective_version = changes.span.effective_version;
            self.timers.redo(changes.timers);
            self.feed_records.extend_from_slice(changes.feed_records.0);
        }
        let (own, saved) = (self.last.0, self.resumes.0);
        if own > saved {
            return Err(io::Error::other(format!(
                "the state ends with entry {own}, but its checkpoint and changes with {saved}: commit only with them. For a \
                 state from before save_changes, run the program once without load_changes, and shut it down"
            )));
        }
        Ok(())
    }
}

fn open_machine(machine: &mut dyn StateMachine) -> Result<Opened, StartError> {
    let own = (at_start("open", || machine.open())?, None);
    let load = || machine.durable().map(|it| it.load_checkpoint()).transpose();
    let loaded = at_start("load_checkpoint", load)?;
    let (is_durable, checkpoint) = (loaded.is_some(), loaded.flatten());
    let resumes = match &checkpoint {
        Some(checkpoint) => (checkpoint.index, Some(checkpoint.stamp)),
        None if is_durable || machine.kind() == Kind::Sessions => (0, None),
        None => own,
    };
    let mut opened = Opened {
        last: own,
        resumes,
        effective_version: checkpoint.as_ref().map_or(0, |it| it.effective_version),
        timers: checkpoint.map(|it| it.timers()).unwrap_or_default(),
        feed_records: Vec::new(),
        feed_records_after: resumes.0,
        is_durable,
        saves_changes: false,
    };
    at_start("load_changes", || opened.load_changes(machine))?;
    if own.0 <= opened.resumes.0 {
        opened.last = opened.resumes;
    }
    Ok(opened)
}

/// Checks the version of the commands in the state that the machine has opened.
fn check_version(
    machine: &dyn StateMachine,
    opened: &Opened,
    recovered: &Recovered,
    log: &Reader,
) -> Result<(), StartError> {
    let index = opened.last.0;
    let effective = at_start("version_in_force", || Ok(machine.version_in_force()))?;
    let version = match (index, recovered.last_index) {
        (0, 0) => 0,
        (0, _) if !opened.is_durable && effective > 0 => {
            effective.min(version_of_first_command(log).unwrap_or(u16::MAX))
        }
        // The state may be ahead of its checkpoint.
        _ => effective.max(opened.effective_version),
    };
    if version > at_start("newest_version", || Ok(machine.newest_version()))? {
        return Err(StartError::TooOld { index, version });
    }
    let failed = |failure| StartError::StateMachine(StateMachineError::new("open", index, failure));
    attempt(|| check_effective_version(machine, version)).map_err(failed)
}

/// The effective version at the log's first command. A state that has applied no command cannot
/// have a later version. `None`: the log has no command, or lacks its beginning.
fn version_of_first_command(log: &Reader) -> Option<u16> {
    let (mut next, mut version) = (1, 0);
    while next <= log.written() {
        let slice = log.slice(next, log.written(), 64 << 10)?;
        for (header, payload) in slice.entries() {
            match header.kind {
                KIND_COMMAND => return Some(version),
                KIND_VERSION => version = version.max(u16::from_le_bytes(payload.try_into().ok()?)),
                _ => {}
            }
        }
        next = slice.last() + 1;
    }
    None
}

/// Brings the machine to a state from which the log continues.
pub(crate) fn restore_state<D: Dir>(
    machine: &mut dyn StateMachine,
    reached: Reached,
    log: &Log<D>,
    recovered: &Recovered,
    config: &Config,
) -> Result<StartState, StartError> {
    settings::check_length(machine)?;
    let opened = open_machine(machine)?;
    check_version(machine, &opened, recovered, &log.reader())?;
    let (own, stamp) = opened.resumes;
    let (first, last) = (recovered.first_index, recovered.last_index);
    let effective = recovered.memberships().last();
    let (id, directory) = (config.host.id, recovered.identity.incarnation);
    let is_alone = effective.is_some_and(|one| one.votes_alone(id, directory));
    let reaches_log = |index: Index| index >= first - 1;
    // Without peers, a node applies only entries that are durable in its own log.
    if opened.last.0 > last && is_alone {
        let applied = opened.last.0;
        return Err(StartError::StateAheadOfLog { applied, last });
    }
    let replaces = replaces_lost_directory(recovered);
    // Giving up bootstrapping forgets the peers and the loss.
    let waits_to_join = recovered.initial_membership.is_none() && last == 0;
    let rejoins = replaces || waits_to_join && log.life_cycle_files().creation()?.replaces;
    let restores_again = !rejoins && is_at_backup(opened.last, log, recovered);
    for entry in [opened.last, opened.resumes] {
        let evidence = foreign_evidence(entry, log, recovered, rejoins);
        if let Some(evidence) = evidence.filter(|_| reaches_log(entry.0) && !restores_again) {
            let applied = entry.0;
            return Err(StartError::ForeignState { applied, evidence });
        }
    }
    let newest = recovered.snapshot.as_ref().map(|(id, _)| *id);
    let needs_snapshot = own == 0 || !reaches_log(own) || restores_again;
    let with_state = if opened.is_durable || needs_snapshot {
        log.snapshots().newest_with_state()
    } else {
        None
    };
    let owes_checkpoint = opened.is_durable && newest.is_some() && newest == with_state;
    let holds = read_holds(log, config)?;
    let clock = log.snapshots().clock_file().read()?;
    let has_sessions = machine.kind() == Kind::Sessions;
    let open_feed = |applied| {
        log.snapshots().open_feed(FeedStart {
            applied,
            has_sessions,
            is_inherited: replaces && applied > last,
            segment_bytes: config.group.segment_bytes,
        })
    };
    if let Some(id) = with_state.filter(|id| needs_snapshot && reaches_log(id.index)) {
        let ids = (config.host.id.0, config.group.id);
        let snapshot = open(&log.snapshots(), id.index, ids)?;
        let (meta, timers) = restore(snapshot, machine, |from| from)?;
        return Ok(StartState {
            feed: open_feed(meta.index)?,
            feed_records_after: meta.index,
            saves_changes: opened.saves_changes,
            has_views: at_start("publish_view", || machine.publish_first_view())?,
            holds,
            clock,
            meta,
            gap: None,
            timers,
            replays_to: 0,
            has_lost_timers: false,
            owes_checkpoint,
            reached,
        });
    }
    if !reaches_log(own) {
        return Err(StartError::StateBehindLog {
            applied: own,
            first,
            has_peers: !is_alone,
        });
    }
    let has_lost_timers = own > 0 && !opened.is_durable;
    if has_lost_timers {
        check_no_timers(log, own)?;
    }
    if own > last {
        tracing::warn!(
            node = config.host.id.0,
            group = config.group.id,
            applied = own,
            last,
            "state machine ahead of the log, which had not flushed the entries in between: fetching them from the peers"
        );
    }
    let known = stamp_in(&log.reader(), own).or(stamp.filter(|_| own <= last));
    let mut feed = open_feed(opened.feed_records_after)?;
    FeedRecords(&opened.feed_records)
        .for_each(|(index, feed_record)| feed.add_feed_record(index, feed_record));
    Ok(StartState {
        feed,
        feed_records_after: opened.feed_records_after,
        saves_changes: opened.saves_changes,
        has_views: at_start("publish_view", || machine.publish_first_view())?,
        holds,
        clock,
        meta: SnapshotMeta {
            index: own,
            term: term_of(recovered, own),
            time_us: known.map_or(recovered.last_time_us, |stamp| stamp.time_us),
            membership: membership_of(recovered, own),
            machine: format_of(machine),
        },
        gap: (own > last).then(|| {
            Arc::new(Gap {
                last: own,
                stamp,
                members: OnceLock::new(),
            })
        }),
        has_lost_timers,
        timers: opened.timers,
        replays_to: opened.last.0,
        owes_checkpoint,
        reached,
    })
}

/// Reads the named holds. Damaged holds do not keep the group from serving.
fn read_holds<D: Dir>(log: &Log<D>, config: &Config) -> Result<Vec<StoredHold>, StorageError> {
    match log.snapshots().holds_file().read() {
        Err(error @ StorageError::Corrupt { .. }) => {
            let (node, group) = (config.host.id.0, config.group.id);
            tracing::warn!(
                node,
                group,
                "holds lost, so the log is not kept until subscribers set them again: {error}"
            );
            Ok(Vec::new())
        }
        read => read,
    }
}

/// Refuses a state without a checkpoint, whose last entry is `own`, if the state may have pending
/// timers.
fn check_no_timers<D: Dir>(log: &Log<D>, own: Index) -> Result<(), StartError> {
    let file = log.snapshots().timers_file();
    if !file.exists()? {
        return Ok(());
    }
    let error = io::Error::other(format!(
        "{NOT_DURABLE}. If the program no longer needs its timers, remove {}",
        file.path().display()
    ));
    let failure = StateMachineFailure::Error(Arc::new(error));
    let error = StateMachineError::new("open", own, failure);
    Err(StartError::StateMachine(error))
}

/// Before a node applies anything, it has durably recorded a peer, or voted for itself.
fn may_have_applied<D: Dir>(log: &Log<D>, recovered: &Recovered) -> bool {
    log.known_peers().has_history() || recovered.vote.voted_for.is_some()
}

/// Whether a state ends at the same entry as the backup in a directory from which nothing was
/// applied yet. An earlier start has then probably restored the backup. The match is no proof,
/// since all imports have the same stamp, so the backup is restored again.
fn is_at_backup<D: Dir>(
    (own, stamp): (Index, Option<EntryStamp>),
    log: &Log<D>,
    recovered: &Recovered,
) -> bool {
    let Some((id, meta)) = recovered.snapshot.as_ref() else {
        return false;
    };
    let (term, time_us) = (meta.term, meta.time_us);
    !may_have_applied(log, recovered)
        && own == id.index
        && stamp.is_none_or(|stamp| stamp == EntryStamp { term, time_us })
        && log.snapshots().newest_with_state() == Some(*id)
}

/// Returns any evidence that a state whose last entry is `own` has not come from this log.
/// `rejoins`: the operator has said that this member has lost its log, so the state is the member's
/// own.
fn foreign_evidence<D: Dir>(
    (own, stamp): (Index, Option<EntryStamp>),
    log: &Log<D>,
    recovered: &Recovered,
    rejoins: bool,
) -> Option<&'static str> {
    if own == 0 {
        return None;
    }
    let has_run = may_have_applied(log, recovered);
    if !has_run && !rejoins {
        return Some(
            "the data directory is new, or was restored from a backup, and nothing has been applied from it",
        );
    }
    let most = if recovered.data_loss.is_some() || rejoins {
        MOST_ENTRIES
    } else {
        recovered.last_index + MOST_UNFLUSHED
    };
    if own > most {
        return Some("the log has never come near that index");
    }
    // The entry of a reset is applied only together with a later entry.
    let effective = recovered.memberships().last();
    if effective.is_some_and(|one| one.forced && one.index == own && own == recovered.last_index) {
        return Some("the members were reset when the log ended before that entry");
    }
    let snapshot = recovered
        .snapshot
        .as_ref()
        .filter(|(id, _)| id.index == own);
    let in_snapshot = snapshot.map(|(_, meta)| EntryStamp {
        term: meta.term,
        time_us: meta.time_us,
    });
    let known = stamp_in(&log.reader(), own).or(in_snapshot)?;
    (stamp? != known).then_some("the log has another entry with that index")
}

/// The membership as of an entry.
fn membership_of(recovered: &Recovered, index: Index) -> Membership {
    let before = recovered.memberships().take_while(|one| one.index <= index);
    before.last().cloned().unwrap_or_default()
}

/// The term of an entry; 0 if the log lacks the entry.
fn term_of(recovered: &Recovered, index: Index) -> u64 {
    if index > recovered.last_index {
        return 0;
    }
    let spans = &recovered.term_runs;
    match spans.partition_point(|span| span.1 <= index) {
        0 => recovered.prev_term,
        behind => spans[behind - 1].0,
    }
}
