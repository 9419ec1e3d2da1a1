//! Plays the life of a StatefulSet, while a client writes through its service. No acknowledged key
//! may be missing after any step.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use crate::clients::Kind;
use crate::container::Site;
use crate::manifest::NAMESPACE;
use crate::pods::{Pods, expect_closed_raft_port, passes, report};

const WRITE_PAUSE: Duration = Duration::from_millis(200);

struct Play<'a> {
    pods: Pods<'a>,
    kind: Kind,
    acknowledged: Arc<Mutex<Vec<u32>>>,
}

pub fn repairs(site: Site<'_>, kind: Kind) {
    let mut play = Play::begin(Pods::apply(site, kind), kind);
    play.step("start", |pods| pods.create(0..3));
    play.step("rolling update", |pods| {
        for ordinal in (0..3).rev() {
            pods.delete([ordinal], Signal::TERM);
            pods.create([ordinal]);
            pods.until_ready();
        }
    });
    play.step("lost volume", |pods| {
        pods.delete([0], Signal::KILL);
        pods.lose_volume(0);
        pods.create([0]);
    });
    play.step("a restart during a count of 4", restart_with_passing_count);
    play.step("3 to 1 by mistake, and back", |pods| {
        pods.scale(1);
        pods.scale(3);
    });

    play.pods.site.step = "backup and restore";
    let keys = play.keys();
    let backup = back_up(&mut play.pods);
    play.pods.scale(0);
    empty_majority_waits(&mut play.pods);
    restore(&mut play.pods, &backup);
    let port = play.pods.manifest.client_port();
    kind.until_all_have(&mut play.pods.site, port, &keys);
}

pub fn scaling(site: Site<'_>, kind: Kind) {
    let mut play = Play::begin(Pods::apply(site, kind), kind);
    play.step("start, with a slow API server", |pods| {
        pods.api.stall_once();
        pods.create(0..3);
    });
    play.step("3 to 5", |pods| pods.scale(5));
    play.step("outage of everything", outage);
    play.step("5 to 3, without the leader", |pods| {
        let peer = format!("127.0.0.1:{}", pods.manifest.raft_port());
        let mut transfer =
            (pods.pod(0)).exec(&["ringraft", "admin", "--peers", &peer, "transfer", "5"]);
        let leads = |_: &Site<'_>| transfer.output().expect("it runs").status.success();
        pods.site.until("the last pod leads", leads);
        pods.scale(3);
    });
    play.step("3 to 5 on the old volumes", |pods| pods.scale(5));
    play.step("5 to 3, with a slow controller", |pods| {
        pods.api.set(Some(3));
        let (last, port) = (pods.name(4), pods.manifest.raft_port());
        let knows =
            |site: &Site<'_>| report(&site.running[&last], port).is_some_and(|it| it.1.removed);
        pods.site.until("the last pod knows of its removal", knows);
        pods.scale(3);
    });
    play.step("3 to 5 on an old and a new volume", |pods| {
        pods.lose_volume(3);
        pods.scale(5);
    });
}

impl<'a> Play<'a> {
    fn begin(pods: Pods<'a>, kind: Kind) -> Self {
        let acknowledged = Arc::default();
        let (endpoints, keys) = (pods.endpoints.clone(), Arc::downgrade(&acknowledged));
        thread::spawn(move || write(kind, &endpoints, &keys));
        Self {
            pods,
            kind,
            acknowledged,
        }
    }

    fn keys(&self) -> Vec<u32> {
        self.acknowledged.lock().expect("no panic").clone()
    }

    /// After each step the cluster is whole, takes writes, and has all earlier ones on each pod.
    fn step(&mut self, name: &'static str, act: impl FnOnce(&mut Pods<'a>)) {
        self.pods.site.step = name;
        act(&mut self.pods);
        self.pods.until_members_are_replicas();
        self.pods.until_ready();
        self.pods.until_all_pass("livenessProbe");
        let count = || self.acknowledged.lock().expect("no panic").len();
        let before = count();
        (self.pods.site).until("a write is acknowledged", |_| count() > before);
        let (port, keys) = (self.pods.manifest.client_port(), self.keys());
        self.kind.until_all_have(&mut self.pods.site, port, &keys);
    }
}

/// Until the play ends.
fn write(kind: Kind, endpoints: &Mutex<Vec<String>>, acknowledged: &Weak<Mutex<Vec<u32>>>) {
    for key in 0.. {
        thread::sleep(WRITE_PAUSE);
        let Some(acknowledged) = acknowledged.upgrade() else {
            return;
        };
        let ready = endpoints.lock().expect("no panic").clone();
        let addr = ready.get(key as usize % ready.len().max(1));
        if addr.is_some_and(|addr| kind.write(addr, key)) {
            acknowledged.lock().expect("no panic").push(key);
        }
    }
}

/// All pods die, and three return at other addresses while the API server is down. Their last lists
/// have three lines. Neither that, nor the missing pods and DNS records, change the members.
fn outage(pods: &mut Pods<'_>) {
    pods.delete(0..5, Signal::KILL);
    pods.api.set(None);
    pods.create([2, 1, 0]);
    pods.until_ready();
    for replicas in [None, Some(5)] {
        pods.api.set(replicas);
        let has_acted = |_: &Site<'_>| pods.api.requests() >= 2;
        pods.site.until("the leader has asked twice", has_acted);
        let (port, mut counts) = (pods.manifest.raft_port(), Vec::new());
        pods.site.until("each pod reports its members", |site| {
            let reports = site.running.values().filter_map(|pod| report(pod, port));
            counts = reports.map(|(_, it)| it.members.list.len()).collect();
            counts.len() == 3
        });
        assert_eq!(counts, [5; 3]);
    }
    pods.create(3..5);
}

/// A pod takes its list back when the count does, without a restart.
fn restart_with_passing_count(pods: &mut Pods<'_>) {
    let peer = format!("127.0.0.1:{}", pods.manifest.raft_port());
    let status =
        |pods: &Pods<'_>| (pods.pod(0)).exec(&["ringraft", "admin", "--peers", &peer, "status"]);
    pods.delete([2], Signal::TERM);
    pods.api.set(Some(4));
    pods.create([2]);
    pods.until_ready();
    pods.api.set(Some(3));
    pods.until_members_are_replicas();
    let mut after = status(pods);
    let is_sound = |_: &Site<'_>| after.output().expect("it runs").status.success();
    pods.site.until("the status is sound", is_sound);
}

/// `kubectl exec POD -- ringraft backup … - > FILE`
fn back_up(pods: &mut Pods<'_>) -> PathBuf {
    let peer = format!("127.0.0.1:{}", pods.manifest.raft_port());
    let mut backup = (pods.pod(0)).exec(&["ringraft", "backup", "--peers", &peer, "-"]);
    let file = pods.site.folder("operator").join("backup");
    pods.site.until("a backup is made", |_| {
        let made = backup.output().expect("it runs");
        fs::write(&file, made.stdout).expect("written");
        made.status.success()
    });
    expect_closed_raft_port(pods.pod(0), pods.manifest.raft_port());
    file
}

/// Two of three pods have lost their volumes, and the one with the data does not run.
fn empty_majority_waits(pods: &mut Pods<'_>) {
    pods.replicas = 3;
    pods.api.set(Some(3));
    (0..2).for_each(|ordinal| pods.lose_volume(ordinal));
    let name = pods.name(1);
    let notices = |site: &Site<'_>| site.log(&name).matches("and waits for 3.").count();
    let before = notices(&pods.site);
    pods.create(0..2);
    (pods.site).until("it says what it waits for", |site| notices(site) > before);
    pods.until_all_pass("livenessProbe");
    for pod in pods.site.running.values() {
        assert!(
            !passes(&pods.manifest, pod, "readinessProbe"),
            "a second cluster"
        );
    }
    pods.delete(0..2, Signal::TERM);
}

/// Restores the pods from a backup, as docs/deployment.md says.
fn restore(pods: &mut Pods<'_>, backup: &Path) {
    let (domain, port) = (pods.manifest.domain(), pods.manifest.raft_port());
    let line = |at| format!("{}={}{domain}:{port}", at + 1, pods.name(at));
    let (members, set) = ([0, 1, 2].map(line).join(","), pods.manifest.name());
    for ordinal in 0..3 {
        pods.lose_volume(ordinal);
        let (mut spec, id) = (pods.spec(ordinal), ordinal + 1);
        let command = format!(
            "ringraft restore - /data --id {id} --cluster {set}.{NAMESPACE} --members {members}"
        );
        spec.command = command.split(' ').map(Into::into).collect();
        let input = File::open(backup).expect("it was made");
        let done = pods.site.job(&spec).stdin(input).output().expect("it runs");
        assert!(done.status.success(), "{done:?}");
    }
    pods.create(0..3);
    pods.until_members_are_replicas();
    pods.until_ready();
}
