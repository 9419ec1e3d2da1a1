//! The files of one of ZooKeeper's own servers: snapshots, and the transactions after each in its
//! log.

use std::fs;
use std::path::{Path, PathBuf};

use crate::migration::transactions::{self, Data};
use crate::migration::{compression, snapshot};

/// A file, by the first zxid that it may have.
type Numbered = (i64, PathBuf);

#[derive(Debug)]
pub(super) struct Files {
    snapshots: Vec<Numbered>,
    logs: Vec<Numbered>,
    /// Files with a suffix that ZooKeeper does not write, such as `log.5.bak`. They are not read.
    copies: Vec<Numbered>,
}

/// The directory with the transactions that belong to the snapshots in `data_dir`: that one, or the
/// `dataLogDir` of a configuration.
///
/// # Errors
/// Both have transactions; or neither has, and the snapshot is not known to be all there is.
pub fn find_log_dir(data_dir: &Path, configured: Option<&Path>) -> Result<PathBuf, String> {
    let from = data_dir.display();
    let has_logs = |dir: &Path| numbered(dir, "log").map(|logs| !logs.is_empty());
    let has_own = has_logs(data_dir)?;
    let other = configured.filter(|dir| dir.canonicalize().ok() != data_dir.canonicalize().ok());
    // The configuration may name a new directory, which nothing has created.
    let is_missing = |dir: &Path| matches!(dir.join("version-2").try_exists(), Ok(false));
    match other {
        Some(dir) if !is_missing(dir) && has_logs(dir)? => {
            if has_own {
                Err(format!(
                    "{from} and the dataLogDir {} both have version-2/log.*. Name the one that ZooKeeper wrote last with --log",
                    dir.display()
                ))
            } else {
                Ok(dir.into())
            }
        }
        _ if has_own => Ok(data_dir.into()),
        None if is_export(data_dir)? => Ok(data_dir.into()),
        _ => Err(without_log(data_dir, other.unwrap_or(data_dir))),
    }
}

/// Whether a directory is like one of `export`, with one snapshot and nothing else. ZooKeeper's own
/// servers begin with `snapshot.0`.
fn is_export(dir: &Path) -> Result<bool, String> {
    let files = fs::read_dir(dir.join("version-2")).map_or(0, Iterator::count);
    Ok(files == 1 && matches!(numbered(dir, "snapshot")?[..], [(1.., _)]))
}

fn without_log(data_dir: &Path, log_dir: &Path) -> String {
    format!(
        "{}: no log.* in version-2, so the changes after the newest snapshot would be lost. Name ZooKeeper's dataLogDir with --log. To \
         import the snapshot alone, use --log {}",
        log_dir.display(),
        data_dir.display()
    )
}

/// Whether a `dataDir` has snapshots or logs of ZooKeeper's own server. Scripts make an empty
/// `version-2`, too.
pub(super) fn has_data(data_dir: &Path) -> bool {
    match fs::read_dir(data_dir.join("version-2")) {
        Ok(files) => files.flatten().any(|file| {
            let name = file.file_name().to_string_lossy().into_owned();
            name.starts_with("snapshot.") || name.starts_with("log.")
        }),
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
    }
}

impl Files {
    /// `needs_snapshot`: a log alone is refused.
    pub(super) fn find(
        data_dir: &Path,
        log_dir: &Path,
        needs_snapshot: bool,
    ) -> Result<Self, String> {
        let [snapshots, of_snapshots] = list(data_dir, "snapshot")?;
        let [logs, of_logs] = list(log_dir, "log")?;
        let files = Self {
            snapshots,
            logs,
            copies: [of_snapshots, of_logs].concat(),
        };
        if files.snapshots.is_empty() && (needs_snapshot || files.logs.is_empty()) {
            return Err(format!(
                "{}: no snapshot.* in version-2. Name the dataDir of a server that has run with --from. If its log has every change \
                 since its first start, set snapshot.trust.empty=true",
                data_dir.display()
            ));
        }
        if files.logs.is_empty() {
            if log_dir.canonicalize().ok() != data_dir.canonicalize().ok() {
                return Err(without_log(data_dir, log_dir));
            }
            tracing::warn!(dir = %data_dir.display(), "no log of transactions: only a snapshot is imported");
        }
        Ok(files)
    }

    /// Reads the newest snapshot that is complete, and applies all later transactions.
    pub(super) fn read(&self) -> Result<Data, String> {
        if self.snapshots.is_empty() {
            return self.replay(Data::initial());
        }
        let mut first = None;
        for (zxid, file) in self.snapshots.iter().rev() {
            match self.read_from(*zxid, file) {
                Ok(data) => return Ok(data),
                Err(why) => {
                    tracing::warn!("snapshot not used: {why}");
                    first.get_or_insert(why);
                }
            }
        }
        Err(first.unwrap_or_default()
            + ". The files of another server may be whole: name them with --from and --log")
    }

    fn read_from(&self, zxid: i64, file: &Path) -> Result<Data, String> {
        let bytes = content(file)?;
        let data =
            snapshot::read(&bytes, zxid).map_err(|why| format!("{}: {why}", file.display()))?;
        drop(bytes);
        tracing::info!(file = %file.display(), nodes = data.nodes.len(), "snapshot read");
        self.replay(data)
            .map_err(|why| format!("after {}: {why}", file.display()))
    }

    fn replay(&self, mut data: Data) -> Result<Data, String> {
        // The last log that begins before the end of the snapshot has transactions after it as
        // well.
        let from = self
            .logs
            .partition_point(|(first, _)| *first <= data.zxid.saturating_add(1));
        for (_, file) in &self.logs[from.saturating_sub(1)..] {
            let applied = transactions::replay(&content(file)?, &mut data)
                .map_err(|why| format!("{}: {why}", file.display()))?;
            tracing::info!(file = %file.display(), applied, "log read");
        }
        let mut others = self.snapshots.iter().chain(&self.copies);
        if let Some((_, later)) = others.find(|(zxid, _)| data.zxid < *zxid) {
            return Err(format!(
                "the log ends at {:#x}, and {} has later changes but was not used. To import without them, move that file away",
                data.zxid,
                later.display()
            ));
        }
        for (_, file) in &self.copies {
            tracing::warn!(file = %file.display(), "file not read: ZooKeeper writes no such name");
        }
        data.finish()?;
        Ok(data)
    }
}

fn content(file: &Path) -> Result<Vec<u8>, String> {
    compression::read(file).map_err(|error| format!("{}: {error}", file.display()))
}

/// The files `kind.ZXID` of a data directory, in the order of their numbers.
fn numbered(dir: &Path, kind: &str) -> Result<Vec<Numbered>, String> {
    list(dir, kind).map(|[own, _]| own)
}

/// Lists the files `kind.ZXID`, and the files that have a foreign suffix after such a name.
fn list(dir: &Path, kind: &str) -> Result<[Vec<Numbered>; 2], String> {
    let dir = dir.join("version-2");
    let failed = |error| {
        format!(
            "{}: {error}. --from and --log name the directories above version-2",
            dir.display()
        )
    };
    let (mut own, mut copies) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(&dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let rest = name.strip_prefix(&format!("{kind}.")).unwrap_or_default();
        let end = rest.find(|char: char| !char.is_alphanumeric());
        let (number, suffix) = rest.split_at(end.unwrap_or(rest.len()));
        let is_known = |suffix| compression::SUFFIXES.contains(&suffix);
        let is_own = suffix.is_empty() || suffix.strip_prefix('.').is_some_and(is_known);
        match i64::from_str_radix(number, 16) {
            Ok(zxid) if is_own && !path.is_dir() => own.push((zxid, path)),
            Ok(zxid) => copies.push((zxid, path)),
            Err(_) => {}
        }
    }
    own.sort();
    Ok([own, copies])
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/zookeeper-3.8");

    /// Reads the files, and returns digests of their data.
    fn digests(files: &Files) -> Result<Vec<(String, u64)>, String> {
        let data = files.read()?;
        let nodes = data.nodes.iter();
        let digests = nodes.map(|(key, node)| (key.clone(), node.digest(key)));
        assert_eq!((data.zxid, data.sessions.len()), (0x32, 1));
        Ok(digests.collect())
    }

    #[test]
    fn an_older_snapshot_and_the_log_lead_to_the_same_state() {
        let (golden, dir) = (Path::new(GOLDEN), tempfile::tempdir().expect("a directory"));
        let all = Files::find(golden, golden, true).expect("files");
        let newest = digests(&all).expect("a state");

        let copies = dir.path().join("version-2");
        fs::create_dir(&copies).expect("a new directory");
        for (_, file) in all.snapshots.iter().chain(&all.logs) {
            fs::copy(file, copies.join(file.file_name().expect("a name"))).expect("a copy");
        }
        let damage = |name: &str| {
            let mut bytes = fs::read(copies.join(name)).expect("a file");
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(copies.join(name), bytes).expect("a writable file");
        };
        damage("snapshot.2d");
        let copied = Files::find(dir.path(), dir.path(), true).expect("files");
        assert_eq!(
            digests(&copied).expect("the older snapshot is used"),
            newest
        );

        damage("log.13");
        let why = digests(&copied).expect_err("the log is needed");
        assert!(why.contains("snapshot.2d"), "{why}");
        fs::remove_file(copies.join("log.13")).expect("a file");
        let copied = Files::find(dir.path(), dir.path(), true).expect("files");
        digests(&copied).expect_err("transactions are missing");
        fs::remove_file(copies.join("log.2f")).expect("a file");
        let copied = Files::find(dir.path(), dir.path(), true).expect("files");
        digests(&copied).expect_err("the older snapshot is not all there was");
    }

    #[test]
    fn the_log_is_found_or_the_import_is_refused() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = |name: &str, files: &[&str]| {
            let dir = root.path().join(name);
            fs::create_dir_all(dir.join("version-2")).expect("a new directory");
            for file in files {
                fs::write(dir.join("version-2").join(file), "").expect("a file");
            }
            dir
        };
        let both = dir("both", &["snapshot.0", "log.1"]);
        let (snapshots, logs) = (
            dir("snapshots", &["snapshot.0", "snapshot.9"]),
            dir("logs", &["log.1"]),
        );
        let (young, exported) = (
            dir("young", &["snapshot.0"]),
            dir("exported", &["snapshot.9"]),
        );
        let (empty, missing) = (dir("empty", &[]), root.path().join("missing"));
        for (from, configured, found) in [
            (&both, None, Some(&both)),
            (&both, Some(&both.join(".")), Some(&both)),
            (&both, Some(&missing), Some(&both)),
            (&both, Some(&logs), None),
            (&snapshots, Some(&logs), Some(&logs)),
            (&snapshots, Some(&empty), None),
            (&snapshots, None, None),
            (&young, None, None),
            (&exported, None, Some(&exported)),
            (&exported, Some(&missing), None),
        ] {
            let dir = find_log_dir(from, configured.map(|dir| &**dir));
            assert_eq!(dir.as_ref().ok(), found, "{from:?}, {configured:?}");
            assert!(dir.err().is_none_or(|why| why.contains("--log")));
        }
        Files::find(&snapshots, &empty, true).expect_err("another directory than that of the log");
        Files::find(&snapshots, &snapshots, true).expect("the snapshot alone");
    }
}
