//! Kills, pauses and cuts off servers while clients work, and checks what the clients saw.
//!
//! ```text
//! cargo test --release -p ringraft-zookeeper --test histories -- --seconds 60
//! ```
//!
//! Writes, and reads after a `sync`, have to be linearizable for each node. A client never sees an
//! earlier state than before, also on another server. A watch reports a change once, before the
//! client sees it otherwise. In the end all servers have the same nodes, and no ephemeral node
//! outlives its session.
//!
//! With `--stalls`, the faults leave the process answering (`witnesses.rs`).
//!
//! The servers are processes in network namespaces of their own, as in `tests/chaos` of the
//! repository.

mod player;
mod witnesses;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io, thread};

use test_support::error::{Error, Fallible};
use test_support::history::{self, Record};
use test_support::network::{CLIENT_PORT, Network, RAFT_PORT, addr};
use test_support::servers::{SERVERS, Servers};
use test_support::trial::{self, Options};

use crate::player::Player;

fn main() -> ExitCode {
    trial::main(env!("CARGO_BIN_EXE_ringraft-zookeeper"), run)
}

fn run(options: &Options, seed: u64) -> Fallible<String> {
    let mut network = Network::create(SERVERS)?;
    let mut servers = Servers::start(options.stalls.is_some(), configure)?;
    player::prepare()?;
    let stop = AtomicBool::new(false);
    let (faults, players) = thread::scope(|scope| {
        let clients = (0..options.clients).map(|number| {
            let (mut player, stop) = (Player::new(seed, number as u64), &stop);
            scope.spawn(move || player.play(stop).map(|()| player))
        });
        let clients: Vec<_> = clients.collect();
        let has_ended = || clients.iter().any(|one| one.is_finished());
        let faults =
            options.inject::<witnesses::Rival>(seed, &mut servers, &mut network, has_ended);
        stop.store(true, Ordering::Relaxed);
        let players = clients.into_iter().map(|client| {
            let ended = client.join();
            ended.unwrap_or_else(|_| Err(Error::Harness("a client has panicked".into())))
        });
        (faults, players.collect::<Fallible<Vec<Player>>>())
    });
    let (faults, players) = (faults?, players?);
    servers.check()?;
    let sessions: usize = players.iter().map(|player| player.sessions).sum();
    let watches: usize = players.iter().map(|player| player.events).sum();
    let mut records: Vec<Record> = Vec::new();
    players
        .into_iter()
        .for_each(|player| records.extend(player.records));
    player::compare_servers(&mut records)?;
    let known = records.iter().filter(|record| record.is_known()).count();
    history::check(&records).map_err(Error::Violation)?;
    Ok(format!(
        "{faults} faults, {known} of {} operations with an answer, {sessions} sessions, {watches} events",
        records.len()
    ))
}

/// Writes the configuration of a server.
fn configure(dir: &Path, id: usize) -> io::Result<Vec<OsString>> {
    let (data, file) = (dir.join(format!("{id}")), dir.join(format!("{id}.cfg")));
    fs::create_dir(&data)?;
    fs::write(data.join("myid"), id.to_string())?;
    let line = |id| format!("server.{id}={}:{RAFT_PORT}:1\n", addr(id));
    let lines: String = (1..=SERVERS).map(line).collect();
    let config = format!(
        "tickTime=300\nmaxSessionTimeout=120000\nmaxClientCnxns=0\nadmin.enableServer=false\nclientPort={CLIENT_PORT}\ndataDir={}\n{lines}",
        data.display()
    );
    fs::write(&file, config)?;
    Ok(vec![file.into()])
}
