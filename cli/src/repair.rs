//! `repair`: changes that lose data. Each reports the loss. With `--yes` it takes the node's locks
//! and makes the change; without, it writes nothing.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::json;
use storage::backend::disk::DiskLock;
use storage::backend::{Dir, LockError};
use storage::decision::{Action, Found};
use storage::inspect::{
    Inspection, JournalView, Outcome, Replayed, Skippable, SmallFile, host_of, inspect_with,
    skippable,
};
use storage::journal::{replay, replay_set_aside};
use storage::{
    Decision, Disk, FailedSessionFile, FlushBackend, IdentityFile, Log, Options, Recovered,
    SkipCommand,
};

use crate::out::{self, Output};
use crate::typed::{self, TypedEntry};
use crate::{CliError, Condition, RepairArgs, RepairKind, target};

/// Bytes of a command that are shown before it is skipped.
const SHOWN_BYTES: usize = 64;
/// The same for the JSON of a typed command: about a screen.
const SHOWN_JSON_BYTES: usize = 2048;

pub(crate) fn run(args: &RepairArgs, out: &mut Output) -> Result<Condition, CliError> {
    let dirs = target::groups(&args.common.dir)?;
    let [dir] = dirs.as_slice() else {
        let names: Vec<_> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        return Err(CliError::Message(format!(
            "repair works on one group at a time; choose one of {}",
            names.join(", ")
        )));
    };
    // Also without `--yes`: the report would not be true of a running node.
    let host = host_of(dir)?;
    for place in host.iter().chain([dir]) {
        DiskLock::shared(&place.join("LOCK")).map_err(|error| not_locked(place, error))?;
    }
    let journal = JournalView::of_group(dir)?;
    let inspection = inspect_with(dir, &journal)?;
    let plan = match args.kind {
        kind if kind.resume => resume(&inspection),
        kind if kind.unsafe_accept_shorter_log => accept_shorter_log(&inspection)?,
        kind if kind.unsafe_forget_heal => forget_loss(&inspection)?,
        kind if kind.unsafe_reset_members => reset_members(&inspection)?,
        RepairKind {
            unsafe_skip_command: Some(index),
            ..
        } => {
            let recorded = || FailedSessionFile(Disk::new(dir)).session_at(index);
            let session = args.session.or_else(recorded);
            skip_command(&journal.replayed(dir).0, &inspection, index, session)?
        }
        _ => forget_peers(&inspection)?,
    };
    if args.is_confirmed() && !matches!(plan, RepairPlan::Nothing { .. }) {
        check_user(dir)?;
        let _host = host.as_deref().map(lock).transpose()?;
        let host = host.map(Disk::new);
        host.iter().try_for_each(replay)?;
        let lock = lock(dir)?;
        if let Some(host) = &host {
            replay_set_aside(host, &Disk::new(dir))?;
        }
        let done = match &plan {
            RepairPlan::Cut { .. } => {
                drop(lock);
                cut(dir, &inspection)
            }
            RepairPlan::Remove { file, .. } => remove(dir, file),
            RepairPlan::ResetMembers { .. } => {
                drop(lock);
                leave_alone(dir, &inspection)
            }
            RepairPlan::Skip { order, .. } => {
                order.order(&Disk::new(dir))?;
                drop(lock);
                // An order is carried out when the log is opened.
                open(dir, &inspection).and_then(|(log, _)| Ok(log.close()?))
            }
            RepairPlan::Nothing { .. } => Ok(()),
        };
        done?;
    }
    report(dir, &plan, args, out)?;
    match (&plan, args.is_confirmed()) {
        (RepairPlan::Nothing { .. }, _) | (_, true) => Ok(Condition::Sound),
        _ => Err(CliError::Message(
            "nothing was changed; run the command again with --yes to apply this".to_owned(),
        )),
    }
}

/// The changes to make, and the data lost by them.
enum RepairPlan {
    Nothing {
        reason: String,
    },
    Remove {
        file: &'static str,
        lost: String,
    },
    Cut {
        lost: String,
        files: Vec<String>,
    },
    ResetMembers {
        lost: String,
        change: String,
    },
    Skip {
        lost: String,
        change: String,
        order: SkipCommand,
        /// The JSON of a typed command.
        typed: Option<String>,
    },
}

impl RepairArgs {
    /// `--resume` loses nothing, and needs no `--yes`.
    fn is_confirmed(&self) -> bool {
        self.yes || self.kind.resume
    }
}

fn resume(inspection: &Inspection) -> RepairPlan {
    match inspection.excluded {
        None => RepairPlan::Nothing { reason: "the node is not excluded".to_owned() },
        Some(_) if inspection.exclusion_cause == storage::ExclusionCause::Diverged => RepairPlan::Nothing {
            reason: "the node has diverged: it would be excluded again, or drop the entries that only it has. Save them with `ringraft backup --data`, \
                     then start it with an empty directory".to_owned(),
        },
        Some(_) => RepairPlan::Remove {
            file: "excluded",
            lost: "the node takes part again at its next start, and is excluded again if it meets the same peer".to_owned(),
        },
    }
}

fn accept_shorter_log(inspection: &Inspection) -> Result<RepairPlan, CliError> {
    let (first, last, lost, decisions) = match (&inspection.alone, &inspection.with_peers) {
        (Outcome::Opens { .. }, _) if !matches!(inspection.data_loss, SmallFile::Missing) => {
            let reason = "nothing is left to cut, but the node waits to refetch lost data. Without peers it needs \
                          `repair --unsafe-forget-heal`".to_owned();
            return Ok(RepairPlan::Nothing { reason });
        }
        (Outcome::Opens { .. } | Outcome::Empty, _) => {
            let reason = "the node starts as it is: there is nothing to repair".to_owned();
            return Ok(RepairPlan::Nothing { reason });
        }
        (
            Outcome::Refused(_),
            Outcome::Opens {
                first,
                last,
                lost,
                decisions,
                ..
            },
        ) => (first, last, lost, decisions),
        (Outcome::Refused(_), Outcome::Refused(error)) => {
            return Err(CliError::Message(format!(
                "the log cannot be repaired: {error}"
            )));
        }
        (Outcome::Refused(_), Outcome::Empty) => {
            return Err(CliError::Message("there is no log to repair".to_owned()));
        }
    };
    let mut lost_text = format!("the log keeps {}", out::records(*first, *last));
    lost_text += &match lost {
        Some(u64::MAX) => "; an unknown number of records after them is LOST".to_owned(),
        Some(upto) => format!("; {} are LOST", out::records(last + 1, *upto)),
        None => String::new(),
    };
    let lacks_journal = |decision: &Decision| decision.found == Found::JournalMissing;
    if inspection.vote().is_none() || decisions.iter().any(lacks_journal) {
        lost_text += "; term and vote are LOST: the node may vote twice in a term";
    }
    let changed =
        |decision: &&Decision| decision.action != Action::Keep && decision.found != Found::Spare;
    let describe = |decision: &Decision| {
        let text = decision.to_string();
        match (decision.action, text.rsplit_once(": ")) {
            // There are no peers to recover the records from.
            (Action::Refetch, Some((found, _))) if lacks_journal(decision) => {
                format!("{found}: given up")
            }
            (Action::Refetch, Some((found, _action))) => format!("{found}: cut there"),
            _ => text,
        }
    };
    let files = decisions.iter().filter(changed).map(describe).collect();
    Ok(RepairPlan::Cut {
        lost: lost_text,
        files,
    })
}

fn forget_loss(inspection: &Inspection) -> Result<RepairPlan, CliError> {
    if let Outcome::Refused(error) = &inspection.alone {
        return Err(CliError::Message(format!(
            "the log itself is damaged: {error}"
        )));
    }
    let lost = match &inspection.data_loss {
        SmallFile::Missing => {
            let reason = "the log counts as complete already".to_owned();
            return Ok(RepairPlan::Nothing { reason });
        }
        small => match small.value() {
            Some(loss) => {
                let mut text = match loss.upto {
                    0 => "no record is missing".to_owned(),
                    u64::MAX => {
                        "the log may LACK acknowledged records; how many is not known".to_owned()
                    }
                    upto => format!("the log may LACK acknowledged records up to {upto}"),
                };
                if loss.vote_lost {
                    text += "; the vote is LOST: the node may vote twice in a term";
                }
                text
            }
            None => "the extent of the loss is not known, and the vote may be LOST".to_owned(),
        },
    };
    let lost = format!("the node campaigns and votes as if healed, although {lost}");
    Ok(RepairPlan::Remove { file: "heal", lost })
}

fn forget_peers(inspection: &Inspection) -> Result<RepairPlan, CliError> {
    let lost = match &inspection.peers {
        SmallFile::Missing => {
            let reason = "no peers are recorded".to_owned();
            return Ok(RepairPlan::Nothing { reason });
        }
        small => match small.value() {
            Some(peers) => format!("the incarnations of these peers are FORGOTTEN: {peers}"),
            None => "the record of the peers' incarnations is damaged already".to_owned(),
        },
    };
    Ok(RepairPlan::Remove {
        file: "peers",
        lost,
    })
}

/// Refuses a node that is no measure for the group: one that lacks data of its own, or that was
/// removed.
fn reset_members(inspection: &Inspection) -> Result<RepairPlan, CliError> {
    let refuse = |why: &str| {
        Err(CliError::Message(format!(
            "the members were not reset: {why}"
        )))
    };
    let damage = inspection.damage();
    if let Some(first) = damage.first() {
        return refuse(&format!(
            "this directory lacks data or is damaged ({first}). Choose another node that is left. If there is none, repair this \
             one first"
        ));
    }
    let (Some(file), Some(members)) = (
        inspection.identity.value(),
        inspection.effective_membership(),
    ) else {
        return refuse("this node has not joined a group yet");
    };
    let node = file.identity.node_id;
    if members.votes_alone(node, file.identity.incarnation) {
        let reason = format!("node {node} is the only voter already");
        return Ok(RepairPlan::Nothing { reason });
    }
    let others = members.members().iter().filter(|one| one.id != node);
    let others: Vec<String> = others.map(|one| one.id.to_string()).collect();
    if others.len() == members.members().len() {
        return refuse(&format!(
            "node {node} is no member of its group, which has the members {}",
            others.join(", ")
        ));
    }
    let last = match inspection.next_start() {
        Outcome::Opens { last, .. } => *last,
        _ => 0,
    };
    let lost = format!(
        "its log ends with index {last}: later commands are LOST, also acknowledged ones, and commands up to there that were never \
         acknowledged may take effect. The nodes {} are refused from now on. If they still have a majority, the group exists TWICE: \
         stop them first. They can join again, with empty directories",
        others.join(", ")
    );
    let change = format!("node {node} becomes the only member; before: {members}");
    Ok(RepairPlan::ResetMembers { lost, change })
}

/// Lets no state machine get the command at `index`, nor the end of `session` there.
fn skip_command(
    dir: &Replayed,
    inspection: &Inspection,
    index: u64,
    session: Option<u64>,
) -> Result<RepairPlan, CliError> {
    let refuse = |why: &dyn std::fmt::Display| {
        CliError::Message(format!("command {index} was not skipped: {why}"))
    };
    if let Some(first) = inspection.damage().first() {
        return Err(refuse(&format!("repair this directory first ({first})")));
    }
    let found = skippable(dir, inspection, index, session).map_err(|why| refuse(&why))?;
    let mut typed = None;
    let (order, change, session) = match found {
        Skippable::Skipped => {
            let reason = format!("command {index} is skipped already");
            return Ok(RepairPlan::Nothing { reason });
        }
        Skippable::NotReceived { order, last } => (
            order,
            format!(
                "the log ends with index {last}: the node gets command {index} from the others, which skip it"
            ),
            session,
        ),
        Skippable::Command {
            order,
            command: (term, bytes),
            session,
        } => {
            let shown = if let Some(entry) = TypedEntry::of_command(index, &bytes) {
                typed = Some(entry.json());
                entry.text(SHOWN_JSON_BYTES)
            } else {
                let more = if bytes.len() > SHOWN_BYTES { "…" } else { "" };
                let shown = bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii();
                format!("{shown}{more}")
            };
            let len = bytes.len();
            let change = match order.timer() {
                Some(key) => format!(
                    "entry {index} of term {term} is skipped: the timer with the key {key} ends without firing"
                ),
                None => {
                    format!("command {index} of term {term}, {len} bytes, is skipped: {shown}")
                }
            };
            (order, change, session)
        }
    };
    let (kept, option) = session.map_or_default(|id| {
        let kept = format!(
            ", and session {id} ends without `end_session`, so the state KEEPS what it holds"
        );
        (kept, format!(", with --session {id}"))
    });
    let lost = format!(
        "the effect of command {index} is LOST{kept}. Run this on ALL nodes of the group{option}: those that skip different commands refuse each other"
    );
    Ok(RepairPlan::Skip {
        lost,
        change,
        order,
        typed,
    })
}

/// Refuses a user whose files the node could not open. Those of root go to the owner of the
/// directory.
fn check_user(dir: &Path) -> Result<(), CliError> {
    let user = rustix::process::geteuid().as_raw();
    match dir.metadata().map(|found| found.uid()) {
        Ok(owner) if user != 0 && user != owner => Err(CliError::Message(format!(
            "{} belongs to user {owner}, who could not use the files of user {user}: run the repair as that user, or as root",
            dir.display()
        ))),
        _ => Ok(()),
    }
}

fn lock(dir: &Path) -> Result<DiskLock, CliError> {
    let locked = Disk::new(dir).lock("LOCK");
    locked.map_err(|error| not_locked(dir, error))
}

fn not_locked(dir: &Path, error: LockError) -> CliError {
    match error {
        LockError::Held(pid) => {
            let pid = pid.map_or(String::new(), |pid| format!(" (pid {pid})"));
            CliError::Message(format!(
                "the node is running{pid} in {}: stop it first",
                dir.display()
            ))
        }
        LockError::Io(error) => {
            CliError::Message(format!("cannot lock {}: {error}", dir.display()))
        }
    }
}

/// Opens the log as a node with peers would, which cuts it, and then marks the rest as complete.
fn cut(dir: &Path, inspection: &Inspection) -> Result<(), CliError> {
    let (mut log, _) = open(dir, inspection)?;
    log.end_loss_recovery()?;
    Ok(log.close()?)
}

/// Makes the node the only member of its group.
fn leave_alone(dir: &Path, inspection: &Inspection) -> Result<(), CliError> {
    let (mut log, recovered) = open(dir, inspection)?;
    log.reset_members(&recovered)?;
    Ok(log.close()?)
}

/// Opens the log as a node with peers would.
fn open(dir: &Path, inspection: &Inspection) -> Result<(Log<Disk>, Recovered), CliError> {
    let Some(IdentityFile { identity: id, .. }) = inspection.identity.value() else {
        return Err(CliError::Message(
            "the file `identity` cannot be read: it is not known which node this directory belongs to".to_owned(),
        ));
    };
    let mut options = Options::default();
    options.accept_data_loss = true;
    // A filter may forbid io_uring on this machine, and a repair gains nothing from it.
    options.flush = FlushBackend::Thread;
    // An open log creates a spare segment, which must be as long as the others.
    let longest = inspection
        .segments
        .iter()
        .map(|segment| segment.file_bytes)
        .max();
    let whole = longest.filter(|bytes| bytes.is_multiple_of(4096) && *bytes >= 16 << 10);
    if let Some(bytes) = whole {
        options.segment_bytes = bytes;
        options.max_record_bytes = options.max_record_bytes.min(bytes as usize / 2);
    }
    let opened = Log::open(
        Disk::new(dir),
        options,
        id.cluster_id,
        id.group_id,
        id.node_id,
    );
    Ok(opened?)
}

fn remove(dir: &Path, file: &str) -> Result<(), CliError> {
    let disk = Disk::new(dir);
    let failed = |error| {
        CliError::Message(format!(
            "cannot remove {}: {error}",
            disk.path(file).display()
        ))
    };
    disk.remove(file).map_err(failed)?;
    disk.sync_dir("").map_err(failed)
}

fn report(
    dir: &Path,
    plan: &RepairPlan,
    args: &RepairArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let (lost, files) = match plan {
        RepairPlan::Nothing { reason } => (reason.clone(), Vec::new()),
        RepairPlan::Remove { file, lost } => (lost.clone(), vec![format!("{file}: removed")]),
        RepairPlan::Cut { lost, files } => (lost.clone(), files.clone()),
        RepairPlan::ResetMembers { lost, change } | RepairPlan::Skip { lost, change, .. } => {
            (lost.clone(), vec![change.clone()])
        }
    };
    let done = args.is_confirmed() && !matches!(plan, RepairPlan::Nothing { .. });
    if args.common.json {
        let fields = json!({ "path": dir, "done": done, "lost": lost, "files": files });
        return match plan {
            RepairPlan::Skip { typed, .. } => {
                out.line(typed::add_field(&format!("{fields:#}"), typed.as_deref()))
            }
            _ => out.json(&fields),
        };
    }
    out.line(dir.display())?;
    for file in files {
        out.line(format_args!(
            "  {}{file}",
            if done { "" } else { "planned: " }
        ))?;
    }
    out.line(format_args!("  {lost}"))
}
