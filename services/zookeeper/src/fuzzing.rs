//! Requests of clients, whatever bytes they have, against one state machine.
//!
//! Checked: none panics; every answer is made of complete packets; a change gets the next zxid; the tree stays consistent, and its
//! snapshot is read as the same state. `fuzz/run zookeeper` makes the inputs, and a test replays those of `fuzz/corpus/zookeeper`.

use ringraft::{NodeId, StateMachine};

use crate::admin::http;
use crate::protocol::jute::Input;
use crate::protocol::records::{Ids, OwnedIds, op};
use crate::protocol::update::Update;
use crate::store::acl;
use crate::store::command::{Command, Policy, Reply, Request};
use crate::store::machine::{Machine, Place};
use crate::store::notifications::Shared;
use crate::store::query::Query;
use crate::store::state::State;

/// The session that the first command opens.
const SESSION: i64 = (1 << 56) | 1;

struct Client {
    machine: Machine,
    index: u64,
    updates: u32,
    ids: OwnedIds,
}

impl Client {
    fn propose(&mut self, command: &[u8]) -> Vec<u8> {
        self.index += 1;
        let place = Place {
            time_us: self.index * 1_000_000,
            origin: NodeId(1),
        };
        let mut reply = Vec::new();
        self.machine.decide(place, command, &mut reply);
        reply
    }

    fn request(&mut self, operation: i32, body: &[u8]) {
        let ids = self.ids.get();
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
            query.write(&mut encoded);
            self.machine.query(&encoded, &mut reply);
            return check_packets(&reply);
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

/// Panics if something does not hold.
pub fn check(data: &[u8]) {
    let _ = http::path(data).map(|path| path.map(http::word)); // Any answer is right.
    let mut client = Client {
        machine: Machine::new(Shared::default()),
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
            op::AUTH => {
                let id = std::str::from_utf8(body).ok().and_then(acl::digest);
                id.iter().for_each(|id| client.ids.add(id));
            }
            // A command as another server may send it. An import has its own checks.
            0 if body.first() != Some(&7) => {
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
        ]
    }

    #[test]
    fn all_corpus_inputs_pass() {
        replay("zookeeper", &seeds(), check);
    }
}
