//! The ZooKeeper server, and a client of it.

use std::fs;
use std::path::Path;
use std::process::Command;

use md5::{Digest, Md5};
use serde_json::{Map, Value, json};
use test_support::processes::Processes;
use test_support::zookeeper::{
    CLOSE, CREATE, Client, DELETE, GET, GET_ACL, Packet, SET, SYNC, Session, create,
};

use crate::cluster::{Cluster, Nodes, Outcome, Server};
use crate::nacos::http_client;
use crate::release::{Build, Release, root, run};
use crate::stored::read_back;

const SET_ACL: i32 = 7;
const GET_CHILDREN: i32 = 8;
const MULTI: i32 = 14;
const CREATE_CONTAINER: i32 = 19;
const CREATE_TTL: i32 = 21;
const SASL: i32 = 102;
const NO_AUTH: i32 = -102;
const USERS: &str =
    r#"Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="secret"; };"#;
/// The node of the archive `zookeeper-restored`.
const RESTORED: Nodes = Nodes {
    first_port: ZooKeeper::PORTS + 90,
    count: 1,
};
/// The ensemble of the archive `zookeeper-importing`. Only node 1 has run.
const IMPORTING: Nodes = Nodes {
    count: 3,
    ..RESTORED
};
/// No session ends while a test runs.
const SESSION_MS: i32 = 3_600_000;

pub(crate) struct ZooKeeper {
    client: Client,
    port: u16,
}

impl ZooKeeper {
    fn ask(&mut self, operation: i32, body: Packet) -> Outcome<Packet> {
        match self.client.call(operation, body)? {
            (0, reply) => Ok(reply),
            (code, _) => Err(format!("operation {operation}: error {code}").into()),
        }
    }

    /// A further client, which has logged in as `bob` by SASL with DIGEST-MD5.
    fn log_in(&self) -> Outcome<Self> {
        let mut bob = Self::connect(self.port)?;
        let challenge = bob.ask(SASL, Packet::default().text(""))?.next_text();
        let nonce = challenge.split('"').nth(3).ok_or("no nonce")?;
        let hex = |bytes: &[u8]| format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()));
        let secret = Md5::digest("bob:zk-sasl-md5:secret");
        let first = hex(&[&secret, format!(":{nonce}:c").as_bytes()].concat());
        let second = hex(b"AUTHENTICATE:zookeeper/zk-sasl-md5");
        let proof = hex(format!("{first}:{nonce}:00000001:c:auth:{second}").as_bytes());
        let response = format!(
            r#"username="bob",realm="zk-sasl-md5",nonce="{nonce}",cnonce="c",nc=00000001,qop=auth,digest-uri="zookeeper/zk-sasl-md5",response={proof}"#
        );
        bob.ask(SASL, Packet::default().text(&response))?;
        Ok(bob)
    }

    /// Creates nodes that only `bob` may use. The later changes succeed only if their entries name
    /// that user.
    fn write_private(&self, path: &str) -> Outcome<()> {
        let create_for = |path: &str, scheme, id| {
            let node = Packet::default().text(path).text("private");
            node.int(1).int(31).text(scheme).text(id).int(0)
        };
        let mut bob = self.log_in()?;
        // A new server refuses the scheme until it has heard that all members know it.
        Processes::new().until("the servers take the scheme sasl", || {
            bob.ask(CREATE, create_for(path, "sasl", "bob")).ok()
        });
        bob.ask(CREATE, create_for(&format!("{path}/own"), "auth", ""))?;
        let changed = Packet::default().text(path).text("changed").int(-1);
        bob.ask(SET, changed).map(drop)
    }

    /// Adds a node and those below it, each with its data, properties and rules.
    fn read_tree(&mut self, path: &str, state: &mut Map<String, Value>) -> Outcome<()> {
        let named = || Packet::default().text(path);
        let mut node = self.ask(GET, named().bool(false))?;
        let data = if node.0.starts_with(&[0xff; 4]) {
            String::new()
        } else {
            node.next_text()
        };
        let rules = self.ask(GET_ACL, named())?;
        let (stat, rules) = (node.0.escape_ascii(), rules.0.escape_ascii());
        let node = json!({"data": data, "stat": stat.to_string(), "acl": rules.to_string()});
        state.insert(path.into(), node);
        let mut children = self.ask(GET_CHILDREN, named().bool(false))?;
        for _ in 0..children.next_int() {
            let child = format!("{}/{}", path.trim_end_matches('/'), children.next_text());
            if child.ends_with("/private") {
                let read = Packet::default().text(&child).bool(false);
                if self.client.call(GET, read)?.0 != NO_AUTH {
                    return Err(format!("{child} is not protected").into());
                }
                self.log_in()?.read_tree(&child, state)?;
            } else if child != "/zookeeper/config" {
                // That node has the present servers.
                self.read_tree(&child, state)?;
            }
        }
        Ok(())
    }
}

impl Server for ZooKeeper {
    const NAME: &str = "zookeeper";
    const PORTS: u16 = 11_200;
    const OWN_DATA: &str = "ringraft";

    fn command(build: &Build, nodes: Nodes, id: u16, data: &Path) -> Command {
        let mut config = format!(
            "dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={}\nadmin.enableServer=false\nmaxClientCnxns=0\n\
             maxSessionTimeout={SESSION_MS}\nextendedTypesEnabled=true\n",
            data.display(),
            nodes.client_port(id)
        );
        fs::create_dir_all(data).expect("created");
        let users = data.with_extension("jaas");
        fs::write(&users, USERS).expect("written");
        config += &format!("java.security.auth.login.config={}\n", users.display());
        if nodes.count > 1 {
            fs::write(data.join("myid"), format!("{id}\n")).expect("written");
            for id in nodes.ids() {
                config += &format!("server.{id}={}:1\n", Self::raft_addr(nodes, id));
            }
        }
        let file = data.with_extension("cfg");
        fs::write(&file, config).expect("written");
        let mut command = build.command("ringraft-zookeeper");
        command.arg(file);
        command
    }

    fn raft_addr(nodes: Nodes, id: u16) -> String {
        match nodes.count {
            1 => "127.0.0.1:2888".into(), // What a single server records. It listens elsewhere.
            _ => format!("127.0.0.1:{}", nodes.raft_port(id)),
        }
    }

    fn connect(port: u16) -> Outcome<Self> {
        let client = Client::connect(port, Session::default(), SESSION_MS)?;
        Ok(Self { client, port })
    }

    fn put(&mut self, key: &str) -> Outcome<()> {
        self.ask(CREATE, create(&format!("/{key}"), 0)).map(drop)
    }

    fn has(&mut self, key: &str) -> Outcome<bool> {
        Ok(self.client.exists(&format!("/{key}"))?)
    }

    fn write_everything(&mut self, round: u32) -> Outcome<()> {
        let top = format!("/round-{round}");
        let below = |name: &str| format!("{top}/{name}");
        let set = |path: &str, data: &str| Packet::default().text(path).text(data).int(-1);
        self.ask(CREATE, create(&top, 0))?;
        for _ in 0..10 {
            self.ask(CREATE, create("/round-1/numbered-", 2))?;
        }
        self.ask(SET, set("/round-1", &format!("set in round {round}")))?;
        let deleted = format!("/round-1/numbered-{round:010}");
        self.ask(DELETE, Packet::default().text(&deleted).int(-1))?;
        self.ask(CREATE_CONTAINER, create(&below("container"), 4))?;
        self.ask(CREATE, create(&below("container/child"), 0))?;
        self.ask(CREATE_TTL, create(&below("timed"), 5).long((1 << 40) - 1))?;

        self.ask(CREATE, create(&below("guarded"), 0))?;
        let rules = Packet::default().text(&below("guarded")).int(2);
        let rules = rules.int(17).text("world").text("anyone");
        let rules = rules.int(31).text("digest").text("ann:aGFzaA==");
        self.ask(SET_ACL, rules.int(-1))?;

        self.write_private(&below("private"))?;

        let mut multi = Packet::default();
        let parts = [(CREATE, create(&below("both"), 0)), (SET, set(&top, "too"))];
        for (operation, body) in parts {
            multi = multi.int(operation).bool(false).int(-1);
            multi.0.extend(body.0);
        }
        self.ask(MULTI, multi.int(-1).bool(true).int(-1))?;

        let mut closed = Self::connect(self.port)?;
        closed.ask(CREATE, create(&below("gone"), 1))?;
        closed.ask(CLOSE, Packet::default())?;

        // The node of an open session has what its client needs to go on.
        let mut open = Self::connect(self.port)?;
        let Session { id, password } = open.client.session;
        open.ask(CREATE, create(&below("session"), 1))?;
        let session = json!([id, password]).to_string();
        self.ask(SET, set(&below("session"), &session)).map(drop)
    }

    /// The ephemeral nodes are gone, which changes the counters of their parents.
    fn end_sessions(state: &mut Value) {
        for parent in ["/round-1", "/round-2"] {
            if state[parent].is_object() {
                state[format!("{parent}/session")] = Value::Null;
                state[parent] = json!({"data": state[parent]["data"]});
            }
        }
    }

    fn read_everything(&mut self) -> Outcome<Value> {
        let mut state = Map::new();
        self.ask(SYNC, Packet::default().text("/"))?;
        self.read_tree("/", &mut state)?;
        for (path, node) in state.iter().filter(|(path, _)| path.ends_with("/session")) {
            let (id, password) = serde_json::from_str(node["data"].as_str().unwrap_or_default())?;
            let resumed = Client::connect(self.port, Session { id, password }, SESSION_MS)?;
            if resumed.session.id != id {
                return Err(format!("the session of {path} has ended").into());
            }
        }
        Ok(state.into())
    }
}

#[test]
fn a_restore_in_the_log_of_a_release_replaces_the_nodes() {
    for release in Release::since("f7023cfe") {
        let golden = release.unpack("zookeeper-restored");
        let state = golden.path().join("state.json");
        read_back::<ZooKeeper>(RESTORED, golden.path(), &state);
    }
}

/// A restore by the admin server ends all sessions, and would hide the other changes. So it has an
/// archive of its own.
#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let release = Release::last();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::new(RESTORED, dir.path());
    let mut command = ZooKeeper::command(&Build::released(), RESTORED, 1, &cluster.data(1));
    let port = RESTORED.client_port(1) + 1;
    let file = cluster.data(1).with_extension("cfg");
    let config = fs::read_to_string(&file).expect("read");
    let config = config + "znode.container.maxNeverUsedIntervalMs=1\n";
    let admin = format!("admin.serverAddress=127.0.0.1\nadmin.serverPort={port}");
    fs::write(file, config.replace("admin.enableServer=false", &admin)).expect("written");
    cluster.processes.start(1, &mut command);

    let uri = |command| format!("http://127.0.0.1:{port}/commands/{command}");
    cluster.until(1, |mut client: ZooKeeper| client.put("kept"));
    let request = http_client().get(uri("snapshot"));
    let mut answer = request.header("Authorization", "ip").call().expect("sent");
    let snapshot = answer.body_mut().read_to_vec().expect("read");
    cluster.until(1, |mut client: ZooKeeper| client.put("replaced"));
    let request = http_client().post(uri("restore"));
    let answer = request.header("Authorization", "ip").send(&snapshot);
    assert_eq!(answer.expect("sent").status(), 200);
    // The entry that removes this container has the limit, which the reader's settings lack.
    cluster.until(1, |mut client: ZooKeeper| {
        client.ask(CREATE_CONTAINER, create("/unused", 4))
    });
    let mut client = cluster.until(1, |client: ZooKeeper| Ok(client));
    cluster.processes.until("the container is removed", || {
        client.has("unused").ok().filter(|exists| !exists)
    });
    // The properties of the root show that these nodes are gone.
    let state = cluster.until(1, |mut client: ZooKeeper| client.read_everything());
    assert!(state["/kept"].is_object() && state["/replaced"].is_null());
    fs::write(dir.path().join("state.json"), format!("{state:#}\n")).expect("written");
    cluster.kill_all();
    release.pack("zookeeper-restored", dir.path());
}

#[test]
fn a_server_does_not_begin_empty_after_the_interrupted_import_of_a_release() {
    for release in Release::since("3b790237") {
        let golden = release.unpack("zookeeper-importing");
        let mut cluster = Cluster::new(IMPORTING, golden.path());
        // Without a node, the start would be refused anyway.
        assert!(cluster.data(1).join("ringraft/group-0/identity").exists());
        cluster.start::<ZooKeeper>(Build::current(), 1);
        assert!(!cluster.processes.until_exit(1).success());
        let log = cluster.processes.log();
        assert!(log.contains("Import it first"), "{log}");
    }
}

/// Kills an import that has created its node, and waits for a majority.
#[test]
#[ignore = "tests/released/run record"]
fn record_import() {
    let (release, build) = (Release::last(), Build::released());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::new(IMPORTING, dir.path());
    let data = cluster.data(1);
    ZooKeeper::command(&build, IMPORTING, 1, &data); // Writes the configuration.
    let original = root().join("services/zookeeper/tests/golden/zookeeper-3.8/version-2");
    run(Command::new("cp").arg("-r").args([&original, &data]));
    let mut import = build.command("ringraft-zookeeper");
    import.args(["import", "--from"]);
    import.args([&data, &data.with_extension("cfg")]);
    let processes = &mut cluster.processes;
    processes.start(1, &mut import);
    processes.until("the import waits", || processes.log().find("no leader yet"));
    processes.kill(1);
    release.pack("zookeeper-importing", dir.path());
}
