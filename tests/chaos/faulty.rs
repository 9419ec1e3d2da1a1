//! A block device with injectable I/O errors: qemu's storage daemon exports an image as a file for
//! a loop device, with a `blkdebug` layer inserted at run time.
//!
//! A write error is reported once, and the next write succeeds. As on a real disk, the page cache
//! has dropped the data by then, and a retried flush reports success. Software that trusts the
//! retry loses data.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::tools::run;

use crate::disks::text;
use crate::wait::poll;

/// The request that fails with EIO.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IoFault {
    /// The next write, once.
    Write,
    /// The next flush, once.
    Flush,
    /// Every write, until [`FaultyDevice::clear_faults`].
    AllWrites,
}

#[derive(Debug)]
pub(crate) struct FaultyDevice {
    daemon: Child,
    socket: PathBuf,
    export: PathBuf,
    layers: usize,
}

impl FaultyDevice {
    pub(crate) fn over(image: &Path) -> Fallible<Self> {
        let (export, socket) = (image.with_extension("export"), image.with_extension("qmp"));
        std::fs::write(&export, "")?; // FUSE mounts over it.
        let mut command = Command::new("qemu-storage-daemon");
        let image = text(image);
        command.args([
            "--blockdev",
            &format!("driver=file,node-name=image,filename={image}"),
        ]);
        command.args(["--blockdev", "driver=raw,node-name=disk,file=image"]);
        let mount = text(&export);
        command.args([
            "--export",
            &format!("type=fuse,id=export,node-name=disk,mountpoint={mount},writable=on"),
        ]);
        let listen = text(&socket);
        command.args([
            "--chardev",
            &format!("socket,id=qmp,path={listen},server=on,wait=off"),
        ]);
        command.args(["--monitor", "chardev=qmp"]);
        let log = std::fs::File::create(export.with_extension("log"))?;
        let daemon = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let faulty = Self {
            daemon,
            socket,
            export,
            layers: 0,
        };
        let ready = poll(Duration::from_secs(10), || {
            let size = std::fs::metadata(&faulty.export)?.len();
            Ok((size > 0 && faulty.socket.exists()).then_some(()))
        })?;
        ready.ok_or_else(|| {
            Error::Harness("qemu-storage-daemon did not export the device".to_owned())
        })?;
        Ok(faulty)
    }

    /// The exported file that backs the loop device.
    pub(crate) fn export(&self) -> &PathBuf {
        &self.export
    }

    pub(crate) fn fail(&mut self, what: IoFault) -> Fallible<()> {
        self.layers += 1;
        let name = format!("faulty{}", self.layers);
        let (kind, once) = match what {
            IoFault::Write => ("write", true),
            IoFault::Flush => ("flush", true),
            IoFault::AllWrites => ("write", false),
        };
        let rule = format!(
            r#"{{"event":"none","iotype":"{kind}","errno":5,"once":{once},"immediately":false}}"#
        );
        self.talk(&[
            &format!(
                r#"{{"execute":"blockdev-add","arguments":{{"driver":"blkdebug","node-name":"{name}","image":"image","inject-error":[{rule}]}}}}"#
            ),
            &reopened(&name),
        ])
    }

    /// Lets all requests succeed again.
    pub(crate) fn clear_faults(&mut self) -> Fallible<()> {
        self.talk(&[&reopened("image")])
    }

    /// Sends QMP commands, waiting for the reply to each.
    fn talk(&self, commands: &[&str]) -> Fallible<()> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let mut lines = BufReader::new(stream.try_clone()?).lines();
        let hello = [r#"{"execute":"qmp_capabilities"}"#];
        for command in hello.iter().chain(commands) {
            writeln!(stream, "{command}")?;
            loop {
                let line = lines
                    .next()
                    .ok_or_else(|| Error::Harness("QMP ended".to_owned()))??;
                if line.contains("\"error\"") {
                    return Err(Error::Harness(format!("{command}: {line}")));
                }
                if line.contains("\"return\"") {
                    break;
                }
            }
        }
        Ok(())
    }
}

/// The QMP command that puts a layer below the export.
fn reopened(file: &str) -> String {
    format!(
        r#"{{"execute":"blockdev-reopen","arguments":{{"options":[{{"driver":"raw","node-name":"disk","file":"{file}"}}]}}}}"#
    )
}

impl Drop for FaultyDevice {
    fn drop(&mut self) {
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
        // Kill and wait leave a dead mount behind. An error here leaves nothing more to clean up.
        let _ = run(&["umount", "--lazy", text(&self.export)]);
    }
}
