//! The fuzz target: passes arbitrary bytes to one state machine as requests, and to each other
//! input of a server.
//!
//! Checked: none panics; every answer is made of complete packets and fits its capacity; a query
//! that waits for capacity sets no watch; a change gets the next zxid; the tree stays consistent,
//! and its snapshot is read as the same state.
//!
//! `fuzz/run zookeeper` makes the inputs, and a test replays those of `fuzz/corpus/zookeeper`.

use std::sync::atomic::Ordering;

use ringraft::{NodeId, StateMachine};

use crate::admin::http;
use crate::auth::digest_md5::Challenge;
use crate::auth::jaas;
use crate::auth::principal::Names;
use crate::migration::snapshot;
use crate::protocol::jute::{Input, frame};
use crate::protocol::records::{Edition, Ids, OwnedIds, op};
use crate::protocol::update::Update;
use crate::store::acl;
use crate::store::answer::AnswerCapacity;
use crate::store::command::{Command, Policy, Reply, Request};
use crate::store::cost::Cost;
use crate::store::machine::{EntryInfo, Machine};
use crate::store::notifications::Shared;
use crate::store::query::Query;
use crate::store::query_batch::{self, End, Outcome};
use crate::store::state::State;
use crate::tls::key_store;

/// The session that the first command opens.
const SESSION: i64 = (1 << 56) | 1;

struct Client {
    machine: Machine,
    shared: Shared,
    index: u64,
    updates: u32,
    ids: OwnedIds,
}

impl Client {
    fn propose(&mut self, command: &[u8]) -> Vec<u8> {
        self.index += 1;
        let info = EntryInfo {
            time_us: self.index * 1_000_000,
            origin: NodeId(1),
            is_local: true,
        };
        let mut reply = Vec::new();
        self.machine.decide(info, command, &mut reply);
        reply
    }

    fn request(&mut self, operation: i32, body: &[u8]) {
        let ids = self.ids.get();
        // Released servers have logged requests of any cost, so the state machine gets the refused
        // ones too.
        let _ = Cost::of(operation, body, ids);
        if Query::is(operation) {
            let (mut encoded, mut reply) = (Vec::new(), Vec::new());
            let query = Query {
                connection: 1,
                session: SESSION,
                ids,
                xid: 1,
                operation,
                body,
            };
            // The capacity is so small that short inputs exceed it, and alternates between waiting
            // and an error.
            let capacity = AnswerCapacity {
                bytes: 200,
                is_limit: body.len().is_multiple_of(2),
            };
            query_batch::begin(&mut encoded, capacity);
            frame(&mut encoded, |out| frame(out, |out| query.write(out)));
            let watches = || self.shared.figures().watches.load(Ordering::Relaxed);
            let before = watches();
            self.machine.query(&encoded, &mut reply);
            return match Outcome::read(&mut Input(&reply)) {
                Some(Outcome::Answered(packets)) if packets.len() <= capacity.bytes => {
                    check_packets(packets)
                }
                Some(Outcome::End(End::NoCapacity)) if !capacity.is_limit => {
                    assert!(watches() <= before)
                }
                Some(Outcome::End(End::WatchRefused)) if capacity.is_limit => {
                    assert!(watches() <= before)
                }
                other => panic!("{other:?}"),
            };
        }
        if !Update::is(operation) {
            return;
        }
        let (mut encoded, before) = (Vec::new(), self.machine.state().zxid());
        let request = Request {
            session: SESSION,
            connection: 0,
            number: self.updates,
            ids,
            policy: Policy {
                enforces_quotas: true,
                refuses_time_limits: false,
                edition: Edition::Second,
                accepts_sasl: true,
            },
            xid: 1,
            operation,
            body,
        };
        Command::Update(request).write(&mut encoded);
        let reply = self.propose(&encoded);
        self.updates += 1;
        let (kind, packets) = Reply::read(&reply).expect("a reply");
        assert_eq!(kind, Reply::Send);
        check_packets(packets);
        assert_eq!(self.machine.state().zxid(), before + 1);
    }
}

fn check_packets(mut packets: &[u8]) {
    assert!(!packets.is_empty());
    while !packets.is_empty() {
        let packet = Input(packets).buffer().expect("a complete packet");
        let len = packet.expect("a length").len();
        assert!(len >= 16, "it has a header");
        packets = &packets[4 + len..];
    }
}

/// Any answer is right, except that a login succeeds: no input knows the password.
fn check_decoders(data: &[u8]) {
    let _ = http::Request::read(data);
    for operation in [op::CREATE, op::SET_ACL, op::MULTI, op::MULTI_READ] {
        let _ = Cost::of(operation, data, Ids::NONE);
    }
    let _ = key_store::decode(data, "");
    let users = [("bob".into(), "no input has this".into())].into();
    assert!(
        Challenge { nonce: "n".into() }
            .verify(data, &users)
            .is_err()
    );
    let text = String::from_utf8_lossy(data);
    let _ = jaas::parse(&text, "Server", &[("a".into(), "b".into())].into());
    let (principal, rules) = text.split_once(' ').unwrap_or_default();
    let _ = Names::new(rules, "R".into()).map(|names| names.of(principal));
    // With the checksum that lets it reach the rest.
    let sum = i64::from(adler2::adler32_slice(data)).to_be_bytes();
    let _ = snapshot::read_alone(&[data, &sum].concat());
}

/// Panics if something does not hold.
pub fn check(data: &[u8]) {
    check_decoders(data);
    let shared = Shared::default();
    let mut client = Client {
        machine: Machine::new(shared.clone()),
        shared,
        index: 0,
        updates: 0,
        ids: Ids::NONE.into(),
    };
    let mut open = Vec::new();
    let (timeout, password) = (1000, [7; 16]);
    Command::Open { timeout, password }.write(&mut open);
    client.propose(&open);
    let mut input = Input(data);
    // Each part of the input: an operation, the length of its body, and that.
    while let (Ok(operation), Ok(len)) = (input.byte(), input.byte()) {
        let body = input.take(usize::from(len)).unwrap_or(input.0);
        match i32::from(operation) {
            op::AUTH => client.ids.add(&acl::digest(body)),
            // A command as another server may send it. An import and a restore have their own
            // checks.
            0 if !matches!(body.first(), Some(7 | 8)) => {
                client.propose(body);
                let session = client.machine.state().sessions.get(&SESSION);
                if session.is_none_or(|session| session.connection != 0) {
                    break;
                }
                client.updates = session.map_or(0, |session| session.updates);
            }
            operation => client.request(operation, body),
        }
        if input.0.len() < 2 {
            break;
        }
    }
    let state = client.machine.state();
    state.tree.check().expect("a consistent tree");
    let mut snapshot = Vec::new();
    state.write(&mut snapshot).expect("memory takes all");
    let read = State::read(&mut &snapshot[..]).expect("a snapshot");
    assert_eq!(read.digest(), state.digest());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::jute::Output;
    use test_support::replay::replay;

    /// Requests that a client sends, to begin with.
    fn seeds() -> Vec<Vec<u8>> {
        let create = |path: &str, data: &str, flags| {
            let mut body = Vec::new();
            body.string(path);
            body.string(data);
            body.list([acl::world(acl::ALL)].iter(), |out, acl| acl.write(out));
            body.int(flags);
            body
        };
        let watched = |path: &str| {
            let mut body = Vec::new();
            body.string(path);
            body.bool(true);
            body
        };
        let part = |operation: i32, body: Vec<u8>| {
            [&[operation as u8, body.len() as u8][..], &body].concat()
        };
        let mut multi = Vec::new();
        for (operation, path) in [(op::CREATE, "/a/c"), (op::CREATE, "/a/d")] {
            multi.int(operation);
            multi.bool(false);
            multi.int(-1);
            multi.extend(create(path, "x", 0));
        }
        multi.int(-1);
        multi.bool(true);
        multi.int(-1);
        let mut limits = watched("/zookeeper/quota/a");
        limits.pop();
        let mut set_watches = Vec::new();
        set_watches.long(0);
        for _ in 0..5 {
            set_watches.list(["/a", "/b"].into_iter(), |out, path| out.string(path));
        }
        let quota = "count=1,bytes=5";
        let a = part(op::CREATE, create("/a", "x", 0));
        let mut ttl = create("/t", "", 5);
        ttl.long(1);
        let mut without_seals = Vec::new();
        snapshot::write(&State::new(), &mut without_seals).expect("memory takes all");
        without_seals.truncate(without_seals.len() - 67);
        vec![
            [
                &a[..],
                &part(op::GET_DATA, watched("/a")),
                &part(op::MULTI, multi),
            ]
            .concat(),
            [
                &a[..],
                &part(op::CREATE, create("/zookeeper/quota/a", "", 0)),
                &part(
                    op::CREATE,
                    create("/zookeeper/quota/a/zookeeper_limits", quota, 0),
                ),
                &part(
                    op::CREATE,
                    create("/zookeeper/quota/a/zookeeper_stats", "", 0),
                ),
                &part(op::CREATE2, create("/a/b-", "long data", 3)),
                &part(op::GET_EPHEMERALS, watched("/a")),
            ]
            .concat(),
            [
                &a[..],
                &part(op::SET_WATCHES2, set_watches),
                &part(op::CREATE_TTL, ttl),
            ]
            .concat(),
            [
                &part(op::AUTH, b"user:password".to_vec())[..],
                &part(op::WHO_AM_I, Vec::new()),
                &part(op::GET_CHILDREN2, watched("/")),
                &part(op::COUNT_DESCENDANTS, watched("/")),
            ]
            .concat(),
            b"GET /commands/wchc HTTP/1.1\r\n\r\n".to_vec(),
            br#"username="bob",realm="zk-sasl-md5",nonce="n",nc=00000001,cnonce="c",digest-uri="zookeeper/zk-sasl-md5",response=0"#.to_vec(),
            br#"Server { a.B required /* c */ user_d="${a}\n" e=f; };"#.to_vec(),
            b"a/h@R RULE:[2:$1@$0](.*@R)s/(.)@R/$1/g DEFAULT".to_vec(),
            include_bytes!("../tests/golden/stores/ca.pem").to_vec(),
            include_bytes!("../tests/golden/stores/keytool.jks").to_vec(),
            without_seals,
        ]
    }

    #[test]
    fn all_corpus_inputs_pass() {
        replay("zookeeper", &seeds(), check);
    }
}
