//! The examples `store`, `auction` and `jobs` as processes that are killed, and some of their
//! state machines in simulated clusters.

use std::collections::HashSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use ringraft::sim::{Cluster, File};
use test_support::ports::Ports;
use test_support::processes::Processes;
use test_support::programs::example;

use crate::modes::{assert_private, without_umask};
use crate::{DEADLINE, until};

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
        let [peers, listen, dir] = match name {
            "jobs" => ["--members", "--http", "--data"],
            _ => ["--peers", "--listen", "--dir"],
        };
        let mut command = without_umask(name);
        command
            .args(&self.command[1..])
            .args(["--id", &id.to_string(), peers, &self.peers]);
        command
            .args([listen, &self.clients[id - 1], dir])
            .arg(processes.path(id));
        command.stdout(fs::File::create(processes.path(format!("out-{id}"))).expect("created"));
        processes.start(id, &mut command);
    }

    fn kill_and_start_all(&mut self) {
        (1..=3).for_each(|id| self.processes.kill(id));
        assert_private(&self.processes.path(1));
        (1..=3).for_each(|id| self.start(id));
    }

    /// Repeats a request until its reply is no error.
    fn ask(&self, id: usize, request: &str) -> String {
        self.processes.until(&request[..request.len().min(40)], || {
            let mut socket = TcpStream::connect(&self.clients[id - 1]).ok()?;
            socket.set_read_timeout(Some(DEADLINE)).ok()?;
            socket.write_all(format!("{request}\n").as_bytes()).ok()?;
            let reply = BufReader::new(socket).lines().next()?.ok()?;
            (!reply.starts_with("error")).then_some(reply)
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
        keys.for_each(|key| _ = store.ask(1 + key % 2, &format!("set {key} {}", value(key))));
    };
    set(&store, 280..340);
    store.kill_and_start_all();
    store.ask(3, "del 280");
    assert_eq!(store.ask(3, "scan 28"), "keys 9 bytes 27");
    assert!(!store.processes.log().contains("snapshot restored"));
    store.processes.kill(3);
    set(&store, 340..800);
    store.start(3);
    assert_eq!(store.ask(3, "get 280"), "none");
    store.processes.until("node 3 has got a snapshot", || {
        store
            .processes
            .log()
            .contains("snapshot restored")
            .then_some(())
    });
    assert_eq!(store.ask(3, "scan 79"), "keys 10 bytes 480000");
    store.kill_and_start_all();
    for key in (281..800).step_by(3) {
        assert!(
            store.ask(1 + key / 3 % 3, &format!("get {key}")) == format!("value {}", value(key)),
            "{key}"
        );
    }
}

/// The clients of the auction. They have the places from 4 on.
impl Example {
    fn client(&self, args: &str) -> Command {
        let mut command = without_umask("auction");
        command
            .args(args.split(' '))
            .current_dir(self.processes.path("."));
        if !args.contains("--nodes") {
            command.args(["--nodes", &self.clients.join(",")]);
        }
        command
    }

    fn run_client(&self, args: &str) -> String {
        let output = self.client(args).output().expect("it starts");
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn start_client(&mut self, at: usize, args: &str) {
        let mut command = self.client(args);
        command
            .stdout(fs::File::create(self.processes.path(format!("out-{at}"))).expect("created"));
        self.processes.start(at, &mut command);
    }

    /// Waits until each of these clients has printed more lines than can have been in flight.
    fn until_progress(&self, clients: &[usize]) {
        let count = |at: &usize| self.output(*at).lines().count();
        let before: Vec<_> = clients.iter().map(count).collect();
        let has_grown =
            |(at, before): (_, &usize)| count(at) > before + 2 * auction::BIDS_IN_FLIGHT;
        self.processes.until("the clients go on", || {
            clients.iter().zip(&before).all(has_grown).then_some(())
        });
    }

    /// Waits until a tape has the output `last`. Returns the outputs up to there.
    fn tape(&self, name: &str, last: &str) -> Vec<String> {
        let text = self.processes.until(last, || {
            fs::read_to_string(self.processes.path(name))
                .ok()
                .filter(|text| text.contains(last))
        });
        let outputs = text
            .lines()
            .map(|line| line.split('"').nth(1).expect("an output").to_owned());
        outputs.take_while(|output| output != last).collect()
    }
}

#[test]
fn each_bid_and_each_output_counts_once_despite_kills_of_nodes_and_clients() {
    const TICKER: usize = 4;
    let mut auction = Example::new(&["auction", "node"]);
    assert_eq!(auction.run_client("open 1 3600000"), "open 1 3600000: ok\n");
    let bid = |auction: &mut Example, at| {
        auction.start_client(at, &format!("bid 1 b{at} 1 --count 1000000"))
    };
    // Bidder 10 lives through all rounds. The other one and the ticker are killed in each.
    bid(&mut auction, 10);
    let rounds: [&[usize]; 5] = [&[1], &[2], &[3], &[1, 2, 3], &[1, 2]];
    for (bidder, nodes) in (11..).zip(rounds) {
        bid(&mut auction, bidder);
        auction.start_client(TICKER, "ticker --tape tape");
        auction.until_progress(&[10, bidder, TICKER]);
        auction.run_client(&format!("open {bidder} 100"));
        nodes.iter().for_each(|id| auction.processes.kill(*id));
        if nodes.len() == 1 {
            auction.until_progress(&[10, bidder, TICKER]);
        }
        nodes.iter().for_each(|id| auction.start(*id));
        auction.until_progress(&[10, bidder, TICKER]);
        auction.processes.kill(bidder);
        auction.processes.kill(TICKER);
    }
    auction.processes.kill(10);
    let last = "lot 2: not sold";
    auction.start_client(TICKER, "ticker --tape tape");
    auction.run_client("open 2 200");
    let tape = auction.tape("tape", last);
    assert_private(&auction.processes.path("tape"));
    assert_private(&auction.processes.path(1));

    let mut outputs: HashSet<&str> = tape.iter().map(String::as_str).collect();
    assert_eq!(
        outputs.len(),
        tape.len(),
        "a bid or a result is on the tape twice"
    );
    for lot in 11..16 {
        assert!(
            outputs.remove(&*format!("lot {lot}: not sold")),
            "lot {lot} has no result"
        );
    }
    let state = auction.run_client("show 1");
    assert!(
        state.starts_with(&format!("open after {} bids", outputs.len())),
        "{} bids on the tape: {state}",
        outputs.len()
    );
    for bidder in 10..16 {
        let replies = auction.output(bidder).lines().count();
        // The bids in flight at its death may count or not.
        for amount in 1..=replies + auction::BIDS_IN_FLIGHT {
            let counts = outputs.remove(&*format!("lot 1: b{bidder} bids {amount}"));
            assert!(
                counts || amount > replies,
                "bid {amount} of bidder {bidder} is lost"
            );
        }
    }
    assert_eq!(outputs, HashSet::new(), "nobody has made these bids");
    for (at, node) in (5..).zip(auction.clients.clone()) {
        auction.start_client(at, &format!("ticker --tape tape-{at} --nodes {node}"));
        assert!(
            auction.tape(&format!("tape-{at}"), last) == tape,
            "{node} has another feed"
        );
    }
    println!("{} outputs", tape.len());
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
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.file.len())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), redb::BackendError> {
        Ok(self.file.read_at(offset, bytes)?)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.file.set_len(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        if self.syncs {
            self.file.sync();
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), redb::BackendError> {
        self.file.write_at(offset, bytes);
        Ok(())
    }
}

fn simulated_store(syncs: bool) -> Cluster<store::Shard> {
    let shard = move |file| {
        let database = redb::Database::builder().create_with_backend(Backend { file, syncs });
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

/// The example that serves HTTP.
impl Example {
    /// Starts a client of `jobs`.
    fn start_job_client(&mut self, at: usize, args: &str) {
        let mut command = Command::new(example("jobs"));
        command.args(args.split(' '));
        command.args(["--servers", &self.clients.join(",")]);
        self.processes.start_with_own_log(at, &mut command);
    }

    /// The answer of a server; `None` if it gives none, or an error.
    fn get(&self, at: usize, path: &str) -> Option<String> {
        let url = format!("http://{}/{path}", self.clients[at]);
        let mut response = agent().get(url).call().ok()?;
        response.body_mut().read_to_string().ok()
    }
}

fn agent() -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(12)));
    config.build().into()
}

#[test]
fn each_job_is_done_once_although_workers_and_servers_are_killed() {
    let mut service = Example::new(&["jobs", "serve", "--silence", "6"]);
    let status = |service: &Example| -> Option<serde_json::Value> {
        let text = (0..3).find_map(|at| service.get(at, "status"))?;
        serde_json::from_str(&text).ok()
    };
    let until_status = |service: &Example, name: &str, count: u64| {
        until(format_args!("{name} is {count}"), || {
            status(service).is_some_and(|status| status[name] == count)
        });
    };
    service.start_job_client(4, "submit --count 30");
    // This worker takes a job and dies with it.
    service.start_job_client(5, "work --seconds 3600");
    until_status(&service, "taken", 1);
    service.processes.kill(5);
    service.start_job_client(6, "submit --count 30");
    until_status(&service, "submitted", 60);
    for worker in [7, 8] {
        service.start_job_client(worker, "work --seconds 0");
    }
    for at in 0..3 {
        service.processes.kill(at + 1);
        service.start(at + 1);
    }
    until_status(&service, "finished", 60);
    assert_private(&service.processes.path(1));
    let status = status(&service).expect("a leader");
    assert_eq!(status["waiting"], 0, "{status}");
    assert_eq!(status["taken"], 0, "{status}");
    // A worker whose session has expired meanwhile may not know that it has finished a job. But no
    // two finish the same.
    let logs = service.processes.log_of(7) + &service.processes.log_of(8);
    let mut finished: Vec<&str> = logs
        .lines()
        .filter(|line| line.ends_with("is finished"))
        .collect();
    finished.sort_unstable();
    assert!(
        finished.windows(2).all(|two| two[0] != two[1]),
        "{finished:?}"
    );
}
