//! The examples `store` and `auction`: as processes that are killed, and their state machines in simulated clusters.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Once;

use ringraft::sim::{Cluster, File};
use test_support::ports::Ports;
use test_support::processes::Processes;

use crate::DEADLINE;
use crate::cluster::built;

#[allow(dead_code)] // Its `main`.
#[path = "../../examples/auction.rs"]
mod auction;

#[allow(dead_code)] // Its `main`.
#[path = "../../examples/store.rs"]
mod store;

/// Three processes of an example.
struct Example {
    processes: Processes,
    /// The name, and further arguments.
    command: &'static [&'static str],
    peers: String,
    clients: [String; 3],
    _ports: Ports,
}

impl Example {
    fn new(command: &'static [&'static str]) -> Self {
        let mut ports = Ports::claim();
        let mut three = || [(); 3].map(|()| format!("127.0.0.1:{}", ports.next()));
        let (peers, clients) = (three().join(","), three());
        let mut example = Self {
            processes: Processes::new(),
            command,
            peers,
            clients,
            _ports: ports,
        };
        (1..=3).for_each(|id| example.start(id));
        example
    }

    fn start(&mut self, id: usize) {
        let (name, processes) = (self.command[0], &mut self.processes);
        let mut command = Command::new(built(
            &Once::new(),
            &format!("examples/{name}"),
            &["--example", name],
        ));
        command
            .args(&self.command[1..])
            .args(["--id", &id.to_string(), "--peers", &self.peers]);
        command
            .args(["--listen", &self.clients[id - 1], "--dir"])
            .arg(processes.path(id));
        command.stdout(fs::File::create(processes.path(format!("out-{id}"))).expect("created"));
        processes.start(id, &mut command);
    }

    fn kill_and_start_all(&mut self) {
        (1..=3).for_each(|id| self.processes.kill(id));
        (1..=3).for_each(|id| self.start(id));
    }

    /// Repeats a request until its reply is no error, or one that `accepts`.
    fn ask(&self, id: usize, request: &str, accepts: &str) -> String {
        self.processes.until(&request[..request.len().min(40)], || {
            let mut socket = TcpStream::connect(&self.clients[id - 1]).ok()?;
            socket.set_read_timeout(Some(DEADLINE)).ok()?;
            socket.write_all(format!("{request}\n").as_bytes()).ok()?;
            let reply = BufReader::new(socket).lines().next()?.ok()?;
            (!reply.starts_with("error") || reply == accepts).then_some(reply)
        })
    }

    fn output(&self, id: usize) -> String {
        fs::read_to_string(self.processes.path(format!("out-{id}"))).expect("it was created")
    }
}

#[test]
fn the_store_loses_nothing_to_kills_and_copies_its_state_only_for_a_follower() {
    let mut store = Example::new(&["store", "--shards", "2", "--checkpoint-kib", "512"]);
    let value = |key: usize| key.to_string().repeat(if key < 300 { 1 } else { 16_000 });
    let set = |store: &Example, keys: std::ops::Range<usize>| {
        keys.for_each(|key| _ = store.ask(1 + key % 2, &format!("set {key} {}", value(key)), ""));
    };
    set(&store, 280..340);
    store.kill_and_start_all();
    store.ask(3, "del 280", "");
    assert!(!store.processes.log().contains("snapshot restored"));
    store.processes.kill(3);
    set(&store, 340..800);
    store.start(3);
    assert_eq!(store.ask(3, "get 280", ""), "none");
    store.processes.until("node 3 has got a snapshot", || {
        store
            .processes
            .log()
            .contains("snapshot restored")
            .then_some(())
    });
    store.kill_and_start_all();
    for key in (281..800).step_by(3) {
        assert!(
            store.ask(1 + key / 3 % 3, &format!("get {key}"), "")
                == format!("value {}", value(key)),
            "{key}"
        );
    }
}

#[test]
fn each_lot_closes_once_in_the_same_entry_on_all_nodes_despite_kills() {
    let mut auction = Example::new(&["auction"]);
    let opened = "error there is such a lot";
    auction.ask(1, "open 1 3600000", opened);
    auction.ask(2, "bid 1 ada 30", "error the best bid is 30");
    auction.ask(3, "bid 1 bob 20", "error the best bid is 30");
    auction.ask(3, "open 2 1000", opened);
    auction.kill_and_start_all();
    auction.processes.kill(1);
    auction.ask(2, "open 3 0", opened);
    auction.start(1);
    auction.processes.until("two results on each node", || {
        (1..=3)
            .all(|id| auction.output(id).lines().count() == 2)
            .then_some(())
    });
    let feed = auction.output(1);
    assert!(
        feed.contains(": lot 2 not sold\n") && feed.contains(": lot 3 not sold\n"),
        "{feed}"
    );
    assert_eq!([auction.output(2), auction.output(3)], [&*feed; 2]);
    assert_eq!(auction.ask(1, "show 1", ""), "open, ada bids 30");
}

#[test]
fn the_auction_passes_the_simulator() {
    let command = |random: &mut ringraft::sim::Rng| match (random.below(40), random.below(3)) {
        (lot, 0) => format!("open {lot} {}", random.below(300)).into(),
        (lot, name) => format!("bid {lot} {name} {}", random.below(100)).into(),
    };
    let cluster = Cluster::new(auction::House::default, command);
    cluster
        .queries(|random| random.below(40).to_string().into())
        .check(0..2);
}

#[derive(Debug)]
struct Backend {
    file: File,
    /// False: the planted bug.
    syncs: bool,
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len())
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.file.read_at(offset, &mut bytes).map(|()| bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len);
        Ok(())
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        if self.syncs {
            self.file.sync();
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes);
        Ok(())
    }
}

fn simulated_store(syncs: bool) -> Cluster<store::Shard> {
    let shard = move |file| {
        let mut builder = redb::Database::builder();
        let database = builder
            .create_with_file_format_v3(true)
            .create_with_backend(Backend { file, syncs });
        store::Shard::new(database.expect("it opens")).expect("a transaction")
    };
    let command = |random: &mut ringraft::sim::Rng| {
        let verb = ["set", "del"][random.below(2) as usize];
        format!("{verb} {} {}", random.below(20), random.below(1000)).into()
    };
    Cluster::on_disk(shard, command).queries(|random| random.below(20).to_string().into())
}

#[test]
fn the_store_passes_the_simulator_and_fails_it_without_flushes() {
    simulated_store(true).check(0..2);
    assert!((0..20).any(|seed| simulated_store(false).run(seed).failure.is_some()));
}
