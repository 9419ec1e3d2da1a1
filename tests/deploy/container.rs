//! Containers as processes: each has the image as its root, its own address, and nothing of this
//! program's environment.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use test_support::network;
use test_support::processes::DEADLINE;
use test_support::tools::run;

use crate::image::{Image, bind};

/// Lines of each container's log that a failure prints.
const LOG_LINES: usize = 25;

/// A container, as a deployment file specifies it.
#[derive(Clone, Default)]
pub struct Spec {
    pub command: Vec<String>,
    pub env: Vec<(String, String)>,
    pub user: (u32, u32),
    /// A folder of the site, and its path in the container.
    pub mounts: Vec<(PathBuf, String)>,
}

pub struct Container {
    spec: Spec,
    pub host: usize,
    root: PathBuf,
    process: Child,
}

/// The containers of one play, with their addresses, names and files.
pub struct Site<'a> {
    pub image: &'a Image,
    /// The step of the play, for a failure.
    pub step: &'static str,
    pub running: BTreeMap<String, Container>,
    /// The address that has been free for the longest time is used next, so a container may get the
    /// earlier one of another.
    free_hosts: VecDeque<usize>,
    /// Has volumes and logs, and no mount points.
    dir: TempDir,
}

impl<'a> Site<'a> {
    pub fn new(image: &'a Image, hosts: VecDeque<usize>) -> Self {
        let site = Self {
            image,
            step: "start",
            running: BTreeMap::new(),
            free_hosts: hosts,
            dir: tempfile::tempdir().expect("a directory"),
        };
        let switch = site.folder("etc").join("nsswitch.conf");
        fs::write(switch, "hosts: files\n").expect("written");
        site
    }

    /// Creates it if it is missing. `etc` is `/etc` in all containers.
    pub fn folder(&self, name: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::create_dir_all(&path).expect("a folder");
        path
    }

    /// Stands for DNS: the running containers are `NAME` + `domain`, and no other name exists.
    pub fn publish_names(&self, domain: &str) {
        let line = |(name, one): (&String, &Container)| format!("{} {name}{domain}\n", one.ip());
        let lines: String = self.running.iter().map(line).collect();
        let [new, hosts] = ["hosts.new", "hosts"].map(|name| self.folder("etc").join(name));
        fs::write(&new, lines).expect("written");
        fs::rename(new, hosts).expect("renamed");
    }

    /// The address of the container that starts next.
    pub fn next_ip(&self) -> String {
        network::addr(self.free_hosts[0])
    }

    pub fn start(&mut self, name: &str, spec: Spec) {
        let host = self.free_hosts.pop_front().expect("a free address");
        set_link(host, "up");
        let root = self.new_root(&spec);
        let path = self.folder("logs").join(name);
        let log = File::options().create(true).append(true).open(path);
        let mut command = command(&spec, host, &root, &spec.command);
        let process = command.stderr(log.expect("a log")).spawn();
        let container = Container {
            process: process.expect("nsenter starts"),
            spec,
            host,
            root,
        };
        assert!(self.running.insert(name.into(), container).is_none());
    }

    /// Returns the log output of all containers with this name.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.folder("logs").join(name)).unwrap_or_default()
    }

    /// A command in a container of its own, which does not talk to others.
    pub fn job(&self, spec: &Spec) -> Command {
        let root = self.new_root(spec);
        command(spec, self.free_hosts[0], &root, &spec.command)
    }

    fn new_root(&self, spec: &Spec) -> PathBuf {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let root = format!("/run/roots/{}", COUNT.fetch_add(1, Ordering::Relaxed));
        fs::create_dir_all(&root).expect("a folder");
        let image = self.image.root.to_str().expect("UTF-8");
        run(&["mount", "--rbind", image, &root]).expect("a mount");
        bind(&self.folder("etc"), root.as_ref(), "/etc", "rw");
        for (folder, path) in &spec.mounts {
            bind(folder, root.as_ref(), path, "rw");
        }
        root.into()
    }

    /// Signals all at once, and waits for their end. Their addresses then answer nothing, not even
    /// with a refusal.
    pub fn stop(&mut self, names: &[String], signal: Signal) {
        let take = |name| self.running.remove(name).expect("it runs");
        let stopping: Vec<Container> = names.iter().map(take).collect();
        stopping.iter().for_each(|one| one.signal(signal));
        for mut one in stopping {
            let ended = || one.process.try_wait().expect("a child");
            let status = wait_for("a container ends", ended);
            assert!(status.success() || signal == Signal::KILL, "{status}");
            set_link(one.host, "down");
            self.free_hosts.push_back(one.host);
        }
    }

    pub fn stop_all(&mut self, signal: Signal) {
        self.stop(&Vec::from_iter(self.running.keys().cloned()), signal);
    }

    /// Waits for a condition. No container may end meanwhile.
    pub fn until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        wait_for(what, || {
            for (name, one) in &mut self.running {
                let ended = one.process.try_wait().expect("a child");
                assert_eq!(ended, None, "{name} has ended before: {what}");
            }
            holds(self).then_some(())
        });
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        for one in self.running.values_mut() {
            let _ = one.process.kill(); // It may have ended by itself.
            let _ = one.process.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- in the step: {}", self.step);
            for log in fs::read_dir(self.folder("logs"))
                .into_iter()
                .flatten()
                .flatten()
            {
                let text = fs::read_to_string(log.path()).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
                eprintln!("--- {}\n{last}", log.file_name().display());
            }
        }
    }
}

impl Container {
    pub fn ip(&self) -> String {
        network::addr(self.host)
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("a child");
    }

    /// Returns a command that runs in the container, as `kubectl exec` and a health check do.
    pub fn exec(&self, words: &[impl AsRef<str>]) -> Command {
        command(&self.spec, self.host, &self.root, words)
    }
}

fn command(spec: &Spec, host: usize, root: &Path, words: &[impl AsRef<str>]) -> Command {
    let ((uid, gid), root) = (spec.user, root.display());
    let mut command = network::on(host);
    command.args([format!("--root={root}"), format!("--wd={root}")]);
    command.args([format!("--setuid={uid}"), format!("--setgid={gid}")]);
    command.arg("--").args(words.iter().map(AsRef::as_ref));
    command.env_clear().envs(spec.env.iter().cloned());
    command.env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
    command.stdin(Stdio::null());
    command
}

fn set_link(host: usize, state: &str) {
    run(&["ip", "link", "set", &format!("v{host}"), state]).expect("a link");
}

fn wait_for<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        let asked = Instant::now();
        if let Some(found) = find() {
            return found;
        }
        assert!(
            begin.elapsed() < DEADLINE,
            "not within {DEADLINE:?}: {what}"
        );
        // Many polls start a process for each container, which takes CPU time from all plays.
        let pause = 4 * asked.elapsed();
        std::thread::sleep(pause.clamp(Duration::from_millis(100), Duration::from_millis(500)));
    }
}
