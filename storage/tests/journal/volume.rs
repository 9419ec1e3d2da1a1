//! A file system in an image on a loop device. Data that it has not written to the device is
//! missing in a copy of the image.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::skip::skip;

/// How a file system is made and mounted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kind {
    pub(crate) mkfs: &'static [&'static str],
    pub(crate) options: &'static str,
    pub(crate) bytes: u64,
    /// The file system has no journal of its own, so `e2fsck` has to run after a power cut.
    pub(crate) needs_fsck: bool,
    /// The options of an overlay on top of it.
    pub(crate) overlay: Option<&'static str>,
}

pub(crate) const EXT4: Kind = Kind {
    mkfs: &["mkfs.ext4", "-q", "-b", "4096"],
    options: "rw",
    bytes: 64 << 20,
    needs_fsck: false,
    overlay: None,
};

/// The device has a volatile cache, and gets requests to flush it.
pub(crate) const WRITE_BACK: &str = "write back";
/// The device has no volatile cache. The kernel takes the same shortcuts as for a device with FUA.
pub(crate) const WRITE_THROUGH: &str = "write through";

/// Returns the output of a program, or why it has failed.
pub(crate) fn run(words: &[&str], paths: &[&dyn AsRef<OsStr>]) -> Result<String, String> {
    let mut command = Command::new(words[0]);
    let done = command.args(&words[1..]).args(paths).output();
    let done = done.map_err(|error| format!("{}: {error}", words[0]))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().replace('\n', " ");
    if done.status.success() {
        Ok(text(&done.stdout))
    } else {
        Err(format!("{}: {}", words[0], text(&done.stderr)))
    }
}

/// A mounted image.
pub(crate) struct Volume {
    image: PathBuf,
    device: String,
    /// The last one is on top.
    mounts: Vec<PathBuf>,
}

impl Volume {
    /// A new file system in the file `image`. Skips the test if this user or this machine cannot
    /// make it.
    pub(crate) fn new(image: &Path, kind: Kind, cache: &str) -> Option<Self> {
        let file = fs::File::create(image).expect("created");
        file.set_len(kind.bytes).expect("longer");
        let mounted = run(kind.mkfs, &[&image]).and_then(|_| Self::mount(image, kind, cache));
        mounted.map_err(skip).ok()
    }

    /// Mounts an image that [`Volume::cut_power`] has left.
    pub(crate) fn after_power_cut(image: &Path, kind: Kind) -> Self {
        if kind.needs_fsck {
            // Its status tells of each correction.
            drop(run(&["e2fsck", "-fy"], &[&image]));
        }
        Self::mount(image, kind, WRITE_BACK).expect("mounted")
    }

    fn mount(image: &Path, kind: Kind, cache: &str) -> Result<Self, String> {
        let mut volume = Self {
            image: image.to_owned(),
            device: run(&["losetup", "--find", "--show"], &[&image])?,
            mounts: Vec::new(),
        };
        volume.set_cache(cache)?;
        let base = image.with_extension("mounted");
        volume.add_mount(&["-o", kind.options, &volume.device.clone()], &base)?;
        if let Some(options) = kind.overlay {
            let layers = ["lower", "upper", "work"].map(|layer| {
                fs::create_dir_all(base.join(layer)).expect("a directory");
                format!("{layer}dir={}", base.join(layer).display())
            });
            let options = format!("{options},{}", layers.join(","));
            let top = image.with_extension("overlay");
            volume.add_mount(&["-t", "overlay", "-o", &options, "none"], &top)?;
        }
        Ok(volume)
    }

    fn add_mount(&mut self, words: &[&str], at: &Path) -> Result<(), String> {
        fs::create_dir_all(at).expect("a directory");
        run(&[&["mount"], words].concat(), &[&at])?;
        self.mounts.push(at.to_owned());
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        self.mounts.last().expect("it is mounted")
    }

    /// Copies the image as it is at one moment.
    pub(crate) fn cut_power(&self, copy: &Path) {
        const WRITES: usize = 4;
        const IN_FLIGHT: usize = 8;
        for _ in 0..1000 {
            let before = self.counts();
            run(&["cp", "--sparse=always"], &[&self.image, &copy]).expect("copied");
            let after = self.counts();
            if before[WRITES] == after[WRITES] && after[IN_FLIGHT] == 0 {
                return;
            }
        }
        panic!("{} does not stop writing", self.device);
    }

    /// How often the device was told to flush its cache.
    pub(crate) fn cache_flushes(&self) -> u64 {
        self.counts()[15]
    }

    fn counts(&self) -> Vec<u64> {
        let counts = fs::read_to_string(self.attribute("stat")).expect("a device");
        let parse = |count: &str| count.parse().expect("a number");
        counts.split_whitespace().map(parse).collect()
    }

    fn set_cache(&self, cache: &str) -> Result<(), String> {
        let path = self.attribute("queue/write_cache");
        fs::write(&path, cache).map_err(|error| format!("{path}: {error}"))
    }

    fn attribute(&self, name: &str) -> String {
        format!("{}/{name}", self.device.replace("/dev/", "/sys/block/"))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        for mount in self.mounts.iter().rev() {
            drop(run(&["umount", "--lazy"], &[mount]));
        }
        // The setting outlasts the image.
        drop(self.set_cache(WRITE_BACK));
        drop(run(&["losetup", "--detach"], &[&self.device]));
    }
}
