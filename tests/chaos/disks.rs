//! Storage for the data directories: a plain directory, or file systems that can be filled, slowed
//! down, made to fail or copied at one instant.
//!
//! Invariant: a loop device is detached as soon as it is mounted, so it goes away with its mount,
//! and the mount at the latest with the sandbox.

use std::path::{Path, PathBuf};
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::tools::{missing_program, run};

use crate::faulty::FaultyDevice;
use crate::wait::{poll, sleep};
use crate::world::Setup;

/// Holds several 4 MiB segments, each of which is preallocated.
const DISK_MIB: u64 = 64;
/// For power cuts: a host makes direct writes only if 1 GiB is free. The image is sparse.
const REFLINK_DISK_MIB: u64 = 1536;
/// Holds three images and their copies, which share blocks. It is sparse, too.
const IMAGE_STORE_MIB: u64 = 4096;

/// The kind of storage below the data directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    /// A directory on the host's file system.
    Plain,
    /// One small ext4 file system per node.
    Ext4,
    /// One ext4 file system per node, on a block device with injectable I/O errors.
    Faulty,
    /// One ext4 file system per node, on an image that can be copied at one instant.
    Reflink,
}

impl Storage {
    /// Returns a requirement of this kind of storage that the machine does not meet, if any.
    pub(crate) fn missing_requirement(self) -> Option<String> {
        let common = ["losetup", "mkfs.ext4", "mount", "umount", "truncate"];
        let more: &[&str] = match self {
            Self::Plain => return None,
            Self::Ext4 => &[],
            Self::Faulty => &["qemu-storage-daemon", "fusermount3", "fsck.ext4"],
            Self::Reflink => &["mkfs.xfs", "cp"],
        };
        let devices: &[&str] = match self {
            Self::Faulty => &["/dev/loop-control", "/dev/fuse"],
            _ => &["/dev/loop-control"],
        };
        let missing = devices.iter().find(|path| !Path::new(path).exists());
        let no_device = || {
            let found = run(&["losetup", "--find"]).err();
            found.map(|error| error.to_string())
        };
        missing_program(&common)
            .or_else(|| missing_program(more))
            .or_else(|| missing.map(|path| format!("there is no {path}")))
            .or_else(no_device)
    }
}

/// The disks of a cluster, in order of node id.
#[derive(Debug)]
pub(crate) struct Disks {
    dir: PathBuf,
    disks: Vec<Disk>,
    /// Mount point of the XFS file system that holds the images.
    image_store: Option<PathBuf>,
    copy_count: usize,
}

/// A file system on a loop device backed by an image.
#[derive(Debug)]
pub(crate) struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
    device: String,
    is_mounted: bool,
    faulty: Option<FaultyDevice>,
}

impl Disks {
    pub(crate) fn none() -> Self {
        let dir = PathBuf::new();
        Self {
            dir,
            disks: Vec::new(),
            image_store: None,
            copy_count: 0,
        }
    }

    pub(crate) fn create(dir: &Path, setup: Setup) -> Fallible<Self> {
        let mut disks = Self {
            dir: dir.to_path_buf(),
            ..Self::none()
        };
        let images = match setup.storage {
            Storage::Plain => return Ok(disks),
            Storage::Ext4 | Storage::Faulty => dir.to_path_buf(),
            Storage::Reflink => disks.create_image_store()?,
        };
        let mib = match setup.storage {
            Storage::Reflink => REFLINK_DISK_MIB,
            _ => DISK_MIB,
        };
        for id in 1..=setup.nodes {
            let image = images.join(format!("disk-{id}.img"));
            run(&["truncate", "-s", &format!("{mib}M"), text(&image)])?;
            // The loop device may have 4 KiB sectors; by default mkfs gives a disk this small
            // smaller blocks.
            run(&["mkfs.ext4", "-q", "-F", "-b", "4096", text(&image)])?;
            let faulty = (setup.storage == Storage::Faulty).then(|| FaultyDevice::over(&image));
            let mut disk = Disk {
                image,
                mount_point: dir.join(format!("disk-{id}")),
                device: String::new(),
                is_mounted: false,
                faulty: faulty.transpose()?,
            };
            disk.mount()?;
            disks.disks.push(disk);
        }
        Ok(disks)
    }

    fn create_image_store(&mut self) -> Fallible<PathBuf> {
        let (image, at) = (
            self.dir.join("image_store.img"),
            self.dir.join("image_store"),
        );
        run(&[
            "truncate",
            "-s",
            &format!("{IMAGE_STORE_MIB}M"),
            text(&image),
        ])?;
        run(&["mkfs.xfs", "-q", "-m", "reflink=1", text(&image)])?;
        std::fs::create_dir_all(&at)?;
        run(&["mount", "-o", "loop", text(&image), text(&at)])?;
        self.image_store = Some(at.clone());
        Ok(at)
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, id: usize) -> PathBuf {
        match self.disks.get(id - 1) {
            Some(disk) => disk.mount_point.join("data"),
            None => self.dir.join(format!("data-{id}")),
        }
    }

    pub(crate) fn disk(&mut self, id: usize) -> &mut Disk {
        &mut self.disks[id - 1]
    }

    /// Copies a node's disk as it is at this instant. See [`Disk::restore_image`].
    pub(crate) fn copy_image(&mut self, id: usize) -> Fallible<PathBuf> {
        self.copy_count += 1;
        let image = &self.disks[id - 1].image;
        let copy = image.with_file_name(format!("copy-{}.img", self.copy_count));
        run(&["cp", "--reflink=always", text(image), text(&copy)])?;
        Ok(copy)
    }

    /// Unmounts everything.
    pub(crate) fn remove(self) -> Fallible<()> {
        for mut disk in self.disks {
            disk.unmount()?;
        }
        if let Some(image_store) = self.image_store {
            unmount(&image_store)?;
        }
        Ok(())
    }
}

impl Disk {
    pub(crate) fn mount(&mut self) -> Fallible<()> {
        self.attach()?;
        self.mount_device()
    }

    fn attach(&mut self) -> Fallible<()> {
        let source = self
            .faulty
            .as_ref()
            .map_or(&self.image, FaultyDevice::export);
        // Direct I/O: file system writes reach the image, not a cache above it. Not over the faulty
        // device's export, whose daemon reorders concurrent writes, and direct writes are
        // concurrent.
        let direct = if self.faulty.is_some() { "off" } else { "on" };
        let direct = format!("--direct-io={direct}");
        let attach = ["losetup", &direct, "--find", "--show", text(source)];
        // Another program may claim the same free device first.
        let found = poll(Duration::from_secs(5), || Ok(run(&attach).ok()))?;
        let found = found.map_or_else(|| run(&attach), Ok)?;
        self.device = found.trim().to_owned();
        Ok(())
    }

    fn mount_device(&mut self) -> Fallible<()> {
        std::fs::create_dir_all(&self.mount_point)?;
        let mounted = run(&[
            "mount",
            "-o",
            "nodiscard",
            &self.device,
            text(&self.mount_point),
        ]);
        // Takes effect at unmount.
        run(&["losetup", "--detach", &self.device])?;
        mounted?;
        self.is_mounted = true;
        Ok(())
    }

    /// Unmounts the file system. No process may still use it.
    pub(crate) fn unmount(&mut self) -> Fallible<()> {
        let source = self
            .faulty
            .as_ref()
            .map_or(&self.image, FaultyDevice::export);
        if std::mem::take(&mut self.is_mounted) {
            unmount(&self.mount_point)?;
            let detached = || match run(&["losetup", &self.device]) {
                Ok(shown) => Ok((!shown.contains(text(source))).then_some(())),
                Err(_) => Ok(Some(())),
            };
            poll(Duration::from_secs(10), detached)?;
        }
        Ok(())
    }

    /// Repairs the file system after its device failed.
    pub(crate) fn repair(&mut self) -> Fallible<()> {
        self.unmount()?;
        self.attach()?;
        // Through the loop device, like the mount: another path would have its own cache. fsck also
        // fails after it corrected something; the mount shows whether the file system is usable.
        let _ = run(&["fsck.ext4", "-p", &self.device]);
        self.mount_device()
    }

    /// Simulates the power coming back: the disk holds what it held when the copy was made.
    pub(crate) fn restore_image(&mut self, copy: &Path) -> Fallible<()> {
        self.unmount()?;
        std::fs::rename(copy, &self.image)?;
        self.mount()
    }

    /// The device below the file system; only for [`Storage::Faulty`].
    pub(crate) fn faulty(&mut self) -> &mut FaultyDevice {
        self.faulty
            .as_mut()
            .expect("the disk is on a faulty device")
    }

    pub(crate) fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// The device number, such as `7:0`.
    pub(crate) fn device_number(&self) -> Fallible<String> {
        let name = self.device.trim_start_matches("/dev/");
        let number = std::fs::read_to_string(format!("/sys/class/block/{name}/dev"))?;
        Ok(number.trim().to_owned())
    }
}

/// Retries, because a process that was just killed may still hold the mount briefly.
fn unmount(at: &Path) -> Fallible<()> {
    for _ in 0..100 {
        if run(&["umount", text(at)]).is_ok() {
            return Ok(());
        }
        sleep(Duration::from_millis(20))?;
    }
    run(&["umount", text(at)]).map(drop)
}

/// The path as a command argument; [`check_utf8`] has verified that it is UTF-8.
pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap_or("")
}

/// Rejects a path that cannot be a command argument.
pub(crate) fn check_utf8(dir: &Path) -> Fallible<()> {
    match dir.to_str() {
        Some(_) => Ok(()),
        None => Err(Error::Harness(format!("{} is not UTF-8", dir.display()))),
    }
}
