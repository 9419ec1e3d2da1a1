//! `snapshot info` and `snapshot verify`: verify the checksums of every snapshot.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use storage::inspect::{self, SnapshotReport};

use crate::out::{self, Output};
use crate::{CliError, CommonArgs, Condition, backup, target};

pub(crate) fn run(args: &CommonArgs, all: bool, out: &mut Output) -> Result<Condition, CliError> {
    if args.dir.as_os_str() == backup::STREAM && !args.dir.exists() {
        return Err(CliError::Message(
            "`ringraft snapshot` does not read standard input. Save the backup to a file, and name that".into(),
        ));
    }
    let (dirs, only) = if args.dir.is_file() {
        match of_file(&args.dir)? {
            None => return backup::show(&args.dir, args.json, out),
            Some((dir, only)) => (vec![dir], Some(only)),
        }
    } else {
        (target::groups(&args.dir)?, None)
    };
    let mut condition = Condition::Sound;
    let mut found = Vec::new();
    for dir in dirs {
        let mut snapshots = inspect::snapshots(&dir)?;
        snapshots.retain(|snapshot| only.as_ref().is_none_or(|only| *only == snapshot.file));
        if let (Some(only), true) = (&only, snapshots.is_empty()) {
            let dir = dir.display();
            return Err(CliError::Message(format!(
                "{only} is not a snapshot of {dir}"
            )));
        }
        if snapshots.iter().any(|snapshot| snapshot.read.is_err()) {
            condition = Condition::Damaged;
        }
        if args.json {
            let snapshots: Vec<_> = snapshots.iter().map(as_json).collect();
            let aside = inspect::snapshots_set_aside(&dir)?;
            found.push(json!({ "path": dir, "snapshots": snapshots, "set_aside": aside }));
            continue;
        }
        out.line(dir.display())?;
        for snapshot in snapshots
            .iter()
            .filter(|snapshot| all || snapshot.read.is_err())
        {
            out.line(format_args!("  {}", line(snapshot)))?;
        }
        for file in inspect::snapshots_set_aside(&dir)? {
            out.line(format_args!("  note: {}", inspect::set_aside(&file)))?;
        }
        let bad = snapshots.iter().filter(|snapshot| snapshot.read.is_err());
        let (bad, of) = (bad.count(), snapshots.len());
        out.line(match (bad, of) {
            (_, 0) => "  no snapshot".to_owned(),
            (0, of) => format!("  SOUND: {of} of {of} {}", out::BY_CHECKSUMS),
            (bad, of) => format!("  DAMAGED: {bad} of {of}"),
        })?;
    }
    if args.json {
        out.json(&json!({ "directories": found }))?;
    }
    Ok(condition)
}

/// The group directory that a snapshot file belongs to, and its path there; `None` for a backup.
fn of_file(file: &Path) -> Result<Option<(PathBuf, String)>, CliError> {
    let whole = std::fs::canonicalize(file)
        .map_err(|error| CliError::Message(format!("cannot read {}: {error}", file.display())))?;
    let name = whole.file_name().and_then(|name| name.to_str());
    let folder = whole.parent().filter(|folder| folder.ends_with("snap"));
    let place = name.zip(folder.and_then(Path::parent));
    Ok(place.map(|(name, group)| (group.to_owned(), format!("snap/{name}"))))
}

fn line(snapshot: &SnapshotReport) -> String {
    let id = snapshot.id;
    let mut line = format!(
        "{}  index {}, term {}, {}",
        snapshot.file,
        id.index,
        id.term,
        out::bytes(id.bytes)
    );
    line += &match &snapshot.read {
        Ok(meta) => format!(", members {}, sound", meta.membership),
        Err(error) => format!(" BAD: {error}"),
    };
    line
}

fn as_json(snapshot: &SnapshotReport) -> Value {
    let meta = snapshot.read.as_ref().ok();
    json!({
        "file": snapshot.file,
        "index": snapshot.id.index,
        "term": snapshot.id.term,
        "bytes": snapshot.id.bytes,
        "digest": out::hex(snapshot.id.digest),
        "time_us": meta.map(|meta| meta.time_us),
        "membership": meta.map(|meta| out::membership(&meta.membership)),
        "machine": meta.map(|meta| out::machine(meta.machine)),
        "sound": meta.is_some(),
        "checked": "checksums",
        "bad": snapshot.read.as_ref().err().map(ToString::to_string),
    })
}
