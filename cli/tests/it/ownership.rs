//! Tests of the permissions and owners of the files that the tool and a node create.

use std::os::unix::fs::{MetadataExt, chown};

use super::backup::{NEW, says};
use super::*;

const NOBODY: u32 = 65534;

/// `dir` and everything below it.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(dir).into_iter().flatten().flatten();
    let below = below.flat_map(|entry| tree(&entry.path()));
    below.chain([dir.to_owned()]).collect()
}

#[test]
fn a_backup_and_a_new_directory_are_private() {
    let (node, dir) = (Node::new(), tempfile::tempdir().expect("created"));
    let [file, new] = ["file", "new"].map(|name| dir.path().join(name).display().to_string());
    says(
        &[
            "backup",
            "--data",
            &node.group().display().to_string(),
            &file,
        ],
        0,
    );
    says(&["restore", &file, &new, "--id", "1", "--members", NEW], 0);
    let made = [tree(file.as_ref()), tree(new.as_ref()), tree(&node.group())].concat();
    for path in made {
        let mode = path.metadata().expect("it is there").mode();
        assert_eq!(mode & 0o077, 0, "{path:?} has mode {mode:o}");
    }
}

#[test]
fn what_root_repairs_or_restores_belongs_to_the_owner_of_the_directory() {
    let (node, dir) = (
        Node::bootstrapped_by(Some(three())),
        tempfile::tempdir().expect("created"),
    );
    let give = |path: &PathBuf| chown(path, Some(NOBODY), Some(NOBODY)).is_ok();
    if ![tree(node.data.path()), tree(dir.path())]
        .concat()
        .iter()
        .all(give)
    {
        test_support::skip::skip("it needs root");
        return;
    }
    fs::remove_file(node.group().join("LOCK")).expect("removed");
    node.text(&["repair", "--unsafe-reset-members", "--yes"], 0);
    let [file, new] = ["file", "new"].map(|name| dir.path().join(name).display().to_string());
    says(
        &[
            "backup",
            "--data",
            &node.group().display().to_string(),
            &file,
        ],
        0,
    );
    says(&["restore", &file, &new, "--id", "1", "--members", NEW], 0);
    for path in [tree(node.data.path()), tree(new.as_ref())].concat() {
        let found = path.metadata().expect("it is there");
        assert_eq!((found.uid(), found.gid()), (NOBODY, NOBODY), "{path:?}");
    }
}
