//! The manifest of a folder of backups. It is written last, and its name says whether the backup is
//! *whole*: it has every group, each with every command that was acknowledged before it began.
//! A folder without a manifest is an interrupted backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use net::ClusterUid;
use serde_json::{Value, json};
use storage::Backup;

use crate::CliError;
use crate::new_file::NewFile;
use crate::out;

pub(super) const WHOLE: &str = "manifest.json";
const PARTIAL: &str = "partial.json";

pub(super) fn file_of(folder: &Path, group: u32) -> PathBuf {
    folder.join(format!("group-{group}.backup"))
}

/// The shortcomings of a backup.
#[derive(Default)]
pub(super) struct Gaps {
    /// The groups without a file.
    pub(super) missing: BTreeSet<u32>,
    /// A sentence for each shortcoming; none for a whole backup.
    pub(super) reasons: Vec<String>,
}

pub(super) struct Manifest {
    /// The digest of each group's file.
    pub(super) digests: BTreeMap<u32, String>,
    /// The uid of the cluster. A backup of 0.1.5 has none.
    pub(super) uid: ClusterUid,
    pub(super) gaps: Gaps,
}

/// Removes the manifest of an earlier attempt, durably, before its files change.
pub(super) fn remove_partial(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(PARTIAL)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(folder)?.sync_all()),
    }
}

pub(super) fn write(
    folder: &Path,
    made: &BTreeMap<u32, Backup>,
    uid: ClusterUid,
    gaps: &Gaps,
) -> io::Result<()> {
    let groups = made.iter().map(|(group, backup)| {
        json!({ "group": group, "index": backup.last.index, "digest": out::hex(backup.digest) })
    });
    let mut manifest = json!({ "version": 1, "uid": uid.0, "groups": Vec::from_iter(groups) });
    let mut name = folder.join(WHOLE);
    if !gaps.reasons.is_empty() {
        manifest["missing"] = json!(gaps.missing);
        manifest["reasons"] = json!(gaps.reasons);
        name = folder.join(PARTIAL);
    }
    let mut new = NewFile::create(&name)?;
    new.file.write_all(format!("{manifest:#}\n").as_bytes())?;
    new.file.sync_all()?;
    new.publish(&name)
}

pub(super) fn read(folder: &Path) -> Result<Manifest, CliError> {
    let partial = Some(folder.join(PARTIAL)).filter(|path| path.exists());
    let path = partial.unwrap_or_else(|| folder.join(WHOLE));
    let shown = path.display();
    let bytes = fs::read(&path).map_err(|error| {
        CliError::Message(format!(
            "cannot read {shown}: {error}. If `backup --all` was interrupted, repeat it, or restore single files without --all"
        ))
    })?;
    let damaged = || CliError::Message(format!("{shown} is damaged, or of a later release"));
    parse(&bytes).ok_or_else(damaged)
}

fn parse(bytes: &[u8]) -> Option<Manifest> {
    let manifest: Value = serde_json::from_slice(bytes).ok()?;
    let groups = manifest["groups"].as_array();
    let groups = groups.filter(|_| manifest["version"] == 1)?.iter();
    let entry = |entry: &Value| {
        let group = entry["group"].as_u64()?.try_into().ok()?;
        Some((group, entry["digest"].as_str()?.to_owned()))
    };
    let list = |name: &str| manifest.get(name).cloned().unwrap_or(json!([]));
    Some(Manifest {
        digests: groups.map(entry).collect::<Option<_>>()?,
        uid: ClusterUid(manifest.get("uid").map_or(Some(0), Value::as_u64)?),
        gaps: Gaps {
            missing: serde_json::from_value(list("missing")).ok()?,
            reasons: serde_json::from_value(list("reasons")).ok()?,
        },
    })
}
