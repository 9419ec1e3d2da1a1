//! A file system of its own for a server in the sandbox, which can be frozen.
//!
//! Invariant: a frozen volume is thawed, however the test ends. Processes that write to it cannot
//! even be killed, and all in the sandbox die together. So a watchdog outside keeps the volume
//! open. The sandbox has the pipe to it in place of a standard input.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::error::Fallible;
use crate::{tools, wait};

/// Reads the path of each volume before it is frozen. Thaws the last one at the end of its input
/// (status 1), or after two minutes.
const WATCHDOG: &str = r#"
trap '' HUP INT TERM
while true; do
  read -r -t 120 path; status=$?
  [ -e /proc/self/fd/9/watched ] && fsfreeze --unfreeze /proc/self/fd/9
  [ $status = 1 ] && exit
  [ $status = 0 ] && exec 9<"/proc/$PPID/root$path" && : >/proc/self/fd/9/watched
done"#;

/// Starts the watchdog, before this process enters the sandbox. Returns the pipe to it.
pub fn start_watchdog() -> io::Result<Stdio> {
    let (input, pipe) = io::pipe()?;
    Command::new("bash")
        .args(["-c", WATCHDOG])
        .process_group(0)
        .stdin(input)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok(pipe.into())
}

pub struct Volume(String);

/// Writes to the volume wait until this is dropped.
pub struct Frozen<'a>(&'a Volume);

impl Volume {
    pub fn mount(dir: &Path) -> Fallible<Self> {
        let dir = dir.display().to_string();
        let image = format!("{dir}.img");
        File::create(&image)?.set_len(2 << 30)?;
        tools::run(&["mkfs.ext4", "-q", &image])?;
        tools::run(&["mount", "-o", "loop", &image, &dir])?;
        fs::remove_file(image)?;
        Ok(Self(dir))
    }

    /// Only one volume may be frozen at a time.
    pub fn freeze(&self) -> Fallible<Frozen<'_>> {
        let mark = Path::new(&self.0).join("watched");
        if mark.exists() {
            fs::remove_file(&mark)?;
        }
        let mut watchdog = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        writeln!(watchdog, "{}", self.0)?;
        wait::until("the watchdog has the volume", || mark.exists());
        tools::run(&["fsfreeze", "--freeze", &self.0])?;
        Ok(Frozen(self))
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        // The watchdog may have come first.
        let _ = tools::run(&["fsfreeze", "--unfreeze", &self.0.0]);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Otherwise the mount ends with the sandbox.
        let _ = tools::run(&["umount", "--lazy", &self.0]);
    }
}
