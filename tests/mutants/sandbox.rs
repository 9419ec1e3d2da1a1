//! A copy of the source tree in which bugs are planted, with build directories of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Sandbox {
    /// Has the tree, the builds and the logs.
    pub dir: PathBuf,
    tree: PathBuf,
}

/// The original contents of the changed files.
pub struct Planted(Vec<(PathBuf, String)>);

impl Planted {
    pub fn remove(self) -> Result<(), String> {
        self.0.iter().try_for_each(|(path, text)| write(path, text))
    }
}

impl Sandbox {
    /// Copies the source tree: all files that git does not ignore.
    pub fn new(root: &Path, dir: PathBuf) -> Result<Self, String> {
        let tree = dir.join("tree");
        let known = Command::new("git")
            .args([
                "ls-files",
                "-z",
                "--cached",
                "--others",
                "--exclude-standard",
            ])
            .current_dir(root)
            .output()
            .map_err(|e| format!("git ls-files: {e}"))?;
        if !known.status.success() {
            let error = String::from_utf8_lossy(&known.stderr).into_owned();
            return Err(format!("git ls-files: {error}"));
        }
        let known = String::from_utf8_lossy(&known.stdout);
        let mut kept = Vec::new();
        for name in known.split_terminator('\0') {
            let (from, to) = (root.join(name), tree.join(name));
            // The file was deleted but is still in the index.
            let Ok(bytes) = fs::read(&from) else { continue };
            // Unchanged files keep their modification time, so that cargo does not rebuild them.
            if fs::read(&to).ok().as_ref() != Some(&bytes) {
                let folder = to.parent().expect("every file has a parent");
                fs::create_dir_all(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
                fs::write(&to, bytes).map_err(|e| format!("{}: {e}", to.display()))?;
            }
            kept.push(to);
        }
        if kept.is_empty() {
            return Err(format!("git lists no files in {}", root.display()));
        }
        remove_others(&tree, &kept).map_err(|e| format!("{}: {e}", tree.display()))?;
        fs::create_dir_all(dir.join("logs")).map_err(|e| format!("{}: {e}", dir.display()))?;
        Ok(Self { dir, tree })
    }

    pub fn log(&self, name: &str) -> PathBuf {
        self.dir.join("logs").join(format!("{name}.log"))
    }

    pub fn tree(&self) -> &Path {
        &self.tree
    }

    /// Writes the changed files into the copy.
    pub fn plant(&self, changed: &[(PathBuf, String)]) -> Result<Planted, String> {
        let mut before = Vec::new();
        for (path, text) in changed {
            let old = fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
            before.push((path.clone(), old));
            write(path, text)?;
        }
        Ok(Planted(before))
    }
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|e| format!("{}: {e}", path.display()))
}

/// Removes files that an earlier copy has left behind.
fn remove_others(folder: &Path, kept: &[PathBuf]) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_others(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
