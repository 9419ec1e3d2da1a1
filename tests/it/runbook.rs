//! Runs the commands of docs/operating.md, from top to bottom, with a directory and two ports for each machine.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use test_support::ports::Ports;

use crate::cluster::{counter, ringraft};
use crate::{until, until_some};

/// A command of the document, and the machine that it is for; 0 for any.
#[derive(Clone, Debug)]
struct Step {
    text: String,
    machine: usize,
}

/// The commands in the blocks for a shell, and in comments `<!-- run: … -->` what happens to the machines in between.
fn steps(document: &str) -> Vec<Step> {
    let (mut steps, mut is_shell) = (Vec::new(), false);
    // A command may continue on the next line.
    for line in document.replace("\\\n", "").lines() {
        let hidden = line
            .strip_prefix("<!-- run: ")
            .and_then(|line| line.strip_suffix(" -->"));
        let text = match (line, hidden) {
            (_, Some(hidden)) => hidden,
            ("```sh", _) => {
                is_shell = true;
                continue;
            }
            ("```", _) => {
                is_shell = false;
                continue;
            }
            (line, _) if is_shell => line,
            _ => continue,
        };
        let (text, machine) = text.split_once("# on ").unwrap_or((text, "0"));
        steps.push(Step {
            text: text.trim().into(),
            machine: machine.trim().parse().expect("the number of a machine"),
        });
    }
    steps
}

struct Machine {
    dir: PathBuf,
    raft: u16,
    clients: u16,
    /// The command line of the service.
    service: Vec<String>,
    process: Option<Child>,
}

/// The machines 10.0.0.1 and so on.
struct Machines {
    by_number: BTreeMap<usize, Machine>,
    /// The port for metrics; only one of them serves any.
    metrics: u16,
    dir: tempfile::TempDir,
    _ports: Ports,
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in self.by_number.values_mut() {
            if let Some(process) = &mut machine.process {
                let _ = process.kill(); // It may have ended by itself.
                let _ = process.wait();
            }
        }
    }
}

impl Machines {
    fn new(count: usize) -> Self {
        let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::claim());
        fs::create_dir(dir.path().join("backup")).expect("a new directory");
        let machine = |number: usize| {
            let machine = Machine {
                dir: dir.path().join(number.to_string()),
                raft: ports.next(),
                clients: ports.next(),
                service: Vec::new(),
                process: None,
            };
            fs::create_dir_all(machine.etc()).expect("a new directory");
            (number, machine)
        };
        let by_number = (1..=count).map(machine).collect();
        Self {
            by_number,
            metrics: ports.next(),
            dir,
            _ports: ports,
        }
    }

    fn get(&mut self, number: usize) -> &mut Machine {
        let machine = self.by_number.get_mut(&number);
        machine.unwrap_or_else(|| panic!("there is no machine {number}"))
    }

    /// The command with the ports and directories of this test.
    fn localize(&self, step: &Step) -> String {
        let mut text = step.text.clone();
        for (number, machine) in &self.by_number {
            let dir = machine.dir.display();
            for (from, to) in [
                (":7100", format!("127.0.0.1:{}", machine.raft)),
                (":6379", format!("127.0.0.1:{}", machine.clients)),
                (":9101", format!("127.0.0.1:{}", self.metrics)),
                (":/var/lib", dir.to_string()),
            ] {
                text = text.replace(&format!("10.0.0.{number}{from}"), &to);
            }
        }
        if let Some(machine) = self.by_number.get(&step.machine) {
            text = text.replace(" /var/lib", &format!(" {}", machine.dir.display()));
            text = text.replace(" /etc/counter", &format!(" {}", machine.etc().display()));
        }
        text.replace(
            " /backup",
            &format!(" {}/backup", self.dir.path().display()),
        )
    }

    /// `false`: the command needs a tool that this machine does not have.
    fn run(&mut self, step: &Step) -> bool {
        let text = self.localize(step);
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        let words_of: Vec<&str> = words.iter().map(String::as_str).collect();
        match words_of[..] {
            ["counter", "serve", ..] => {
                let machine = self.get(step.machine);
                machine.service = words[1..].to_vec();
                machine.start();
            }
            ["systemctl", "start", "counter"] => self.get(step.machine).start(),
            ["systemctl", "stop", "counter"] => self.get(step.machine).end(Signal::TERM),
            ["systemctl", "restart", "counter"] => {
                self.get(step.machine).end(Signal::TERM);
                self.get(step.machine).start();
            }
            ["systemctl", "reload", "counter"] => self.get(step.machine).reload(),
            ["systemctl", "kill", "--signal", "KILL", "counter"] => {
                self.get(step.machine).end(Signal::KILL);
            }
            ["rsync", "-a", "--delete", from, to] => {
                fs::create_dir_all(to).expect("a directory");
                let copied = Command::new("cp")
                    .args(["-a", &format!("{from}."), to])
                    .status();
                assert!(copied.expect("cp runs").success(), "{text}");
            }
            ["ringraft", ..] => {
                let output = Command::new(ringraft()).args(&words[1..]).output();
                let output = output.expect("it runs");
                let said = [output.stdout, output.stderr].concat();
                let said = String::from_utf8_lossy(&said);
                assert!(output.status.success(), "{text}\n{said}\n{}", self.logs());
            }
            ["openssl" | "sed" | "df" | "curl", ..] => {
                let etc = self.get(step.machine.max(1)).etc();
                let mut shell = Command::new("sh");
                let output = shell.args(["-c", &text]).current_dir(etc).output();
                let output = output.expect("there is a shell");
                if output.status.code() == Some(127) {
                    return false;
                }
                assert!(output.status.success(), "{text}\n{output:?}");
            }
            _ => panic!("the test does not know this command: {text}"),
        }
        true
    }

    fn logs(&self) -> String {
        let machines = self.by_number.iter();
        let logs = machines.map(|(number, machine)| {
            let log = fs::read_to_string(machine.dir.join("journal")).unwrap_or_default();
            let last: Vec<&str> = log.lines().rev().take(8).collect();
            format!("machine {number}: {last:#?}\n")
        });
        logs.collect()
    }
}

impl Machine {
    /// The directory `/etc/counter`.
    fn etc(&self) -> PathBuf {
        self.dir.join("etc")
    }

    /// How often the service has read its secrets again.
    fn reloads(&self) -> usize {
        let log = fs::read_to_string(self.dir.join("journal")).unwrap_or_default();
        log.matches("secrets read again").count()
    }

    fn reload(&self) {
        let before = self.reloads();
        let process = self.process.as_ref().expect("the service runs");
        let pid = Pid::from_raw(process.id() as i32).expect("a valid pid");
        kill_process(pid, Signal::HUP).expect("the process runs");
        until("the service has read its secrets", || {
            self.reloads() > before
        });
    }

    fn start(&mut self) {
        let journal = File::options();
        let journal = journal
            .clone()
            .append(true)
            .create(true)
            .open(self.dir.join("journal"));
        let mut command = Command::new(counter());
        command.args(["--log", "info"]).args(&self.service);
        command.args(["--segment-mib", "4"]).stdin(Stdio::null());
        command.stderr(journal.expect("a writable directory"));
        self.process = Some(command.spawn().expect("it starts"));
    }

    /// Sends a signal to the process, and waits until it has ended.
    fn end(&mut self, signal: Signal) {
        let mut process = self.process.take().expect("the service runs");
        let pid = Pid::from_raw(process.id() as i32).expect("a valid pid");
        kill_process(pid, signal).expect("the process runs");
        until_some("the service has ended", || {
            process.try_wait().expect("its status")
        });
    }
}

#[test]
fn the_commands_of_the_operating_manual_work_from_top_to_bottom() {
    let document = include_str!("../../docs/operating.md");
    let steps = steps(document);
    assert!(steps.len() > 30, "{} commands found", steps.len());
    let mut machines = Machines::new(6);
    for step in &steps {
        if !machines.run(step) {
            test_support::skip::skip(format_args!("from here on: {}", step.text));
            return;
        }
    }
}
