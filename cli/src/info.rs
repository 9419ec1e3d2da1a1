//! `log info`: the identity of a directory, a line for each log file, and what the next start does.

use serde_json::{Value, json};
use storage::inspect::{
    HostInspection, Inspection, Outcome, SegmentReport, SegmentState, SmallFile, inspect_with,
};
use storage::{DataLoss, Decision, IdentityFile, MachineFormat};

use crate::out::{self, Output};
use crate::{CliError, CommonArgs, Condition, target, verify};

pub(crate) fn run(args: &CommonArgs, out: &mut Output) -> Result<Condition, CliError> {
    let mut all = Vec::new();
    let groups = target::groups(&args.dir)?;
    let host = target::host(&args.dir, &groups)?;
    let mut condition = target::host_condition(host.as_ref());
    if let Some(host) = host.as_ref().filter(|_| !args.json) {
        host_text(host, out)?;
    }
    let journal = target::journal(&args.dir, &groups)?;
    for dir in groups {
        let inspection = inspect_with(&dir, &journal)?;
        condition = condition.and(verify::condition(&inspection));
        if args.json {
            all.push(as_json(&inspection));
        } else {
            text(
                &inspection,
                host.as_ref().and_then(|it| it.last_opened_by),
                out,
            )?;
        }
    }
    if args.json {
        let host = host.as_ref().map(target::host_json);
        out.json(&json!({ "host": host, "directories": all }))?;
    }
    Ok(condition)
}

fn host_text(host: &HostInspection, out: &mut Output) -> Result<(), CliError> {
    out.line(host.path.display())?;
    if let Some(ids) = host.host.value() {
        let name = match ids.cluster_name.as_str() {
            "" => String::new(),
            name if name == format!("{:#x}", ids.cluster_id) => String::new(),
            name => format!(" ({name})"),
        };
        out.line(format_args!(
            "  cluster {:#x}{name}, node {}, groups: {}",
            ids.cluster_id,
            ids.node_id,
            host.groups.len()
        ))?;
    }
    opened_by(host.last_opened_by, out)?;
    target::host_damage(host, out)
}

fn opened_by(pid: Option<u32>, out: &mut Output) -> Result<(), CliError> {
    match pid {
        Some(pid) => out.wrapped(&format!(
            "  last opened by process {pid}; if it is still running, the files changed while they were read"
        )),
        None => Ok(()),
    }
}

/// `host_opened_by`: the process that was named for the host already.
fn text(
    inspection: &Inspection,
    host_opened_by: Option<u32>,
    out: &mut Output,
) -> Result<(), CliError> {
    out.line(inspection.path.display())?;
    match inspection.identity.value() {
        Some(IdentityFile {
            identity,
            initial_membership,
        }) => {
            out.line(format_args!(
                "  cluster {:#x}, group {}, node {}, incarnation {:#x}",
                identity.cluster_id, identity.group_id, identity.node_id, identity.incarnation
            ))?;
            let MachineFormat {
                kind,
                version,
                service,
            } = identity.machine;
            let service = if service.is_empty() {
                String::new()
            } else {
                format!(", service {:?}", service.as_str())
            };
            out.line(format_args!(
                "  state machine of kind {kind}, version {version}{service}"
            ))?;
            match initial_membership {
                Some(members) => out.wrapped(&format!("  founded by {members}"))?,
                None => out.line("  joined a group that existed")?,
            }
        }
        None => out.line("  identity: cannot be read")?,
    }
    if let Some(members) = inspection
        .effective_membership()
        .filter(|members| members.index > 0)
    {
        let index = members.index;
        let by_reset = if members.forced { ", by a reset" } else { "" };
        out.wrapped(&format!(
            "  members since index {index}{by_reset}: {members}"
        ))?;
    }
    match inspection.vote() {
        Some(vote) => {
            let voted = vote
                .voted_for
                .map_or("no vote".to_owned(), |node| format!("vote for node {node}"));
            out.line(format_args!("  term {}, {voted}", vote.term))?;
        }
        None => out.line("  term and vote: cannot be read")?,
    }
    if let Some(peers) = inspection.peers.value() {
        out.wrapped(&format!("  known peers: {peers}"))?;
    }
    opened_by(
        inspection
            .last_opened_by
            .filter(|pid| Some(*pid) != host_opened_by),
        out,
    )?;
    if inspection.journal_entries > 0 {
        out.line(format_args!(
            "  the journal has {} writes for this group; all that is shown includes them",
            inspection.journal_entries
        ))?;
    }
    for segment in &inspection.segments {
        let decision = decision(inspection, &segment.file);
        out.row(&columns(segment), &remark(segment, decision))?;
    }
    verify::conclusion(inspection, out)
}

/// The name, the records and the size of a segment.
fn columns(segment: &SegmentReport) -> String {
    let mut line = format!("  {:<26} {:<10}", segment.file, state(segment.state));
    if segment.state == SegmentState::InUse {
        let records = if segment.base > segment.last {
            "none".to_owned()
        } else {
            format!("{}..={}", segment.base, segment.last)
        };
        let terms = match (segment.term_runs.first(), segment.term_runs.last()) {
            (Some((first, _)), Some((last, _))) if first != last => {
                format!("terms {first}..={last}")
            }
            (Some((term, _)), _) => format!("term {term}"),
            _ => "no term".to_owned(),
        };
        let used = out::bytes(segment.record_bytes);
        line += &format!(
            " {records:<20} {terms:<14} {used:>10} of {:<10}",
            out::bytes(segment.file_bytes)
        );
    } else {
        line += &format!(" {:>58}", out::bytes(segment.file_bytes));
    }
    line
}

/// How a segment ends, its damage, and what the next start does with it.
fn remark(segment: &SegmentReport, decision: Option<&Decision>) -> String {
    let mut line = String::new();
    if let (SegmentState::InUse, Some(marker)) = (segment.state, segment.marker) {
        let kind = if marker.seal { "sealed" } else { "the end" };
        line += &format!(" {kind}; flushed to {}", marker.flushed_index);
    }
    if let Some(damage) = &segment.damage {
        line += &format!(" BAD at offset {}", damage.offset);
        if let Some(index) = damage.index {
            line += &format!(", index {index}");
        }
        line += &format!(": {}", damage.detail);
        if segment.intact_after > 0 {
            line += &format!(" (intact records up to {} after it)", segment.intact_after);
        }
    }
    if let Some(decision) = decision {
        let text = decision.to_string();
        line += &format!(
            "; next start: {}",
            text.rsplit(": ").next().unwrap_or_default()
        );
    }
    line
}

/// Returns the next start's decision about a file.
fn decision<'a>(inspection: &'a Inspection, file: &str) -> Option<&'a Decision> {
    let Outcome::Opens { decisions, .. } = inspection.next_start() else {
        return None;
    };
    decisions.iter().find(|decision| decision.file == file)
}

fn state(state: SegmentState) -> &'static str {
    match state {
        SegmentState::InUse => "in use",
        SegmentState::Spare => "spare",
        SegmentState::Unfinished => "unfinished",
        SegmentState::Unreadable => "unreadable",
        SegmentState::Unknown => "unknown",
    }
}

/// The JSON object of a directory. Fields may be added, but not removed.
pub(crate) fn as_json(inspection: &Inspection) -> Value {
    let vote = inspection.vote();
    let loss = match &inspection.data_loss {
        SmallFile::Missing => Value::Null,
        small => loss_json(small.value()),
    };
    json!({
        "path": inspection.path,
        "sound": verify::damage(inspection).is_empty(),
        "damage": verify::damage(inspection),
        "journal_entries": inspection.journal_entries,
        "identity": inspection.identity.value().map(|file| json!({
            "cluster": out::hex(file.identity.cluster_id),
            "group": file.identity.group_id,
            "node": file.identity.node_id.0,
            "incarnation": out::hex(file.identity.incarnation),
            "machine": out::machine(file.identity.machine),
            "founding": file.initial_membership.as_ref().map(out::membership),
        })),
        "membership": inspection.effective_membership().map(out::membership),
        "term": vote.map(|vote| vote.term),
        "voted_for": vote.and_then(|vote| vote.voted_for).map(|id| id.0),
        "peers": inspection.peers.value().map(out::members),
        "heal": loss,
        "excluded_by": inspection.excluded.map(|exclusion| exclusion.by.0),
        "last_opened_by": inspection.last_opened_by,
        "segments": inspection.segments.iter().map(|s| segment_json(s, decision(inspection, &s.file))).collect::<Vec<_>>(),
        "next_start": start_json(inspection, inspection.next_start()),
        "alone": start_json(inspection, &inspection.alone),
        "with_peers": start_json(inspection, &inspection.with_peers),
    })
}

fn loss_json(loss: Option<&DataLoss>) -> Value {
    match loss {
        Some(loss) => {
            json!({ "upto": out::upto(loss.upto), "term": loss.term, "vote_lost": loss.vote_lost })
        }
        None => json!({ "upto": null, "term": null, "vote_lost": true }),
    }
}

fn segment_json(segment: &SegmentReport, decision: Option<&Decision>) -> Value {
    let in_use = segment.state == SegmentState::InUse;
    let terms = segment.term_runs.iter();
    json!({
        "file": segment.file,
        "state": state(segment.state),
        "seq": segment.seq,
        "first": in_use.then_some(segment.base),
        "last": in_use.then_some(segment.last),
        "term_before": in_use.then_some(segment.prev_term),
        "terms": terms.map(|(term, first)| json!({ "term": term, "first": first })).collect::<Vec<_>>(),
        "file_bytes": segment.file_bytes,
        "record_bytes": segment.record_bytes,
        "marker": segment.marker.map(|marker| json!({
            "kind": if marker.seal { "seal" } else { "tail" },
            "end": marker.end_index,
            "flushed": marker.flushed_index,
        })),
        "leftovers": segment.leftovers,
        "bad": segment.damage.as_ref().map(|damage| json!({
            "offset": damage.offset,
            "index": damage.index,
            "detail": damage.detail,
        })),
        "intact_behind": segment.intact_after,
        "decision": decision.map(ToString::to_string),
    })
}

fn start_json(inspection: &Inspection, outcome: &Outcome) -> Value {
    if verify::peers_are_unreadable(inspection) {
        return json!({ "starts": false, "reason": "the file `peers` is damaged" });
    }
    match outcome {
        Outcome::Opens {
            first, last, lost, ..
        } => json!({
            "starts": true,
            "first": first,
            "last": last,
            "loses": lost.is_some(),
            "lost_upto": lost.map_or(Value::Null, out::upto),
        }),
        Outcome::Refused(error) => json!({ "starts": false, "reason": error.to_string() }),
        Outcome::Empty => {
            json!({ "starts": true, "first": 1, "last": 0, "loses": false, "lost_upto": null })
        }
    }
}
