//! A tmpfs or an ext4 of a few megabytes.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

pub struct SmallDisk {
    dir: TempDir,
}

impl SmallDisk {
    /// Returns `None`, and prints the reason, if this process may not mount.
    pub fn mount(mib: usize) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"])
            .arg(dir.path())
            .output();
        match mounted {
            Ok(done) if done.status.success() => Some(Self { dir }),
            Ok(done) => {
                let output = String::from_utf8_lossy(&done.stderr);
                crate::skip::skip(format_args!("cannot mount a small disk: {}", output.trim()));
                None
            }
            Err(error) => {
                crate::skip::skip(format_args!("cannot run mount: {error}"));
                None
            }
        }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn grow(&self, mib: usize) {
        let done = Command::new("mount")
            .args(["-o", &format!("remount,size={mib}m")])
            .arg(self.path())
            .status()
            .expect("mount runs");
        assert!(done.success(), "growing the disk: {done}");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("-l")
            .arg(self.dir.path())
            .status();
    }
}

/// An ext4 whose image is in memory.
pub struct Ext4 {
    /// Unmounted before the disk with its image.
    mounted: SmallDisk,
    _image: SmallDisk,
}

impl Ext4 {
    /// Returns `None`, and prints the reason, if this process or machine cannot make one.
    pub fn mount(mib: usize, reserved_percent: u8, options: &str) -> Option<Self> {
        let (image, dir) = (SmallDisk::mount(mib)?, tempfile::tempdir());
        let dir = dir.expect("a temporary directory");
        let script = format!(
            "truncate -s {mib}M \"$0\" \
             && mkfs.ext4 -q -b 4096 -I 256 -N 2000 -m {reserved_percent} \"$0\" \
             && mount -o loop,{options} \"$0\" \"$1\""
        );
        let made = shell(&script, &[&image.path().join("image"), dir.path()]);
        made.map_err(|error| crate::skip::skip(format_args!("cannot make an ext4: {error}")))
            .ok()?;
        Some(Self {
            mounted: SmallDisk { dir },
            _image: image,
        })
    }

    pub fn path(&self) -> &Path {
        self.mounted.path()
    }

    /// Fills the disk until so many bytes are free beside the reserve.
    pub fn leave_available(&self, bytes: u64) {
        self.leave("%a", bytes);
    }

    /// Fills the disk until so many bytes are free, including the reserve.
    pub fn leave_for_root(&self, bytes: u64) {
        self.leave("%f", bytes);
    }

    /// `blocks` is the format by which `stat` prints the free blocks.
    fn leave(&self, blocks: &str, bytes: u64) {
        let length = format!("$(($(stat -f -c {blocks} \"$0\") * 4096 - {bytes}))");
        let script = format!("fallocate -l {length} \"$0/others\"");
        shell(&script, &[self.path()]).expect("the disk is filled");
    }
}

/// Runs a script with `paths` as `$0` and so on. An error has its output.
fn shell(script: &str, paths: &[&Path]) -> Result<(), String> {
    let done = Command::new("sh").args(["-c", script]).args(paths).output();
    let done = done.expect("sh runs");
    if done.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&done.stderr).trim().to_owned())
    }
}
