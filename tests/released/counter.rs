//! The counter server, and a client of it.

use std::path::Path;
use std::process::Command;

use redis::Value as Reply;
use serde_json::{Map, Value, json};
use test_support::processes::DEADLINE;
use test_support::wait::until;

use crate::cluster::{Cluster, Nodes, Outcome, Server};
use crate::release::{Build, Release};
use crate::stored::take_snapshots;

/// Counters that each round sets.
const MANY: u32 = 50;
/// A deadline in the year 2200, in Unix seconds.
const FAR: i64 = 7_258_118_400;
/// The node of the archive `counter-expiring`.
const EXPIRING: Nodes = Nodes {
    first_port: Counter::PORTS + 90,
    count: 1,
};

pub(crate) struct Counter(redis::Connection);

impl Counter {
    /// Sends the words of a command. An error reply is an error.
    pub(crate) fn ask(&mut self, command: &str) -> Outcome<Reply> {
        let words: Vec<&str> = command.split(' ').collect();
        Ok(redis::cmd(words[0]).arg(&words[1..]).query(&mut self.0)?)
    }

    fn number(&mut self, command: &str) -> Outcome<Option<i64>> {
        Ok(redis::from_redis_value(self.ask(command)?)?)
    }

    /// Makes every kind of change of version 1 of the commands.
    fn write_lifetimes(&mut self, round: u32) -> Outcome<()> {
        let key = |at| format!("key-{round}-{at}");
        self.ask(&format!("SET {} 5 XX GET EXAT {FAR}", key(20)))?;
        self.ask(&format!("SET {} 6 KEEPTTL", key(20)))?;
        self.ask(&format!("PEXPIRE {} {FAR}000 NX", key(21)))?;
        self.ask(&format!("SETEX {} 1000 7", key(22)))?;
        self.ask(&format!("PERSIST {}", key(22)))?;
        self.ask(&format!("SETNX {} 8", key(7)))?;
        self.ask(&format!("WATCH {}", key(20)))?;
        self.ask("MULTI")?;
        self.ask(&format!("PEXPIRE {} 1", key(23)))?;
        self.ask("EXEC")?;
        // The key has to be gone before the state is recorded.
        let get = format!("GET {}", key(23));
        until("the key has expired", || {
            self.number(&get).is_ok_and(|value| value.is_none())
        });
        Ok(())
    }

    /// Makes every kind of change of version 2 of the commands.
    fn write_scripts(&mut self, round: u32) -> Outcome<()> {
        let key = |at| format!("key-{round}-{at}");
        until("the version with scripts is effective", || {
            self.ask("SCRIPT LOAD return(7)").is_ok()
        });
        let script =
            format!("return(redis.call('set',KEYS[1],redis.call('get',KEYS[2])+1,'exat',{FAR}))");
        self.ask(&format!("EVAL {script} 2 {} {}", key(30), key(31)))?;
        self.ask(&format!("MSET {} 1 {} 2", key(32), key(33)))?;
        self.ask(&format!("GETDEL {}", key(34)))?;
        self.ask(&format!("UNLINK {} {}", key(35), key(36)))?;
        self.ask(&format!("MSETNX {} 3 {} 4", key(34), key(35)))?;
        self.ask(&format!("GETEX {} EXAT {FAR}", key(37)))?;
        self.ask(&format!("RENAME {} {}", key(37), key(38)))
            .map(drop)
    }
}

impl Server for Counter {
    const NAME: &str = "counter";
    const PORTS: u16 = 11_100;

    fn command(build: &Build, nodes: Nodes, id: u16, data: &Path) -> Command {
        let members = nodes.list(|id| {
            let (raft, clients) = (Self::raft_addr(nodes, id), nodes.client_port(id));
            format!("{id}={raft}/127.0.0.1:{clients}")
        });
        let mut command = build.command("counter");
        command.args(["serve", "--log", "info", "--segment-mib", "4"]);
        command.args(["--id", &id.to_string(), "--members", &members]);
        command.arg("--data").arg(data);
        command
    }

    fn connect(port: u16) -> Outcome<Self> {
        let connection = redis::Client::open(("127.0.0.1", port))?.get_connection()?;
        connection.set_read_timeout(Some(DEADLINE))?;
        Ok(Self(connection))
    }

    fn put(&mut self, key: &str) -> Outcome<()> {
        self.ask(&format!("SET {key} 1")).map(drop)
    }

    fn has(&mut self, key: &str) -> Outcome<bool> {
        Ok(self.number(&format!("GET {key}"))? == Some(1))
    }

    fn write_everything(&mut self, round: u32) -> Outcome<()> {
        for at in 0..MANY {
            self.ask(&format!("SET key-{round}-{at} {}", at * round))?;
        }
        self.ask(&format!("DEL key-1-{round} key-{round}-7"))?;
        self.ask(&format!("GETSET key-1-8 {}", i64::MIN + i64::from(round)))?;
        self.ask(&format!("CAS key-{round}-9 {} {}", 9 * round, i64::MAX))?;
        self.ask("DECRBY sum 3")?;
        for command in ["WATCH sum", "MULTI", "INCRBY sum 100", "DECR key-1-10"] {
            self.ask(command)?;
        }
        self.ask("EXEC")?;
        // Commands that arrive together become a run.
        let mut together = redis::pipe();
        for step in 0..MANY {
            together.cmd("INCRBY").arg("sum").arg(step);
        }
        together.exec(&mut self.0)?;
        self.write_lifetimes(round)?;
        self.write_scripts(round)?;
        let opened = self.ask("SESSION OPEN")?;
        let id = opened.as_sequence().map_or(&opened, |fields| &fields[0]);
        let id: i64 = redis::from_redis_value(id.clone())?;
        self.ask(&format!("SET session-{round} {id}"))?;
        self.ask(&format!("SESSION {id} 1 INCRBY sum 1000"))?;
        self.ask("INCR sum").map(drop)
    }

    fn end_sessions(state: &mut Value) {
        for (name, reply) in state.as_object_mut().expect("an object") {
            if name.starts_with("retry ") {
                *reply = json!("expired");
            }
        }
    }

    fn read_everything(&mut self) -> Outcome<Value> {
        let mut state = Map::new();
        let mut keys = vec!["sum".to_owned()];
        for round in 1..=2 {
            keys.extend((0..MANY).map(|at| format!("key-{round}-{at}")));
            if let Some(id) = self.number(&format!("GET session-{round}"))? {
                // A retry gets the first reply, and changes nothing.
                let reply = match self.number(&format!("SESSION {id} 1 INCRBY sum 1000")) {
                    Err(error) if error.to_string().contains("EXPIRED") => json!("expired"),
                    reply => json!(reply?),
                };
                state.insert(format!("retry {round}"), reply);
            }
        }
        for key in keys {
            let value = self.number(&format!("GET {key}"))?;
            // Version 0 of the commands has no deadlines, and answers with an error.
            if let Ok(Some(deadline @ 0..)) = self.number(&format!("PEXPIRETIME {key}")) {
                state.insert(format!("deadline of {key}"), json!(deadline));
            }
            state.insert(key, json!(value));
        }
        // The script that `write_scripts` loads.
        if let Ok(value) = self.number("EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0") {
            state.insert("loaded script".into(), json!(value));
        }
        state.insert("size".into(), json!(self.number("DBSIZE")?));
        Ok(state.into())
    }
}

#[test]
fn the_keys_that_a_release_stored_expire() {
    for release in Release::since("d9c46c38") {
        let golden = release.unpack("counter-expiring");
        let mut cluster = Cluster::new(EXPIRING, golden.path());
        cluster.start_all::<Counter>(Build::current());
        cluster.until(1, |mut client: Counter| match client.number("DBSIZE")? {
            Some(1) if client.has("kept")? => Ok(()),
            count => Err(format!("{count:?} keys are left").into()),
        });
    }
}

/// Kills a node with two keys that are about to expire: one in its snapshot, and one in its log.
#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let (release, build) = (Release::last(), Build::released());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::new(EXPIRING, dir.path());
    cluster.start_all::<Counter>(&build);
    cluster.until(1, |mut client: Counter| client.put("kept"));
    let mut client = cluster.until(1, |mut client: Counter| {
        client.ask("SET in-snapshot 1 EX 10").map(|_| client)
    });
    take_snapshots(&cluster, &build, &Counter::raft_addr(EXPIRING, 1));
    client.ask("SET in-log 1 EX 10").expect("written");
    let count = client.number("DBSIZE").expect("read");
    assert_eq!(count, Some(3), "too slow for the lifetimes; try again");
    cluster.kill_all();
    release.pack("counter-expiring", dir.path());
}
