//! `log verify`: whether a directory is sound, and its damage if not.

use serde_json::json;
use storage::inspect::{Inspection, Outcome, SmallFile, inspect_with};

use crate::out::{self, Output};
use crate::{CliError, CommonArgs, Condition, target};

pub(crate) fn run(args: &CommonArgs, out: &mut Output) -> Result<Condition, CliError> {
    let mut all = Vec::new();
    let groups = target::groups(&args.dir)?;
    let host = target::host(&args.dir, &groups)?;
    let mut overall = target::host_condition(host.as_ref());
    if let Some(host) = host
        .as_ref()
        .filter(|host| !args.json && !host.damage.is_empty())
    {
        out.line(host.path.display())?;
        target::host_damage(host, out)?;
    }
    let journal = target::journal(&args.dir, &groups)?;
    for dir in groups {
        let inspection = inspect_with(&dir, &journal)?;
        overall = overall.and(condition(&inspection));
        if args.json {
            let damage = damage(&inspection);
            all.push(json!({
                "path": inspection.path,
                "sound": damage.is_empty(),
                "damage": damage,
                "notes": inspection.remarks(),
            }));
        } else {
            out.line(inspection.path.display())?;
            conclusion(&inspection, out)?;
        }
    }
    if args.json {
        let host = host.as_ref().map(target::host_json);
        out.json(&json!({ "host": host, "directories": all }))?;
    }
    Ok(overall)
}

/// The damage of the log, the snapshots and the feed, one line each.
pub(crate) fn damage(inspection: &Inspection) -> Vec<String> {
    [inspection.damage(), inspection.lost_feed_records.clone()].concat()
}

pub(crate) fn condition(inspection: &Inspection) -> Condition {
    if damage(inspection).is_empty() {
        Condition::Sound
    } else {
        Condition::Damaged
    }
}

/// Prints the condition of a directory: remarks, damage, and what the next start does.
pub(crate) fn conclusion(inspection: &Inspection, out: &mut Output) -> Result<(), CliError> {
    for line in inspection.remarks() {
        out.line(format_args!("  note: {line}"))?;
    }
    let damage = damage(inspection);
    if damage.is_empty() {
        return match &inspection.alone {
            Outcome::Opens { first, last, .. } => {
                out.line(format_args!("  SOUND: {}", out::records(*first, *last)))
            }
            _ => out.line("  SOUND: no log yet"),
        };
    }
    for line in &damage {
        out.line(format_args!("  DAMAGED: {line}"))?;
    }
    if peers_are_unreadable(inspection) {
        return out.line("  the node does not start while the file `peers` is damaged");
    }
    let next = outcome(inspection.next_start());
    out.line(format_args!("  next start: {next}"))
}

/// Whether the file `peers` is damaged. No node opens such a directory, even if the log is sound.
pub(crate) fn peers_are_unreadable(inspection: &Inspection) -> bool {
    !matches!(inspection.peers, SmallFile::Missing) && inspection.peers.value().is_none()
}

fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Opens {
            first, last, lost, ..
        } => {
            let records = out::records(*first, *last);
            match lost {
                None => format!("the node starts with {records}"),
                Some(u64::MAX) => format!(
                    "the node starts with {records}; it campaigns only after recovering what it lost, an unknown number of records"
                ),
                Some(upto) => {
                    format!(
                        "the node starts with {records}; it campaigns only after recovering those up to {upto}"
                    )
                }
            }
        }
        Outcome::Refused(_) => "the node does not start".to_owned(),
        Outcome::Empty => "the node starts with a new log".to_owned(),
    }
}
