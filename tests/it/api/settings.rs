//! Settings that decide the results of commands come from the log: those of `Sessions`, and of the
//! machine inside.

use std::fs::File;

use ringraft::CapturedState;
use ringraft::session::{Answer, Request, SessionLimits, Sessions};

use super::*;

/// Has one setting, a byte. Each command with one sets it, and a query returns it.
struct Dial {
    configured: u8,
    effective: u8,
}

impl StateMachine for Dial {
    fn settings(&self) -> Vec<Vec<u8>> {
        vec![vec![self.configured]]
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.effective = entry.command[0];
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.effective);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let effective = self.effective;
        Ok(Box::new(move |to| to.write_all(&[effective])))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        from.read_exact(std::slice::from_mut(&mut self.effective))
    }
}

/// The limit of sessions, and the setting of the machine inside.
type Setting = (u32, u8);

fn limits(sessions: u32) -> SessionLimits {
    SessionLimits::default().with_sessions(sessions)
}

fn encoded(request: Request) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    bytes
}

/// # Nodes with settings
impl Rig {
    fn with_settings(settings: [Setting; 3]) -> Self {
        let mut group = Self::new();
        (0..3).for_each(|at| group.start_with_setting(at, settings[at]));
        group
    }

    fn start_with_setting(&mut self, at: usize, (sessions, dial): Setting) {
        let dial = Dial {
            configured: dial,
            effective: dial,
        };
        let (machine, journal) = (Sessions::new(dial, limits(sessions)), Journal::default());
        journal.0.sessions.get_or_init(|| machine.metrics());
        let started = self.places.initial_member(at).forward(false).start(machine);
        self.insert(at as u32 + 1, started.expect("it starts"), journal);
    }

    fn restart_with_setting(&mut self, at: usize, setting: Setting) {
        self.stop(at as u32 + 1);
        self.start_with_setting(at, setting);
    }

    /// The effective setting on each node, once the node has caught up.
    fn effective(&self) -> [Setting; 3] {
        [0, 1, 2].map(|at| {
            let query = encoded(Request::Plain);
            let reply = until_some("a read is answered", || {
                let read = self.nodes[at]
                    .framed()
                    .read(&query, Consistency::Linearizable);
                read.and_then(answer).ok()
            });
            let Answer::Applied(&[dial]) = Answer::decode(&reply.bytes) else {
                panic!("{reply:?}");
            };
            let metrics = self.journals[at]
                .0
                .sessions
                .get()
                .expect("set at the start");
            (metrics.status().limits.sessions, dial)
        })
    }
}

const DIFFERENT: [Setting; 3] = [(1, 1), (2, 2), (3, 3)];

#[test]
fn the_settings_of_the_first_leader_survive_other_leaders_snapshots_and_restores() {
    let mut group = Rig::with_settings(DIFFERENT);
    let initial = group.effective();
    assert!(
        DIFFERENT.iter().any(|one| initial == [*one; 3]),
        "{initial:?}"
    );
    for (at, setting) in DIFFERENT.into_iter().enumerate() {
        if at > 0 {
            answer(group.nodes[at].snapshot().expect("there is room")).expect("a snapshot");
        }
        group.restart_with_setting(at, setting);
        lead(&group.nodes, at as u32 + 1);
        assert_eq!(group.effective(), initial);
    }

    let backup = group.file("backup");
    let mut file = File::create(&backup).expect("a new file");
    group.nodes[0].export_snapshot(&mut file).expect("a backup");
    for (at, node) in group.nodes.iter().enumerate() {
        node.shutdown().expect("an orderly end");
        group.places.wipe(at);
        group
            .places
            .initial_member(at)
            .restore(&backup)
            .expect("it is restored");
    }
    (0..3).for_each(|at| group.start_with_setting(at, (9, 9)));
    assert_eq!(group.effective(), initial);
}

#[test]
fn the_first_start_after_a_release_without_settings_keeps_the_effective_limits() {
    let mut group = Rig::with_settings([(1, 1); 3]);
    lead(&group.nodes, 1);
    commit(&group.nodes[0], &encoded(Request::SetLimits(limits(5))));
    assert_eq!(group.effective(), [(5, 1); 3]);
    let dir = group.places.data_dir(1);
    std::fs::remove_file(dir.join("group-0/settings")).expect("it is there");
    group.restart_with_setting(1, (1, 2));
    // The limits would be proposed before the setting of the machine inside.
    until("all have the new setting", || {
        group.effective().iter().all(|(_, dial)| *dial == 2)
    });
    assert_eq!(group.effective(), [(5, 2); 3]);
}

#[test]
fn a_restart_changes_only_the_settings_that_differ_from_the_last_start() {
    let mut group = Rig::with_settings([(1, 1); 3]);
    let until_effective = |group: &Rig, setting| {
        until("all have the setting", || group.effective() == [setting; 3]);
    };
    let set_limits = |group: &Rig, sessions| {
        lead(&group.nodes, 1);
        commit(
            &group.nodes[0],
            &encoded(Request::SetLimits(limits(sessions))),
        );
    };
    set_limits(&group, 5);
    group.restart_with_setting(1, (1, 2));
    until_effective(&group, (5, 2));
    group.restart_with_setting(1, (7, 2));
    until_effective(&group, (7, 2));

    // It is proposed once, or the next change would be preceded by it.
    let file = group.places.data_dir(1).join("group-0/settings");
    let recorded = encoded(Request::SetLimits(limits(7)));
    until("the node has noted that", || {
        let bytes = std::fs::read(&file).expect("it is there");
        bytes.windows(recorded.len()).any(|part| part == recorded)
    });
    set_limits(&group, 5);
    group.restart_with_setting(1, (7, 3));
    until_effective(&group, (5, 3));
}

/// A journal with these settings.
struct Configured(Machine, Vec<Vec<u8>>);

impl StateMachine for Configured {
    fn settings(&self) -> Vec<Vec<u8>> {
        self.1.clone()
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.0.apply(batch)
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// Starts the only member with these settings.
fn start_configured(places: &Places, settings: &[&str]) -> (Node, Journal) {
    let journal = Journal::default();
    let machine = Machine::new(&journal);
    let settings = settings.iter().map(|one| one.as_bytes().into()).collect();
    (places.start(0, Configured(machine, settings)), journal)
}

/// Waits until the state machine has got this command last, and stops the node.
fn stop_after((node, journal): (Node, Journal), last: &[u8]) -> Vec<Vec<u8>> {
    until("the setting is applied", || {
        journal.commands().last().is_some_and(|it| it == last)
    });
    node.shutdown().expect("an orderly end");
    let mut commands = journal.commands();
    commands.dedup(); // A start repeats a change that the last process has not recorded.
    commands
}

#[test]
fn a_log_that_was_bootstrapped_without_settings_gets_them_and_is_replayed_with_the_first_ones() {
    let mut places = Places::new();
    places.members.truncate(1);
    let (node, _) = start_configured(&places, &[]);
    commit(&node, b"use");
    node.shutdown().expect("an orderly end");
    let applied = stop_after(start_configured(&places, &["old"]), b"old");
    assert_eq!(applied, [b"use", b"old"]);
    let applied = stop_after(start_configured(&places, &["new"]), b"new");
    assert_eq!(applied, [b"old", b"use", b"old", b"new"]);
}

#[test]
fn a_setting_that_returns_after_a_start_without_any_is_proposed() {
    let mut places = Places::new();
    places.members.truncate(1);
    for settings in [&["set"][..], &[]] {
        let (node, _) = start_configured(&places, settings);
        commit(&node, b"use");
        node.shutdown().expect("an orderly end");
    }
    let (node, journal) = start_configured(&places, &["set"]);
    until("the log is replayed", || journal.count() >= 3);
    let applied = stop_after((node, journal), b"set");
    assert_eq!(applied, [b"set", b"use", b"set"]);
}
