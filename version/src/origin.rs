//! Finds the commit that a package is from. It reads git's files itself: `cargo install --git`
//! works without the program `git`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of digits in an abbreviated commit hash.
const DIGITS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Origin {
    pub(crate) commit: Option<String>,
    /// Existing files, of which one changes or goes when the commit changes.
    pub(crate) files: Vec<PathBuf>,
}

impl Origin {
    /// `package`: the folder of its manifest.
    pub(crate) fn of(package: &Path) -> Self {
        if let Some(info) = read(&package.join(".cargo_vcs_info.json")) {
            let hash = info.split('"').skip_while(|word| *word != "sha1").nth(2);
            let is_modified = info.contains(r#""dirty": true"#);
            return Self {
                commit: hash.and_then(|hash| describe(hash, is_modified)),
                files: Vec::new(),
            };
        }
        // A repository further up is that of another project, which has a copy of this one.
        let is_root = |dir: &&Path| dir.join("ringbuf/Cargo.toml").is_file();
        let root = package.ancestors().find(is_root);
        root.and_then(Self::of_clone).unwrap_or_default()
    }

    fn of_clone(root: &Path) -> Option<Self> {
        // A further working tree has a file that names its folder, and shares the branches.
        let own = match read(&root.join(".git")) {
            Some(link) => root.join(link.strip_prefix("gitdir: ")?),
            None => root.join(".git"),
        };
        let common = own.join(read(&own.join("commondir")).unwrap_or_default());
        let mut files = vec![own.join("HEAD"), own.join("logs/HEAD")];
        let mut hash = read(&files[0])?;
        if let Some(branch) = hash.strip_prefix("ref: ") {
            let (loose, packed) = (common.join(branch), common.join("packed-refs"));
            hash = read(&loose).or_else(|| {
                let list = read(&packed)?;
                let mut lines = list.lines().filter_map(|line| line.split_once(' '));
                Some(lines.find(|(_, name)| *name == branch)?.0.to_owned())
            })?;
            files.push(if loose.is_file() { loose } else { packed });
        }
        files.retain(|file| file.is_file());
        let mut status = Command::new("git");
        status.args(["--no-optional-locks", "status", "--porcelain", "-uno"]);
        let status = status.current_dir(root).output();
        let commit = describe(&hash, status.is_ok_and(|it| !it.stdout.is_empty()));
        Some(Self { commit, files })
    }
}

fn read(path: &Path) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

fn describe(hash: &str, is_modified: bool) -> Option<String> {
    let is_hash = hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    let short = hash.get(..DIGITS).filter(|_| is_hash)?;
    let suffix = if is_modified { ", modified" } else { "" };
    Some(format!("{short}{suffix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn git(dir: &Path, words: &str) -> String {
        let mut git = Command::new("git");
        git.args("-c user.name=a -c user.email=a@b -c commit.gpgsign=false".split(' '));
        let output = git.args(words.split(' ')).current_dir(dir).output();
        let output = output.expect("git runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn add_package(root: &Path) -> PathBuf {
        let package = root.join("ringbuf");
        fs::create_dir_all(&package).expect("created");
        fs::write(package.join("Cargo.toml"), "").expect("written");
        package
    }

    #[test]
    fn each_form_of_a_clone_has_its_commit_and_a_file_that_shows_the_next() {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, other) = (dir.path(), dir.path().join("other"));
        let package = add_package(root);
        git(root, "init");
        git(root, "add .");
        let check = |root: &Path| {
            let origin = Origin::of(&root.join("ringbuf"));
            assert_eq!(origin.commit, Some(git(root, "rev-parse --short=8 HEAD")));
            let contents = || Vec::from_iter(origin.files.iter().map(|file| read(file)));
            let before = contents();
            git(root, "commit --allow-empty -m next");
            assert_ne!(contents(), before);
        };
        assert_eq!(Origin::of(&package).commit, None);
        git(root, "commit -m first");
        check(root);
        for change in ["pack-refs --all", "checkout --detach"] {
            git(root, change);
            check(root);
        }
        git(root, "worktree add other");
        check(&other);

        fs::write(package.join("Cargo.toml"), "changed").expect("written");
        let commit = Origin::of(&package).commit.expect("a commit");
        assert!(commit.ends_with(", modified"), "{commit}");
        let copy = add_package(&root.join("vendor"));
        assert_eq!(Origin::of(&copy).commit, None);
    }

    #[test]
    fn a_published_package_has_the_commit_that_cargo_has_noted() {
        let dir = tempfile::tempdir().expect("a directory");
        let info = r#"{ "git": { "sha1": "0123abcdef" }, "path_in_vcs": "cli" }"#;
        fs::write(dir.path().join(".cargo_vcs_info.json"), info).expect("written");
        assert_eq!(Origin::of(dir.path()).commit.as_deref(), Some("0123abcd"));
    }
}
