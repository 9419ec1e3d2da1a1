//! The hosts: one network namespace each, joined by a bridge, and the faults between them.
//!
//! Clients and proxies run in the sandbox's own namespace, which is on the bridge as [`HUB`], so
//! faults between nodes do not affect them. Drop rules sit at the receiver's input, so the sender
//! sees no error.

use std::collections::BTreeMap;
use std::process::Command;

use crate::error::Fallible;
use crate::tools::{missing_program, run, run_with};

/// Address of clients and proxies.
pub const HUB: &str = "10.99.0.254";
/// Port for peer traffic, on every host.
pub const RAFT_PORT: u16 = 7000;
/// Port for client traffic, on every host.
pub const CLIENT_PORT: u16 = 6379;

/// The fault that affects packets from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Cut,
    /// Drops this percentage of packets.
    Loss(u32),
    /// Drops the packets beyond so many kilobytes per second.
    Thin(u32),
    /// Answers every packet with a TCP reset.
    Reset,
    /// Redirects new connections to this port of the hub.
    Redirect(u16),
}

#[derive(Debug)]
pub struct Network {
    hosts: usize,
    faults: BTreeMap<(usize, usize), Fault>,
}

pub fn addr(host: usize) -> String {
    format!("10.99.0.{host}")
}

/// Starts building a command that runs on a host.
pub fn on(host: usize) -> Command {
    let [program, namespace] = launcher(host);
    let mut command = Command::new(program);
    command.arg(namespace);
    command
}

/// Runs `work` in a thread on a host, so that its connections come from there.
#[cfg(target_os = "linux")]
pub fn visit<T: Send>(host: usize, work: impl FnOnce() -> T + Send) -> T {
    use std::os::fd::AsRawFd;

    let namespace = std::fs::File::open(format!("/run/netns/n{host}")).expect("the host exists");
    let enter_and_work = || {
        // SAFETY: The descriptor is open, and the call changes only this thread's network.
        let result = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
        assert_eq!(result, 0, "setns: {}", std::io::Error::last_os_error());
        work()
    };
    let ended = std::thread::scope(|scope| scope.spawn(enter_and_work).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs a command line of `ip` on a host.
pub fn ip(host: usize, words: &str) -> Fallible<()> {
    let mut command = on(host);
    command.arg("ip").args(words.split(' '));
    run_with(command, "").map(drop)
}

/// Gives a host a second address, from which its connections come.
pub fn dial_from(host: usize, source: &str) -> Fallible<()> {
    ip(host, &format!("addr add {source}/32 dev eth0"))?;
    ip(
        host,
        &format!("route replace 10.99.0.0/24 dev eth0 src {source}"),
    )
}

/// Only Linux has network namespaces, so no host exists here.
#[cfg(not(target_os = "linux"))]
pub fn visit<T: Send>(host: usize, _: impl FnOnce() -> T + Send) -> T {
    panic!("there is no host {host}")
}

/// The words that precede a command line to run it on a host.
pub(crate) fn launcher(host: usize) -> [String; 2] {
    ["nsenter".into(), format!("--net=/run/netns/n{host}")]
}

/// Why packet filtering is unavailable; `None` if it works.
pub fn missing_requirement() -> Option<String> {
    let try_it = || {
        let all = [Fault::Cut, Fault::Loss(1), Fault::Reset, Fault::Redirect(1)];
        // Covers the rules of both the receiver and the sender.
        let faults = (2..)
            .zip(all)
            .flat_map(|(other, fault)| between(&[1], &[other], fault));
        let mut command = Command::new("nft");
        command.args(["--check", "--file", "-"]);
        run_with(command, &script(&faults.collect(), 1)).err()
    };
    missing_program(&["nft"]).or_else(|| try_it().map(|error| error.to_string()))
}

impl Network {
    /// Creates hosts `1 ..= hosts`.
    pub fn create(hosts: usize) -> Fallible<Self> {
        std::fs::create_dir_all("/run/netns")?;
        // A private mount, so the names are visible only inside the sandbox.
        run(&["mount", "-t", "tmpfs", "chaos", "/run/netns"])?;
        let ip = |words: &str| run(&words.split(' ').collect::<Vec<_>>());
        ip("ip link set lo up")?;
        ip("ip link add br0 type bridge")?;
        ip(&format!("ip addr add {HUB}/24 dev br0"))?;
        ip("ip link set br0 up")?;
        for host in 1..=hosts {
            ip(&format!("ip netns add n{host}"))?;
            ip(&format!(
                "ip link add v{host} type veth peer name eth0 netns n{host}"
            ))?;
            ip(&format!("ip link set v{host} master br0 up"))?;
            let addr = addr(host);
            for words in [
                "link set lo up",
                &format!("addr add {addr}/24 dev eth0"),
                "link set eth0 up",
            ] {
                self::ip(host, words)?;
            }
        }
        Ok(Self {
            hosts,
            faults: BTreeMap::new(),
        })
    }

    /// Replaces all current faults; each is keyed by `(from, to)`.
    pub fn set(
        &mut self,
        faults: impl IntoIterator<Item = ((usize, usize), Fault)>,
    ) -> Fallible<()> {
        let new: BTreeMap<_, _> = faults.into_iter().collect();
        let old = std::mem::replace(&mut self.faults, new);
        for host in 1..=self.hosts {
            let script = script(&self.faults, host);
            if script != self::script(&old, host) {
                let mut command = on(host);
                command.args(["nft", "-f", "-"]);
                run_with(command, &script)?;
            }
        }
        Ok(())
    }

    pub fn heal(&mut self) -> Fallible<()> {
        self.set([])
    }
}

/// The fault in both directions for every pair across the two groups.
pub fn between(some: &[usize], others: &[usize], fault: Fault) -> Vec<((usize, usize), Fault)> {
    let pairs = some
        .iter()
        .flat_map(|&a| others.iter().map(move |&b| (a, b)));
    pairs
        .filter(|(a, b)| a != b)
        .flat_map(|(a, b)| [((a, b), fault), ((b, a), fault)])
        .collect()
}

/// The nftables script of one host.
fn script(faults: &BTreeMap<(usize, usize), Fault>, host: usize) -> String {
    let (mut input, mut output) = (String::new(), String::new());
    for (&(from, to), fault) in faults {
        let source = addr(from);
        match fault {
            Fault::Cut if to == host => input += &format!("ip saddr {source} drop\n"),
            Fault::Loss(percent) if to == host => {
                input += &format!("ip saddr {source} numgen random mod 100 < {percent} drop\n");
            }
            Fault::Thin(rate) if to == host => {
                let limit = format!("limit rate over {rate} kbytes/second burst 64 kbytes");
                input += &format!("ip saddr {source} {limit} drop\n");
            }
            Fault::Reset if to == host => {
                input += &format!("ip saddr {source} meta l4proto tcp reject with tcp reset\n");
            }
            Fault::Redirect(port) if from == host => {
                let target = addr(to);
                output +=
                    &format!("ip daddr {target} tcp dport {RAFT_PORT} dnat ip to {HUB}:{port}\n");
            }
            _ => {}
        }
    }
    let mut script = "add table inet chaos\ndelete table inet chaos\n".to_owned();
    if !input.is_empty() || !output.is_empty() {
        script += &format!(
            "table inet chaos {{\nchain in {{\ntype filter hook input priority 0;\n{input}}}\n"
        );
        // Connection tracking only where a redirect needs it.
        if !output.is_empty() {
            script += &format!("chain out {{\ntype nat hook output priority -100;\n{output}}}\n");
        }
        script += "}\n";
    }
    script
}
