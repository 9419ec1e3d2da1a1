//! Creates files and folders that only their owner can use: a directory holds the whole state of a
//! service.
//!
//! A file or folder that root creates belongs to the owner of the folder that it is in. So a
//! service still opens its directory after an operator has repaired or restored it as root.
//! Existing files and folders keep their modes and owners.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown, lchown};
use std::path::Path;

const FILE_MODE: u32 = 0o600;
const FOLDER_MODE: u32 = 0o700;
/// For the missing parents of a folder, which other programs may share. The umask applies.
const PARENT_MODE: u32 = 0o777;

/// Opens a file for reading and writing, and creates it if it is missing.
pub(super) fn open_or_create(path: &Path, truncate: bool) -> io::Result<fs::File> {
    let mut open = OpenOptions::new();
    open.read(true).write(true).mode(FILE_MODE);
    // Only a new file changes its owner: an existing name may be a link to any file.
    match open.clone().create_new(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            open.create(true).truncate(truncate).open(path)
        }
        Ok(file) => hand_over(path, |user, group| fchown(&file, user, group)).map(|()| file),
        failed => failed,
    }
}

/// Creates a folder and its parents, as far as they are missing.
pub(super) fn create_folder(path: &Path) -> io::Result<()> {
    create_with_parents(path, FOLDER_MODE)
}

fn create_with_parents(path: &Path, mode: u32) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_with_parents(parent, PARENT_MODE)?;
    }
    match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => hand_over(path, |user, group| lchown(path, user, group)),
        Err(_) if path.is_dir() => Ok(()), // Another process was faster.
        failed => failed,
    }
}

/// Gives what root has just created at `path` to the owner of its folder.
fn hand_over(
    path: &Path,
    chown: impl FnOnce(Option<u32>, Option<u32>) -> io::Result<()>,
) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let parent = path.parent().filter(|path| !path.as_os_str().is_empty());
    let folder = fs::metadata(parent.unwrap_or(Path::new(".")))?;
    if folder.uid() == 0 {
        return Ok(());
    }
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match chown(Some(folder.uid()), Some(folder.gid())) {
        // The root of a container, or of a network file system, may be unable to give files away.
        // It runs its own service then.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        done => done,
    }
}
