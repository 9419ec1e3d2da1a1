//! After a restore no fencing token falls, and no old session holds a lock.

use std::cell::Cell;
use std::fs;
use std::process::Command;

use test_support::programs::ringraft;
use test_support::tools::run_with;
use test_support::zookeeper::{CREATE, Client, EXISTS, SET, Session, create};

use crate::{Servers, get, http, path};

const SESSION_MS: i32 = 600_000;
/// 2026-01-01, from which the epochs of restored backups count the seconds.
const FIRST_EPOCH_SECONDS: i64 = 1_767_225_600;
const BAD_VERSION: i32 = -103;

fn start(count: usize, more: &str) -> (Servers, u16) {
    let admin = Cell::new(0);
    let servers = Servers::start_with(count, |port| {
        admin.set(port);
        format!(
            "maxSessionTimeout={SESSION_MS}\nadmin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={port}\n{more}"
        )
    });
    (servers, admin.get())
}

/// Opens a session that holds `/lock`.
fn hold_lock(servers: &Servers) -> Client {
    let mut holder = servers.connect(0, Session::default(), SESSION_MS);
    assert_eq!(holder.create("/lock", 1).expect("a reply"), 0);
    holder
}

/// The name and the zxid of a new sequential node.
fn take_token(client: &mut Client) -> (String, i64) {
    let (_, mut reply) = client.call(CREATE, create("/token-", 2)).expect("a reply");
    let name = reply.next_text();
    let (_, mut stat) = client
        .call(EXISTS, path(&name).bool(false))
        .expect("a reply");
    (name, stat.next_long())
}

/// Takes a snapshot at the admin server, and restores it after `meanwhile`.
fn restore_at_admin_server<T>(port: u16, meanwhile: impl FnOnce() -> T) -> T {
    let ask = |request, body: &[u8]| {
        let (header, body) = http(port, request, "Authorization: ip\r\n", body).expect("an answer");
        assert!(header.contains("200 OK"), "{header}");
        body
    };
    let snapshot = ask("GET /commands/snapshot", b"");
    let result = meanwhile();
    ask("POST /commands/restore", &snapshot);
    result
}

#[test]
fn a_restore_at_the_admin_server_frees_locks_and_keeps_all_tokens_rising() {
    let (servers, admin) = start(1, "");
    servers.until_logged("recording the history");
    let mut holder = hold_lock(&servers);
    assert_eq!(holder.create("/term", 0).expect("a reply"), 0);
    let set = |client: &mut Client, version| {
        let body = path("/term").text("later").int(version);
        client.call(SET, body).expect("a reply").0
    };
    let lost = restore_at_admin_server(admin, || {
        assert_eq!([0, 1].map(|version| set(&mut holder, version)), [0; 2]);
        take_token(&mut holder)
    });
    assert_eq!(servers.connect(0, holder.session, SESSION_MS).session.id, 0);
    let mut next = hold_lock(&servers);
    let token = take_token(&mut next);
    assert!(
        token.0 > lost.0 && token.1 > lost.1,
        "{token:?} after {lost:?}"
    );
    assert_eq!(get(&mut next, "/term"), Ok("data".into()));
    let codes = [0, 2, 3].map(|version| set(&mut next, version));
    assert_eq!(codes, [BAD_VERSION, BAD_VERSION, 0]);
}

/// Stored logs of version 0 have to replay to the same state as when they were written.
#[test]
fn a_restore_keeps_its_earlier_result_while_the_version_of_the_commands_is_held_back() {
    let (servers, admin) = start(1, "maxCommandVersion=0");
    let mut holder = hold_lock(&servers);
    let lost = restore_at_admin_server(admin, || take_token(&mut holder));
    let mut next = servers.connect(0, Session::default(), SESSION_MS);
    assert!(next.exists("/lock").expect("a reply"));
    assert_eq!(take_token(&mut next).0, lost.0);
}

#[test]
fn a_restored_backup_has_no_session_and_its_zxids_are_above_the_lost_ones() {
    let (mut servers, _) = start(3, "");
    servers.until_logged("recording the history");
    let session = hold_lock(&servers).session;
    let config = fs::read_to_string(servers.config(0)).expect("a configuration");
    let lines = config
        .lines()
        .filter_map(|it| it.strip_prefix("server.")?.strip_suffix(":1"));
    let members = Vec::from_iter(lines);
    let backup = servers.processes.path("backup");
    let mut tool = Command::new(ringraft());
    tool.args(["backup", "--peers", &members[0][2..]])
        .arg(&backup);
    run_with(tool, "").expect("a backup");

    // Each restart of all servers begins an epoch, and ends no session.
    for _ in 0..2 {
        (0..3).for_each(|at| servers.kill(at));
        (0..3).for_each(|at| servers.restart(at));
        assert_eq!(servers.connect(0, session, SESSION_MS).session, session);
    }
    let mut lost = take_token(&mut servers.connect(0, session, SESSION_MS)).1;

    // The second restore has to exceed the tokens of the first.
    for _ in 0..2 {
        for at in 0..3 {
            servers.kill(at);
            let data = servers.processes.path(at);
            fs::remove_dir_all(data.join("ringraft")).expect("it has run");
            let mut tool = Command::new(ringraft());
            tool.arg("restore").args([&backup, &data]);
            tool.args([
                "--id",
                &(at + 1).to_string(),
                "--members",
                &members.join(","),
            ]);
            run_with(tool, "").expect("a restore");
        }
        (0..3).for_each(|at| servers.restart(at));
        assert_eq!(servers.connect(1, session, SESSION_MS).session.id, 0);
        let mut next = hold_lock(&servers);
        let zxid = take_token(&mut next).1;
        assert!(zxid > lost, "{zxid:#x} after {lost:#x}");
        // A client that has seen a lost change is told that its session has expired.
        let addr = format!("127.0.0.1:{}", servers.client_ports[0]);
        let told = Client::connect_to(&addr, session, lost, SESSION_MS).expect("an answer");
        assert_eq!(told.session.id, 0);
        lost = zxid;
        servers.until("the clock has passed the epoch", || {
            let now = std::time::UNIX_EPOCH.elapsed().ok()?.as_secs() as i64;
            (now - FIRST_EPOCH_SECONDS > lost >> 32).then_some(())
        });
    }
}

#[test]
fn a_restore_ends_the_sessions_of_a_backup_that_records_no_history() {
    let (mut servers, _) = start(3, "maxCommandVersion=0");
    let _holder = hold_lock(&servers);
    let config = fs::read_to_string(servers.config(0)).expect("a configuration");
    let lines = config
        .lines()
        .filter_map(|it| it.strip_prefix("server.")?.strip_suffix(":1"));
    let members = Vec::from_iter(lines);
    let backup = servers.processes.path("backup");
    let mut tool = Command::new(ringraft());
    tool.args(["backup", "--peers", &members[0][2..]])
        .arg(&backup);
    run_with(tool, "").expect("a backup");
    for at in 0..3 {
        servers.kill(at);
        let config = fs::read_to_string(servers.config(at)).expect("a configuration");
        fs::write(
            servers.config(at),
            config.replace("maxCommandVersion=0", ""),
        )
        .expect("written");
        let data = servers.processes.path(at);
        fs::remove_dir_all(data.join("ringraft")).expect("it has run");
        let mut tool = Command::new(ringraft());
        tool.arg("restore").args([&backup, &data]);
        tool.args([
            "--id",
            &(at + 1).to_string(),
            "--members",
            &members.join(","),
        ]);
        run_with(tool, "").expect("a restore");
    }
    (0..3).for_each(|at| servers.restart(at));
    servers.until_logged("ends_sessions=true");
    hold_lock(&servers);
}
