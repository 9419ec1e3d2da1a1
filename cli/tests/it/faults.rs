//! A seeded test of the tool's promise: exit status 0 means the wanted state, whatever has happened
//! during the command. The hosts themselves tell the state, and not the tool.
//!
//! Each step gives a random command, and strikes once the first new replica is being opened. The
//! tool is paused meanwhile, so its last survey comes later. Other steps mistype a command, let a
//! drained host return, or kill a backup and work on its restored copy. `SEEDS=1..20` chooses more
//! runs.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Stdio};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use test_support::rng::Rng;
use test_support::wait::until;

use super::backup::says;
use super::fleet::Fleet;
use super::text;

const HOSTS: u32 = 5;
const GROUPS: u32 = 5;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Death,
    Restart,
    NewDisk,
    FullVolume,
    /// A second operator gives another command.
    Rival,
    /// A second operator gives the same command, and both tools run at the same time.
    Twin,
    /// A second operator drains another host.
    OtherDrain,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Strike(Fault),
    Mistype,
    ReturningHost,
    RestoredCopy,
}

/// A command, by the state that it wants.
#[derive(Clone, Debug)]
enum Wish {
    Spread { add: Vec<u32>, drain: Option<u32> },
    Replace { old: u32, new: u32 },
}

impl Wish {
    fn drain(host: u32) -> Self {
        Self::Spread {
            add: Vec::new(),
            drain: Some(host),
        }
    }
}

#[test]
fn status_0_means_the_wanted_state_while_hosts_fail_and_a_second_tool_runs() {
    let seeds = std::env::var("SEEDS").unwrap_or("1..2".into());
    let (first, end) = seeds.split_once("..").expect("SEEDS=FIRST..END");
    for seed in first.parse().expect("a number")..end.parse().expect("a number") {
        let mut run = Run::new(seed);
        use Fault::{Death, FullVolume, NewDisk, OtherDrain, Restart, Rival, Twin};
        let faults = [Death, Restart, NewDisk, FullVolume, Rival, Twin, OtherDrain];
        let mut steps = Vec::from(faults.map(Step::Strike));
        steps.extend([Step::Mistype, Step::ReturningHost, Step::RestoredCopy]);
        run.rng.shuffle(&mut steps);
        for step in steps {
            println!("seed {seed}: {step:?}");
            match step {
                Step::Strike(fault) => run.step(fault),
                Step::Mistype => run.mistype(),
                Step::ReturningHost => run.let_a_drained_host_return(),
                Step::RestoredCopy => run.work_on_a_restored_copy(),
            }
            run.repair();
        }
    }
}

struct Run {
    fleet: Fleet,
    rng: Rng,
    /// The acknowledged commands of each group.
    counts: BTreeMap<u32, u64>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let fleet = Fleet::new(HOSTS, GROUPS, |_| vec![1, 2, 3]);
        Self {
            counts: (1..=GROUPS).map(|it| (it, fleet.count(it))).collect(),
            rng: Rng::new(seed, "tool", 0),
            fleet,
        }
    }

    fn pick(&mut self, hosts: &[u32]) -> u32 {
        hosts[self.rng.below(hosts.len())]
    }

    /// The number of voters on each host that has any.
    fn loads(&self) -> BTreeMap<u32, usize> {
        let mut loads = BTreeMap::new();
        for voter in (1..=GROUPS).flat_map(|group| self.fleet.members(group).0) {
            *loads.entry(voter).or_default() += 1;
        }
        loads
    }

    /// A command that has to open a replica.
    fn wish(&mut self) -> Wish {
        let loads = self.loads();
        let (used, idle): (Vec<u32>, Vec<u32>) = (1..=HOSTS).partition(|it| loads.contains_key(it));
        let old = self.pick(&used);
        match self.rng.below(4) {
            _ if idle.is_empty() => Wish::Spread {
                add: idle,
                drain: Some(old),
            },
            0 => Wish::Replace {
                old,
                new: self.pick(&idle),
            },
            1 => Wish::Spread {
                add: idle,
                drain: None,
            },
            _ => Wish::Spread {
                add: idle,
                drain: Some(old),
            },
        }
    }

    /// The only host that the tool is told of.
    fn peer(&self) -> u32 {
        *self.loads().keys().next().expect("a voter")
    }

    fn spawn(&self, wish: &Wish) -> Child {
        let words = match wish {
            Wish::Replace { old, new } => {
                format!("--all replace {old} {new} {}", self.fleet.addr(*new))
            }
            Wish::Spread { add, drain } => {
                let add = (!add.is_empty()).then(|| format!(" --add {}", self.fleet.list(add)));
                let drain = drain.map(|host| format!(" --drain {host}"));
                format!(
                    "rebalance-replicas{}",
                    String::from_iter(add.into_iter().chain(drain))
                )
            }
        };
        let peer = self.fleet.addr(self.peer());
        let line = format!("admin --peers {peer} --parallel 2 --timeout 4 {words}");
        let mut command = self.fleet.command(&line);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("it runs")
    }

    fn step(&mut self, fault: Fault) {
        let (wish, other) = match fault {
            Fault::OtherDrain => {
                let mut hosts = Vec::from_iter(1..=HOSTS);
                self.admin(&format!(
                    "rebalance-replicas --add {}",
                    self.fleet.list(&hosts)
                ));
                self.rng.shuffle(&mut hosts);
                (Wish::drain(hosts[0]), Wish::drain(hosts[1]))
            }
            _ => (self.wish(), self.wish()),
        };
        let (opening, is_opening) = sync_channel(0);
        self.fleet.announce_openings(Some(opening));
        let peer = self.peer();
        let mut tools = vec![self.spawn(&wish)];
        let mut target = None;
        until("a replica is being opened, or the tool has ended", || {
            target = is_opening.recv_timeout(Duration::from_millis(50)).ok();
            target.is_some() || tools[0].try_wait().expect("a child").is_some()
        });
        let (pid, is_running) = (Pid::from_child(&tools[0]), target.is_some());
        let signal = |signal| is_running.then(|| kill_process(pid, signal).expect("it is ours"));
        signal(Signal::STOP);
        let target = target.map(|(host, _release)| host);
        self.fleet.announce_openings(None);
        drop(is_opening);

        let any = 1 + self.rng.below(HOSTS as usize) as u32;
        let victim = self.pick(&[target.unwrap_or(any), peer, any]);
        let mut has_drained = false;
        match fault {
            Fault::Death => self.fleet.stop(victim),
            Fault::Restart | Fault::NewDisk => {
                self.fleet.stop(victim);
                if matches!(fault, Fault::NewDisk) {
                    self.fleet.erase(victim);
                }
                self.fleet.start(victim);
            }
            Fault::FullVolume => self.fleet.running[&victim].1.is_full.store(true, SeqCst),
            Fault::Rival => _ = self.finish(vec![self.spawn(&other)], &other),
            Fault::OtherDrain => has_drained = self.finish(vec![self.spawn(&other)], &other),
            Fault::Twin => tools.push(self.spawn(&wish)),
        }
        println!("{wish:?} meets {fault:?}, with the victim {victim} or {other:?}");
        signal(Signal::CONT);
        if is_running {
            self.finish(tools, &wish);
        } else {
            tools.iter_mut().for_each(|tool| drop(tool.wait()));
        }
        if let (
            true,
            Wish::Spread {
                drain: Some(host), ..
            },
        ) = (has_drained, other)
        {
            assert!(!self.loads().contains_key(&host), "node {host} is back");
        }
    }

    /// Runs a command that has to succeed.
    fn admin(&self, words: &str) {
        let line = format!("admin --peers {} {words}", self.fleet.addr(self.peer()));
        self.fleet.says(&line, 0, "");
    }

    /// The members of each group, and the groups of each host.
    fn state(&self) -> (Vec<u64>, Vec<Vec<u32>>) {
        let members = (1..=GROUPS).map(|it| self.fleet.leader(it).members().index);
        let hosts = self.fleet.running.values();
        let stored = hosts.map(|(host, _)| host.stored_groups().expect("listed"));
        (members.collect(), stored.collect())
    }

    /// Runs a command that has to fail, and to change nothing.
    fn assert_refused(&self, line: &str) {
        let before = self.state();
        let done = self.fleet.command(line).output().expect("it runs");
        assert_matches!(
            done.status.code(),
            Some(1 | 2 | 4),
            "{line}: {}",
            text(&done)
        );
        assert_eq!(self.state(), before, "{line}");
    }

    fn mistype(&mut self) {
        let used = Vec::from_iter(self.loads().into_keys());
        let (host, unused) = (self.pick(&used), self.fleet.unused_addr());
        let (typo, other) = (11 * host, 1 + host % HOSTS);
        let (addr, peer) = (self.fleet.addr(other), self.fleet.addr(self.peer()));
        for words in [
            format!("rebalance-replicas --drain {host},{typo}"),
            format!("rebalance-replicas --add {typo}={addr}"),
            format!("rebalance-replicas --add {host}={addr}"),
            format!("rebalance-replicas --zone a={typo}"),
            format!("--all remove {typo}"),
            format!("--all replace {typo} {other} {addr}"),
            format!("--all replace {host} {typo} {unused}"),
            format!("--all move {host} {unused}"),
            format!("--group {typo} delete-group --close --yes"),
            format!("--group {host} delete-group --close"),
            format!("unsafe-reset-members --lost {host} --yes"),
        ] {
            self.assert_refused(&format!("admin --peers {peer} --timeout 0 {words}"));
        }
    }

    /// Drains a host, with all others as targets.
    fn drain(&self, host: u32) {
        let others = Vec::from_iter((1..=HOSTS).filter(|it| *it != host));
        let peer = *self
            .loads()
            .keys()
            .find(|it| **it != host)
            .expect("a voter");
        let (peer, add) = (self.fleet.addr(peer), self.fleet.list(&others));
        let line = format!("admin --peers {peer} rebalance-replicas --add {add} --drain {host}");
        self.fleet.says(&line, 0, "");
    }

    /// The host has missed its drain, and the deletion of one of its groups.
    fn let_a_drained_host_return(&mut self) {
        const DELETED: u32 = 100;
        let mut hosts = Vec::from_iter(self.loads().into_keys());
        self.rng.shuffle(&mut hosts);
        self.fleet.found(DELETED, &hosts[..3], 0);
        self.fleet.stop(hosts[0]);
        self.drain(hosts[0]);
        self.admin(&format!("--group {DELETED} delete-group --close --yes"));
        self.fleet.start(hosts[0]);
        self.drain(hosts[0]);
        self.check(&Wish::drain(hosts[0]));
        self.admin("--all members");
    }

    /// Kills a backup, finishes it after further commands, and restores it. The copy gets a drained
    /// host of the original, and returns it.
    fn work_on_a_restored_copy(&mut self) {
        const COPY: u32 = HOSTS + 1;
        let (folder, peer) = (self.fleet.path("backup"), self.fleet.addr(self.peer()));
        let back_up = format!(
            "backup --all --parallel 1 --peers {peer} {}",
            folder.display()
        );
        let mut command = self
            .fleet
            .command(&format!("{back_up} --bytes-per-second 2000"));
        let mut tool = command.stdout(Stdio::null()).spawn().expect("it runs");
        let file = folder.join(format!("group-{}.backup", 1 + self.rng.below(2)));
        until("a file is written", || file.exists());
        tool.kill().expect("it is ours");
        tool.wait().expect("it ends");
        let _ = std::fs::remove_file(folder.join("manifest.json")); // The tool may have been quick.
        for (group, count) in &mut self.counts {
            *count += u64::from(self.rng.flip() && self.fleet.increment(*group));
        }
        self.fleet.says(&back_up, 0, "");

        let mut copy = Fleet::stopped(COPY);
        let (dir, members) = (copy.path(COPY), copy.list(&[COPY]));
        let (from, to) = (folder.display(), dir.display());
        let restore =
            format!("restore --all {from} {to} --id {COPY} --cluster fleet --members {members}");
        says(&Vec::from_iter(restore.split(' ')), 0);
        copy.start(COPY);
        for (group, count) in &self.counts {
            assert!(
                copy.count(*group) >= *count,
                "the backup of group {group} is old"
            );
        }

        let used = Vec::from_iter(self.loads().into_keys());
        let guest = self.pick(&used);
        let admin = format!("admin --peers {}", copy.addr(COPY));
        let add = format!(
            "{admin} rebalance-replicas --add {}",
            self.fleet.list(&[guest])
        );
        let delete = format!(
            "--group {} delete-group --close --yes",
            self.pick(&[1, 2, 3])
        );
        self.assert_refused(&add);
        self.assert_refused(&format!("{admin},{peer} {delete}"));
        self.drain(guest);
        let before = self.state();
        copy.says(&add, 0, "2 moves");
        copy.says(&format!("{admin} {delete}"), 0, "deleted");
        copy.says(
            &format!("{admin} rebalance-replicas --drain {guest}"),
            0,
            "",
        );
        assert_eq!(self.state(), before);
        self.admin(&format!(
            "rebalance-replicas --add {}",
            self.fleet.list(&[guest])
        ));
    }

    /// Waits for the tools, and checks the state if all report success. Returns whether they do.
    fn finish(&self, tools: Vec<Child>, wish: &Wish) -> bool {
        let outputs = tools
            .into_iter()
            .map(|it| it.wait_with_output().expect("it ends"));
        let failures = outputs.filter(|done| {
            println!("{}{}", text(done), done.status);
            assert_matches!(done.status.code(), Some(0..=4), "it has crashed");
            !done.status.success()
        });
        let has_succeeded = failures.count() == 0;
        if has_succeeded {
            self.check(wish);
        }
        has_succeeded
    }

    /// Ends all faults. The tool then has to succeed.
    fn repair(&mut self) {
        for id in 1..=HOSTS {
            match self.fleet.running.get(&id) {
                Some((_, program)) => program.is_full.store(false, SeqCst),
                None => self.fleet.start(id),
            }
        }
        // An interrupted `replace` leaves an operator's learner.
        let learners = (1..=GROUPS)
            .flat_map(|group| self.learners(group).into_iter().map(move |it| (group, it)));
        for (group, node) in Vec::from_iter(learners) {
            let peer = self.fleet.addr(self.fleet.leader(group).status().id.0);
            self.fleet.says(
                &format!("admin --peers {peer} --group {group} remove {node}"),
                0,
                "",
            );
        }
        let peers = Vec::from_iter((1..=HOSTS).map(|id| self.fleet.addr(id))).join(",");
        // That takes back the drains that have failed.
        let used = self.fleet.list(&Vec::from_iter(self.loads().into_keys()));
        let line = format!("admin --peers {peers} rebalance-replicas --add {used}");
        println!("{}", self.fleet.says(&line, 0, ""));
        self.check(&Wish::Spread {
            add: Vec::new(),
            drain: None,
        });
        for (group, count) in &mut self.counts {
            assert!(
                self.fleet.count(*group) >= *count,
                "group {group} has lost a command"
            );
            *count += u64::from(self.fleet.increment(*group));
        }
    }

    /// The learners of a group that are not those of a move or a refill.
    fn learners(&self, group: u32) -> Vec<u32> {
        let list = self.fleet.leader(group).members().list;
        let is_whole = list.iter().filter(|it| it.votes).count() == 3;
        let learners = list
            .iter()
            .filter(|it| is_whole && !it.votes && it.priority.is_none());
        learners.map(|it| it.id.0).collect()
    }

    fn check(&self, wish: &Wish) {
        let (fleet, loads) = (&self.fleet, self.loads());
        let has_replica = |id: &u32, group| {
            let node = fleet.running.get(id).and_then(|_| fleet.node(*id, group));
            node.is_some_and(|node| node.status().is_member && node.status().last > 0)
        };
        let (add, drain) = match wish {
            Wish::Spread { add, drain } => (add, drain),
            Wish::Replace { old, new } => {
                for group in 1..=GROUPS {
                    let (voters, learners) = fleet.members(group);
                    assert!(
                        !voters.contains(old) && !learners.contains(old),
                        "group {group}"
                    );
                    assert!(voters.len() + learners.len() >= 3, "group {group}");
                    let is_up = fleet.running.contains_key(new);
                    assert!(!voters.contains(new) || !is_up || has_replica(new, group));
                }
                return;
            }
        };
        let mut members = BTreeSet::new();
        for group in 1..=GROUPS {
            let (voters, learners) = fleet.members(group);
            assert_eq!(
                (voters.len(), &learners),
                (3, &self.learners(group)),
                "group {group}"
            );
            assert!(
                voters.iter().all(|id| has_replica(id, group)),
                "group {group}: {voters:?}"
            );
            members.extend(voters.iter().chain(&learners).map(|id| (*id, group)));
        }
        assert!(
            members.iter().all(|(id, _)| Some(*id) != *drain),
            "{members:?}"
        );
        let staying = BTreeSet::from_iter(loads.keys().chain(add));
        for id in staying.iter().copied().chain(drain) {
            let stored = fleet
                .running
                .get(id)
                .map(|it| it.0.stored_groups().expect("listed"));
            assert!(
                stored
                    .iter()
                    .flatten()
                    .all(|group| members.contains(&(*id, *group))),
                "node {id}: {stored:?}"
            );
        }
        // A full host, or an operator's learner, may be in the way of even counts.
        let is_hindered = fleet.running.values().any(|it| it.1.is_full.load(SeqCst))
            && drain.is_some()
            || members.len() > 3 * GROUPS as usize;
        let counts = BTreeSet::from_iter(staying.iter().map(|id| loads.get(id).unwrap_or(&0)));
        let (least, most) = counts.first().zip(counts.last()).expect("a host");
        assert!(is_hindered || **most <= **least + 1, "{loads:?}");
    }
}
