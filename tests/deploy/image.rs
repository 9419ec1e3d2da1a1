//! The image as its Dockerfile describes it: a folder with the programs that it copies, its user
//! and its health check. The libraries of this machine stand for those of the base image.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use test_support::tools::run;

/// The name by which the other files refer to the image.
pub const NAME: &str = "ringraft:local";
/// Where the build stage leaves the programs.
const BUILT: &str = "/built/";

pub struct Image {
    /// The root folder. It lies in memory that only the sandbox sees, and is never removed: it has
    /// mounts of this machine's folders.
    pub root: PathBuf,
    /// Ids of the user and the group.
    pub user: (u32, u32),
    /// The only folder that belongs to that user.
    pub data: String,
    pub health_check: Vec<String>,
}

impl Image {
    /// `programs`: the folder in which Cargo has built them.
    pub fn build(programs: &Path) -> Self {
        let text = crate::read("Dockerfile").replace("\\\n", " ");
        assert!(text.contains(&format!("-t {NAME} ")));
        let (build, last) = text.rsplit_once("\nFROM ").expect("two stages");
        let command = instruction(build, "RUN");
        assert!(command.contains("cargo build --profile dist --locked "));
        let target = format!("target={}/target,", instruction(build, "WORKDIR"));
        assert!(command.contains(&target) && command.contains("&& cd target/dist "));
        let (cargo, built) = command.split_once(BUILT).expect("the built programs");

        run(&["mount", "-t", "tmpfs", "-o", "mode=755", "deploy", "/run"]).expect("a mount");
        let root = PathBuf::from("/run/image");
        let copy: Vec<&str> = instruction(last, "COPY").split_whitespace().collect();
        let ["--from=build", sources @ .., to] = &copy[..] else {
            panic!("COPY {copy:?} is not from the build stage");
        };
        for source in sources {
            let name = source.strip_prefix(BUILT).expect("a built program");
            let suffix = if name == "ringraft" { "-cli" } else { "" };
            let package = format!("-p {name}{suffix} ");
            assert!(cargo.contains(&package), "{name} is not built");
            assert!(built.split(' ').any(|it| it == name), "{name} is not kept");
            bind(&programs.join(name), &root, &format!("{to}{name}"), "ro");
        }
        for folder in ["/usr/lib", "/usr/lib64", "/lib", "/lib64", "/proc"] {
            match fs::read_link(folder) {
                Ok(target) => symlink(target, root.join(&folder[1..])).expect("a link"),
                Err(_) if Path::new(folder).exists() => bind(folder.as_ref(), &root, folder, "ro"),
                Err(_) => {}
            }
        }

        let (uid, gid) = instruction(last, "USER").split_once(':').expect("UID:GID");
        let user = (uid.parse().expect("an id"), gid.parse().expect("an id"));
        assert_ne!(user.0, 0, "the image runs as root");
        let install = format!("install -d -o {uid} -g {gid} ");
        let data = instruction(last, "RUN").strip_prefix(&install);
        let (_, check) = (instruction(last, "HEALTHCHECK").split_once("CMD")).expect("a command");
        Self {
            root,
            user,
            data: data.expect("a folder of the user").into(),
            health_check: serde_json::from_str(check).expect("a list of words"),
        }
    }
}

/// Returns the arguments of the only instruction with this name.
fn instruction<'a>(stage: &'a str, name: &str) -> &'a str {
    let lines = stage.lines().filter_map(|line| line.split_once(' '));
    let found: Vec<_> = lines.filter(|(first, _)| *first == name).collect();
    assert_eq!(found.len(), 1, "instructions {name}");
    found[0].1.trim()
}

/// Makes a file or a folder appear at `path` below `root`. `access`: `ro` or `rw`.
pub fn bind(source: &Path, root: &Path, path: &str, access: &str) {
    let target = root.join(path.trim_start_matches('/'));
    if source.is_dir() {
        fs::create_dir_all(&target).expect("a mount point");
    } else {
        fs::create_dir_all(target.parent().expect("a folder")).expect("a folder");
        fs::write(&target, "").expect("a mount point");
    }
    let [source, target] = [source, &target].map(|path| path.to_str().expect("UTF-8"));
    run(&["mount", "--bind", "-o", access, source, target]).expect("a mount");
}
