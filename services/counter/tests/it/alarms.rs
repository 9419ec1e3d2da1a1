//! Tests that the alarms of `docs/health.md` begin and end with their cause, in the metrics and in
//! `admin status`. The nodes that show an alarm run on until it has ended.

use test_support::counters::Cluster;

use crate::admin::{admin, done, top};
use crate::corruption::{Damage, KEEP, files, segments};
use crate::monitoring::Monitored;
use crate::snapshots::{fill, snapshot_number};
use crate::until;

/// The gauges of the alerts, with their values on a sound node.
const SOUND: [(&str, &str); 11] = [
    ("changing_members", "0"),
    ("damaged", "0"),
    ("excluded", "0"),
    ("failed", "0"),
    ("healing", "0"),
    ("is_member", "1"),
    ("list_problem", "0"),
    ("peer_up", "1"),
    ("refusals", "0"),
    ("snapshot_failing", "0"),
    ("stalled", "0"),
];

impl Monitored {
    /// The gauges that differ from those of a sound node. `None`: the server is starting.
    fn alarms(&self, id: usize) -> Option<Vec<&'static str>> {
        let (_, text) = self.get(id, "/metrics").ok()?;
        let raised = SOUND.iter().filter(|(name, sound)| {
            let series = format!("ringraft_{name}{{");
            let mut lines = text.lines().filter(|line| line.starts_with(&series));
            lines.any(|line| line.rsplit(' ').next() != Some(sound))
        });
        text.contains("ringraft_failed{")
            .then(|| raised.map(|(name, _)| *name).collect())
    }

    /// Waits until a server raises `gauge`, and the tool has `reason` when it asks server `via`.
    fn until_alarm(&self, gauge: &str, via: usize, reason: &str) {
        until(format_args!("{gauge} is raised, with {reason:?}"), || {
            let raises = |id: &usize| self.alarms(*id).is_some_and(|it| it.contains(&gauge));
            self.cluster.running().iter().any(raises) && {
                let (code, text) = admin(&self.cluster, via, "status");
                code == 1 && text.contains(reason)
            }
        });
    }

    fn until_sound(&self) {
        for id in self.cluster.running() {
            until(format_args!("server {id} has no alarm"), || {
                self.alarms(id) == Some(Vec::new()) && admin(&self.cluster, id, "status").0 == 0
            });
        }
    }
}

#[test]
fn the_alarms_for_absent_members_end_with_their_return_or_removal() {
    let mut servers = Monitored::start_with(3, &[]);
    servers.until_sound();
    servers.cluster.kill(3);
    servers.until_alarm("peer_up", 1, "does not answer");
    servers.cluster.kill(2);
    servers.until_alarm("stalled", 1, "cut off");
    servers.until_alarm("stalled", 1, "has no leader");
    (2..=3).for_each(|id| servers.cluster.start_node(id));
    servers.until_sound();

    done(&servers.cluster, 1, "remove 3");
    servers.until_alarm("is_member", 3, "was removed");
    let add = format!("add 3 127.0.0.1:{}", servers.cluster.raft_port(3));
    done(&servers.cluster, 1, &add);
    servers.until_sound();

    servers.cluster.kill(3);
    servers.until_alarm("peer_up", 1, "does not answer");
    done(&servers.cluster, 1, "remove 3");
    servers.until_sound();
}

#[test]
fn the_alarms_for_a_wrong_directory_end_with_the_right_one_or_a_removal() {
    let mut servers = Monitored::start_with(3, &[]);
    servers.cluster.incr(1, "a");
    servers.until_sound();
    let aside = servers.cluster.path().join("other");
    let swap = |servers: &mut Monitored| {
        servers.cluster.kill(3);
        servers.cluster.swap_data(3, &aside);
        servers.cluster.start_node(3);
    };
    swap(&mut servers);
    servers.until_alarm("refusals", 1, "another directory");
    servers.until_alarm("excluded", 1, "excluded: ");
    until("top counts the nodes that refuse too", || {
        let screen = top(&servers.cluster, 1);
        screen.contains("alarms: 3") && screen.contains("3     excluded")
    });
    until("the empty node does not hide the leader", || {
        admin(&servers.cluster, 3, "status")
            .1
            .contains("leads group 0, but")
    });
    until("a wait names the exclusion", || {
        admin(&servers.cluster, 1, "--timeout 1 wait --member 3")
            .1
            .contains("node 3 is excluded")
    });
    swap(&mut servers);
    servers.until_sound();

    std::fs::remove_dir_all(&aside).expect("removed");
    swap(&mut servers);
    servers.until_alarm("refusals", 1, "another directory");
    servers.cluster.kill(3);
    done(&servers.cluster, 1, "remove 3");
    servers.until_sound();
}

#[test]
fn the_alarms_for_a_late_initial_member_end_when_it_runs() {
    let mut cluster = Cluster::prepare(3);
    (1..=2).for_each(|id| cluster.start_node(id));
    until("the tool names the missing founder and the remedy", || {
        let text = admin(&cluster, 1, "status").1;
        text.contains("and waits for 3.") && text.contains("RINGRAFT_FOUND_WITH_ALL=false")
    });
    cluster.environment = vec![("RINGRAFT_FOUND_WITH_ALL", "false".into())];
    for id in 1..=2 {
        cluster.kill(id);
        cluster.start_node(id);
    }
    until("the tool names the seat", || {
        admin(&cluster, 1, "status")
            .1
            .contains("the seats of 3 are open")
    });
    let info = cluster.info(1).expect("it answers");
    assert!(info.number("common_format_level") < info.number("format_level"));
    until("node 1 has the seats", || {
        cluster.info(1).is_some_and(|it| it.number("applied") >= 2)
    });
    cluster.kill(2);
    until("the tool names the seat without a leader", || {
        let text = admin(&cluster, 1, "status").1;
        text.contains("has no leader") && text.contains("the seats of 3 are open")
    });
    until("top counts it", || top(&cluster, 1).contains("alarms: 1"));
    (2..=3).for_each(|id| cluster.start_node(id));
    until("the cluster is sound", || {
        admin(&cluster, 1, "status").0 == 0 && !top(&cluster, 1).contains("alarms: ")
    });
    cluster.until_info(1, "common_format_level", info.text("format_level"));
}

#[test]
fn the_alarm_for_a_list_ends_when_the_members_follow_it() {
    let mut servers = Monitored::start_with(3, &["--follow-list"]);
    servers.until_sound();
    let shorter = servers.cluster.list_of(&[1, 2]);
    servers.cluster.terminate(1);
    servers.cluster.start_with(1, &shorter);
    servers.until_alarm("list_problem", 1, "list of members: ");
    servers.cluster.terminate(2);
    servers.cluster.start_with(2, &shorter);
    servers.cluster.until_info(1, "voters", "1,2");
    servers.cluster.terminate(3);
    servers.until_sound();
}

/// A server without peers, which cannot repair a record. Its snapshots take seconds.
fn scrubbed_server() -> Monitored {
    let args = ["--scrub-every=100ms", "--snapshot-bytes-per-second=150000"];
    let server = Monitored::start_with(1, &[&KEEP[..], &args].concat());
    fill(&server.cluster, 1, 10, 20);
    server
}

#[test]
fn the_alarm_for_damage_ends_when_a_snapshot_supersedes_it() {
    let server = scrubbed_server();
    let group = server.cluster.data(1).join("group-0");
    let record = || Damage::at(segments(&group, 1).remove(0), 4096 + 60);
    let snapshot = || Damage::at(files(group.join("snap"), "snap").remove(0), 300_000);
    for (find, taken) in [(&record as &dyn Fn() -> Damage, 1), (&snapshot, 2)] {
        let damage = find();
        damage.inject();
        server.until_alarm("damaged", 1, &damage.place());
        server.until_sound();
        assert_eq!(snapshot_number(&server.cluster, 1, "snapshot_taken"), taken);
    }
}
