//! Measures three hosts with thousands of groups, each in a process of its own: the first start, a
//! command for all groups at once, the loss and the return of a host, and a clean stop.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use benches::process::{cpu_seconds, own_kib, thread_counts};
use benches::{Count, temp_dir};
use ringraft::{Builder, Host, Member, Node, NodeId, Pending};
use serde_json::{Value, json};
use test_support::ports::Ports;

use crate::Common;
use crate::figures::{Figures, Goal};

type Outcome<T> = Result<T, Box<dyn Error>>;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const IDLE_TIME: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Number of groups. The hard limit of open files should be four times as high, plus 300.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=16_383))]
    groups: u32,
}

#[derive(clap::Args)]
pub(crate) struct HostArgs {
    id: u32,
    groups: u32,
    dir: PathBuf,
    addrs: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let mut figures = Figures::new("hosts");
    figures.condition("groups", args.groups);
    figures.condition("rounds", args.common.rounds);
    for number in 1..=args.common.rounds {
        eprintln!("round {number} of {}", args.common.rounds);
        let dir = temp_dir(args.common.data.as_deref())?;
        round(args.groups, dir.path(), &mut figures).map_err(|error| error.to_string())?;
    }
    Ok(figures)
}

fn round(groups: u32, dir: &Path, figures: &mut Figures) -> Outcome<()> {
    let mut ports = Ports::claim();
    let addrs = [(); 3].map(|()| format!("127.0.0.1:{}", ports.next()));
    let start = |id| Process::start(id, groups, dir, &addrs);
    let begin = Instant::now();
    let mut hosts = vec![start(1)?, start(2)?, start(3)?];
    ask(&mut hosts, "leaders")?;
    figures.note(
        "first start, until all groups have leaders",
        "s",
        seconds(begin),
    );
    ask(&mut hosts, "quiesce")?;
    let idle = ask(&mut hosts, "idle")?;
    for (name, unit) in [
        ("CPU", "% of a core"),
        ("memory", "MiB"),
        ("open files", ""),
        ("threads", ""),
    ] {
        figures.note(format!("idle host: {name}"), unit, sum(&idle, name) / 3.0);
    }

    let (before, begin) = (ask(&mut hosts, "quiesce")?, Instant::now());
    let written = ask(&mut hosts, "write")?;
    let name = |what| format!("a command for each group: {what}");
    figures.note(name("all are answered after"), "s", seconds(begin));
    figures.note(name("failed"), "", sum(&written, "failed"));
    figures.note(
        name("memory of a host"),
        "MiB",
        sum(&written, "memory") / 3.0,
    );
    let after = ask(&mut hosts, "quiesce")?;
    let growth = |key| sum(&after, key) - sum(&before, key);
    figures.note(
        name("CPU time of a host until all quiesce"),
        "s",
        growth("CPU") / 3.0,
    );
    figures.note(name("elections"), "", growth("terms"));
    figures.set_goal(&name("elections"), Goal::AtMost(0.0));

    let busiest = (0..3)
        .max_by_key(|at| after[*at]["led"].as_u64())
        .unwrap_or(0);
    let (id, led) = (busiest as u32 + 1, sum(&after[busiest..=busiest], "led"));
    let begin = Instant::now();
    drop(hosts.remove(busiest));
    ask(&mut hosts, &format!("leaders {id}"))?;
    let name = |what| format!("a host is killed: {what}");
    figures.note(name("all groups have leaders after"), "s", seconds(begin));
    let begin = Instant::now();
    hosts.push(start(id)?);
    ask(&mut hosts, "leaders")?;
    figures.note(name("its restart"), "s", seconds(begin));
    let elections = sum(&ask(&mut hosts, "quiesce")?, "terms") - sum(&after, "terms");
    figures.note(
        name("elections for each group that it led"),
        "",
        elections / led,
    );

    let begin = Instant::now();
    ask(&mut hosts[..1], "stop")?;
    figures.note("clean stop of a host", "s", seconds(begin));
    Ok(())
}

fn seconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}

fn sum(answers: &[Value], key: &str) -> f64 {
    answers
        .iter()
        .map(|it| it[key].as_f64().unwrap_or(f64::NAN))
        .sum()
}

/// Sends a request to all these hosts, and then waits for their answers.
fn ask(hosts: &mut [Process], request: &str) -> Outcome<Vec<Value>> {
    for host in &*hosts {
        writeln!(host.child.stdin.as_ref().expect("piped"), "{request}")?;
    }
    let answer = |host: &mut Process| {
        let line = host
            .answers
            .next()
            .ok_or(format!("a host has ended during `{request}`"))?;
        Ok(serde_json::from_str(&line?)?)
    };
    hosts.iter_mut().map(answer).collect()
}

/// The process of a host, which is killed when this is dropped.
struct Process {
    child: Child,
    answers: io::Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(id: u32, groups: u32, dir: &Path, addrs: &[String]) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["one-host", &id.to_string(), &groups.to_string()]);
        command.arg(dir.join(id.to_string())).args(addrs);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let answers = BufReader::new(child.stdout.take().expect("piped")).lines();
        Ok(Self { child, answers })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Runs a host, and answers each line of the standard input with a line of JSON.
pub(crate) fn serve(args: &HostArgs) -> Outcome<()> {
    let id = NodeId(args.id);
    let members = (1..)
        .zip(&args.addrs)
        .map(|(id, addr)| Member::voter(NodeId(id), addr));
    let members: Vec<Member> = members.collect();
    let own = members
        .iter()
        .find(|it| it.id == id)
        .ok_or("the id has no address")?;
    let host = Host::builder(id, &args.dir, &own.addr, "measure").start()?;
    let group = |id| {
        (
            host.group(id, members.clone()).one_of_many(),
            Count::default(),
        )
    };
    let started = Builder::start_all((0..args.groups).map(group));
    let nodes: Vec<Node> = started.into_iter().collect::<Result<_, _>>()?;
    let led = || nodes.iter().filter(|node| node.leader() == Some(id));
    let mib = || own_kib() as f64 / 1024.0;
    for request in io::stdin().lines() {
        let request = request?;
        let (word, dead) = request.split_once(' ').unwrap_or((&request, "0"));
        let answer = match word {
            "leaders" => {
                let dead = NodeId(dead.parse()?);
                until_all(&nodes, |node| node.leader().is_some_and(|it| it != dead))?;
                Value::Null
            }
            "quiesce" => {
                until_all(&nodes, |node| node.status().resting)?;
                let terms: u64 = led().map(|node| node.status().term).sum();
                json!({"terms": terms, "led": led().count(), "CPU": cpu_seconds()})
            }
            "idle" => {
                std::thread::sleep(IDLE_TIME); // The journal is written back.
                let before = cpu_seconds();
                std::thread::sleep(IDLE_TIME);
                let share = (cpu_seconds() - before) / IDLE_TIME.as_secs_f64();
                let files = std::fs::read_dir("/proc/self/fd")?.count();
                json!({"CPU": 100.0 * share, "memory": mib(), "open files": files, "threads": thread_counts().0})
            }
            "write" => {
                let sent = Vec::from_iter(led().map(|node| node.propose(&[0x5a; 16])));
                let failed = sent
                    .into_iter()
                    .filter_map(|it| it.and_then(Pending::wait).err());
                json!({"failed": failed.count(), "memory": mib()})
            }
            "stop" => host.shutdown().map(|()| Value::Null)?,
            _ => return Err(format!("`{request}` is no request").into()),
        };
        println!("{answer}");
    }
    Ok(())
}

/// Waits until a condition holds for all groups in one pass. Meanwhile it polls only one of them.
fn until_all(nodes: &[Node], holds: impl Fn(&Node) -> bool) -> Outcome<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !nodes.iter().all(&holds) {
        for (group, node) in nodes.iter().enumerate() {
            while !holds(node) {
                if Instant::now() > deadline {
                    return Err(format!("group {group} is not ready after {WAIT_TIMEOUT:?}").into());
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
    Ok(())
}
