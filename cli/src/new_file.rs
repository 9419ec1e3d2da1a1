//! An output file that gets its name only when it is complete, and leaves nothing behind otherwise.
//! Only its owner can read it.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use storage::lock::Mutex;

const MODE: u32 = 0o600;

pub(crate) struct NewFile {
    pub(crate) file: File,
    /// Opens the file meanwhile.
    pub(crate) path: PathBuf,
    /// Whether `path` is a name in the folder. Otherwise the file has none, and the system frees it
    /// however the process ends.
    is_named: bool,
}

impl NewFile {
    /// Begins the file that is to become `name`.
    pub(crate) fn create(name: &Path) -> io::Result<Self> {
        Self::without_name(folder_of(name)).map_or_else(|| Self::with_temporary_name(name), Ok)
    }

    #[cfg(target_os = "linux")]
    fn without_name(folder: &Path) -> Option<Self> {
        use rustix::fs::{Mode, OFlags};
        use std::os::fd::AsRawFd;
        let how = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(folder, how, Mode::from_raw_mode(MODE)).ok()?);
        let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        path.exists().then_some(Self {
            file,
            path,
            is_named: false,
        })
    }

    #[cfg(not(target_os = "linux"))]
    fn without_name(_folder: &Path) -> Option<Self> {
        None
    }

    /// For file systems such as NFS. Only SIGKILL or a power failure leave the file behind.
    fn with_temporary_name(name: &Path) -> io::Result<Self> {
        let mut path = name.as_os_str().to_owned();
        path.push(format!(".part-{}", std::process::id()));
        let path = PathBuf::from(path);
        let mut names = temporary_names();
        if names.is_none() {
            remove_names_on_signal()?;
        }
        let names = names.get_or_insert_default();
        // In a container, an earlier process may have had the same id.
        let _ = fs::remove_file(&path);
        let mut open = OpenOptions::new();
        let new = Self {
            file: open.write(true).create_new(true).mode(MODE).open(&path)?,
            path: path.clone(),
            is_named: true,
        };
        names.insert(path);
        Ok(new)
    }

    /// Gives the file its name, durably. Fails if the name exists. The caller has flushed the file.
    pub(crate) fn publish(self, name: &Path) -> io::Result<()> {
        use rustix::fs::{AtFlags, CWD, linkat};
        match linkat(CWD, &self.path, CWD, name, AtFlags::SYMLINK_FOLLOW) {
            // Not every file system has links.
            Err(_) if self.is_named && !name.exists() => fs::rename(&self.path, name)?,
            linked => linked?,
        }
        self.file.sync_all()?; // Its number of links has changed.
        drop(self);
        File::open(folder_of(name))?.sync_all()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if self.is_named {
            let _ = fs::remove_file(&self.path); // An earlier error is the one to report.
            temporary_names().get_or_insert_default().remove(&self.path);
        }
    }
}

/// The temporary names that exist. `None` until a thread waits for signals.
fn temporary_names() -> MutexGuard<'static, Option<BTreeSet<PathBuf>>> {
    static NAMES: Mutex<Option<BTreeSet<PathBuf>>> = Mutex::new(None);
    NAMES.lock()
}

fn remove_names_on_signal() -> io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    let remove = move || {
        if let Some(signal) = signals.forever().next() {
            let names = temporary_names(); // Held, so that no further file is created.
            for path in names.iter().flatten() {
                let _ = fs::remove_file(path);
            }
            std::process::exit(128 + signal);
        }
    };
    std::thread::Builder::new().spawn(remove).map(drop)
}

pub(crate) fn folder_of(file: &Path) -> &Path {
    let folder = file.parent().filter(|path| !path.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::MetadataExt;
    use std::process::Command;

    use super::*;

    fn count(dir: &Path) -> usize {
        fs::read_dir(dir).expect("listed").count()
    }

    #[test]
    fn a_file_appears_whole_and_private_and_replaces_none() {
        for create in [NewFile::create, NewFile::with_temporary_name] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let name = dir.path().join("backup");
            drop(create(&name).expect("created"));
            assert_eq!(count(dir.path()), 0);
            for text in ["first", "second"] {
                let mut new = create(&name).expect("created");
                new.file.write_all(text.as_bytes()).expect("written");
                assert_eq!(new.publish(&name).is_ok(), text == "first");
            }
            assert_eq!(fs::read(&name).expect("read"), b"first");
            assert_eq!(name.metadata().expect("it is there").mode() & 0o777, MODE);
            assert_eq!(count(dir.path()), 1);
        }
    }

    #[test]
    fn a_signal_removes_a_temporary_name() {
        const FOLDER: &str = "RINGRAFT_TEST_FOLDER";
        if let Some(folder) = std::env::var_os(FOLDER) {
            let create = |name| NewFile::with_temporary_name(&Path::new(&folder).join(name));
            let _new = ["first", "second"].map(create);
            assert_eq!(count(folder.as_ref()), 2);
            signal_hook::low_level::raise(SIGTERM).expect("sent");
            std::thread::sleep(std::time::Duration::from_secs(30));
            return;
        }
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut this_test = Command::new(std::env::current_exe().expect("its path"));
        this_test.arg("a_signal_removes_a_temporary_name");
        let ended = this_test.env(FOLDER, dir.path()).output().expect("it runs");
        assert_eq!(ended.status.code(), Some(128 + SIGTERM));
        assert_eq!(count(dir.path()), 0);
    }
}
