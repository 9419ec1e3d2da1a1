//! Servers that answer and do not work. `tests/histories` has more such faults.

use std::io::{self, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use test_support::hangs::{self, FOR_EVER, Hung, Part};
use test_support::leadership;
use test_support::processes::Signal;
use test_support::zookeeper::{self as client, CREATE, Client, EXISTS, PING, Packet, SET, Session};

use crate::Servers;

const SET_WATCHES: i32 = 101;

/// The tick is so long that the lack of a leader sends nobody away.
fn start(count: usize) -> Servers {
    Servers::start_with(count, |_| "tickTime=100000\nminSessionTimeout=1000".into())
}

/// Three servers whose flushes can be delayed.
fn start_with_slow_disks() -> Option<Servers> {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        test_support::skip::skip("needs LD_PRELOAD");
        return None;
    }
    let mut servers = start(3);
    for at in 0..3 {
        servers.kill(at);
        let mut server = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
        hangs::preload(&servers.processes, at, server.arg(servers.config(at)));
        servers.processes.start(at, &mut server);
    }
    Some(servers)
}

fn transfer_to(servers: &Servers, at: usize) {
    let config = std::fs::read_to_string(servers.config(0)).expect("a configuration");
    let mut addrs = config
        .lines()
        .filter_map(|it| it.split_once('=')?.1.strip_suffix(":1"));
    leadership::transfer(addrs.nth(at).expect("a server"));
}

/// Waits until all of three servers serve.
fn find_leader(servers: &Servers) -> usize {
    for at in 0..3 {
        servers.connect(at, Session::default(), 600_000);
    }
    servers.leader()
}

/// Waits until a server has taken a session and a write, and a leader has expired that session.
fn until_lock_is_taken_and_freed(servers: &Servers, at: usize) {
    servers.until("the lock is taken", || {
        let mut silent = servers.connect(at, Session::default(), 1000);
        silent.create("/lock", 1).ok().filter(|code| *code == 0)
    });
    servers.until("the lock is free", || {
        let mut rival = servers.connect(at, Session::default(), 600_000);
        servers.until("the session or the rival's connection ends", || {
            Some(rival.exists("/lock").ok()).filter(|it| *it != Some(true))
        })
    });
}

fn ping(client: &mut Client) -> io::Result<()> {
    client.request(PING, Packet::default())?;
    assert_eq!(client.receive()?.next_int(), -2);
    Ok(())
}

#[test]
fn a_server_answers_pings_only_while_a_leader_counts_them() {
    let servers = start(3);
    let leader = servers.leader();
    let mut client = servers.connect(leader, Session::default(), 6000);
    for other in [1, 2] {
        servers.processes.signal((leader + other) % 3, Signal::STOP);
    }
    // For all that this server knows, the others have another leader from now on.
    let expiry = Instant::now() + Duration::from_secs(6);
    servers.until("the connection ends", || {
        let sent = Instant::now();
        let error = ping(&mut client).err();
        assert!(error.is_some() || sent < expiry, "the session may be gone");
        error
    });
}

#[test]
fn a_stale_server_sends_its_watchers_away_and_says_so() {
    let servers = start(3);
    let leader = servers.leader();
    let sick = (leader + 1) % 3;
    let [mut writer, mut watcher] =
        [leader, sick].map(|at| servers.connect(at, Session::default(), 600_000));
    watcher
        .call(EXISTS, Packet::default().text("/new").bool(true))
        .expect("a reply");
    let Some(hung) = Hung::of(&servers.processes, sick, Part::Machine) else {
        return;
    };
    assert_eq!(writer.create("/new", 0).expect("a reply"), 0);
    servers.until("the connection ends", || ping(&mut watcher).err());
    let ask = |word| servers.ask(sick, word).expect("an answer");
    assert!(ask("srvr").contains("not currently serving"));
    assert_eq!([ask("isro"), ask("ruok")], ["null", "imok"]);
    assert!(Client::connect(servers.client_ports[sick], watcher.session, 600_000).is_err());
    ping(&mut writer).expect("a healthy server keeps its client");
    drop(hung);
    let mut back = servers.connect(sick, watcher.session, 600_000);
    assert!(back.exists("/new").expect("a reply"));
}

#[test]
fn a_server_has_a_mode_only_when_it_has_caught_up() {
    let mut servers = start(3);
    let leader = servers.leader();
    let away = (leader + 1) % 3;
    let mut writer = servers.connect(leader, Session::default(), 60_000);
    servers.connect(away, Session::default(), 60_000);
    servers.kill(away);
    for _ in 0..10 {
        let sent = [(); 500].map(|()| {
            writer
                .request(CREATE, client::create("/n", 2))
                .expect("sent")
        });
        for xid in sent {
            assert_eq!(writer.reply(xid).expect("a reply").0, 0);
        }
    }
    servers.restart(away);
    let nodes = |at| {
        servers.until("the server has a mode", || {
            let text = servers.ask(at, "srvr")?;
            Some(
                text.split_once("Node count: ")?
                    .1
                    .lines()
                    .next()?
                    .to_owned(),
            )
        })
    };
    assert_eq!(nodes(away), nodes(leader));
}

#[test]
fn a_session_moves_without_a_flush() {
    let Some(servers) = start_with_slow_disks() else {
        return;
    };
    let delay = |time| (0..3).for_each(|at| hangs::delay_flushes(&servers.processes, at, time));
    let mut old = servers.connect(0, Session::default(), 60_000);
    let other = if servers.leader() == 1 { 2 } else { 1 };
    servers.connect(other, Session::default(), 60_000);
    delay(FOR_EVER);
    let mut moved = servers.connect(other, old.session, 60_000);
    assert_eq!(moved.session, old.session);
    let watches = Packet::default().long(0).int(0).int(0).int(0);
    assert_eq!(moved.call(SET_WATCHES, watches).expect("a reply").0, 0);
    ping(&mut moved).expect("an answer");
    let late = old.request(CREATE, client::create("/old", 0));
    let first = moved
        .request(CREATE, client::create("/new", 0))
        .expect("sent");
    delay(Duration::ZERO);
    assert!(late.and_then(|xid| old.reply(xid)).is_err());
    assert_eq!(moved.reply(first).expect("a reply").0, 0);
    assert!(!moved.exists("/old").expect("a reply"));
}

#[test]
fn a_write_of_the_old_connection_does_not_overtake_an_answered_move() {
    let Some(servers) = start_with_slow_disks() else {
        return;
    };
    let delay = |time| (0..3).for_each(|at| hangs::delay_flushes(&servers.processes, at, time));
    let leader = servers.leader();
    let mut old = servers.connect((leader + 1) % 3, Session::default(), 60_000);
    let mut writers = [(); 12].map(|()| servers.connect(leader, Session::default(), 60_000));
    // With this backlog, the leader's own commands wait, and forwarded ones pass them.
    delay(FOR_EVER);
    for writer in &mut writers {
        let write = Packet::default().text("/").text(&"x".repeat(1_000_000));
        writer.request(SET, write.int(-1)).expect("sent");
        writer.request(PING, Packet::default()).expect("sent");
    }
    for writer in &mut writers {
        // The server has taken the write. It closes the connection if that fails.
        let _ = writer.receive();
    }
    let moved = Client::connect(servers.client_ports[leader], old.session, 60_000);
    let mut moved = moved.unwrap_or_else(|_| {
        delay(Duration::ZERO);
        servers.connect(leader, old.session, 60_000)
    });
    // The answer to a ping shows that the write was taken, unless the connection has ended.
    let _ = old
        .request(CREATE, client::create("/old", 0))
        .and_then(|_| ping(&mut old));
    delay(Duration::ZERO);
    assert!(!moved.exists("/old").expect("a reply"));
    assert!(old.receive().is_err());
}

#[test]
fn a_leader_that_returns_expires_nothing_from_its_old_knowledge() {
    let (servers, timeout_ms) = (start(3), 6000);
    let first = servers.leader();
    let other = (first + 1) % 3;
    let lead = |at| transfer_to(&servers, at);
    let hang = || Hung::of(&servers.processes, first, Part::Machine);
    // The first call runs a compiler, which may take longer than a session's timeout.
    drop(hang());
    let mut observer = servers.connect(other, Session::default(), 600_000);
    let [mut holder, _silent] = ["/held", "/silent"].map(|path| {
        let mut client = servers.connect(other, Session::default(), timeout_ms);
        assert_eq!(client.create(path, 1).expect("a reply"), 0);
        client
    });
    let mut is_gone = |path| (!observer.exists(path).expect("a reply")).then_some(());
    lead(other);
    servers.until("the first leader's knowledge is a timeout old", || {
        ping(&mut holder).expect("an answer");
        is_gone("/silent")
    });
    let returned = Instant::now();
    ping(&mut holder).expect("an answer");
    // A report of that ping would renew the session at the next leader too.
    let mut brief = servers.connect(other, Session::default(), 1000);
    let _ = brief.create("/brief", 1); // On a busy machine it has expired already.
    servers.until("the ping was reported long ago", || is_gone("/brief"));
    // Its state machine does not hear of the next term.
    let _hung = hang();
    lead(first);
    servers.until("the session ends", || is_gone("/held"));
    assert!(returned.elapsed().as_millis() >= timeout_ms as u128);
}

#[test]
fn failed_attempts_to_resume_do_not_keep_a_session() {
    let servers = start(1);
    let mut rival = servers.connect(0, Session::default(), 60_000);
    let mut holder = servers.connect(0, Session::default(), 2000);
    assert_eq!(holder.create("/lock", 1).expect("a reply"), 0);
    let mut hello = Packet::default()
        .int(44)
        .int(0)
        .long(0)
        .int(2000)
        .long(holder.session.id)
        .int(16);
    hello.0.extend(holder.session.password);
    servers.until("the lock is free", || {
        // The client has given up before the server can answer.
        servers.processes.signal(0, Signal::STOP);
        TcpStream::connect(("127.0.0.1", servers.client_ports[0]))
            .and_then(|mut it| it.write_all(&hello.0))
            .expect("sent");
        servers.processes.signal(0, Signal::CONT);
        (!rival.exists("/lock").expect("a reply")).then_some(())
    });
}

#[test]
fn no_hung_thread_of_the_leader_stops_the_others() {
    let servers = start(3);
    hangs::each_part_of_the_leader(
        &servers.processes,
        || find_leader(&servers),
        |hung, _| until_lock_is_taken_and_freed(&servers, (hung + 1) % 3),
    );
}

#[test]
fn a_server_whose_event_loop_hangs_never_keeps_the_leadership() {
    let servers = start(3);
    let first = find_leader(&servers);
    let [second, sound] = [1, 2].map(|it| (first + it) % 3);
    let mut holder = servers.connect(sound, Session::default(), 600_000);
    assert_eq!(holder.create("/held", 1).expect("a reply"), 0);
    let Some(_hung) = Hung::of(&servers.processes, first, Part::EventLoop) else {
        return;
    };
    let _also_hung = Hung::of(&servers.processes, second, Part::EventLoop);
    until_lock_is_taken_and_freed(&servers, sound);
    servers.until("the node knows", || {
        servers
            .processes
            .log()
            .find("node unfit: state machine stalled")
    });
    assert!(holder.exists("/held").expect("it is still connected"));
}
