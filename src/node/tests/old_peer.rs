//! Tests that a node refuses a peer of a release that is too old. The test plays that peer, on a
//! real connection.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use net::{Event, Lane, Net};
use storage::Incarnation;
use test_support::wait::until;

use crate::config::host::Flush;
use crate::life_cycle::rules::{History, Place};
use crate::node::Node;
use crate::node::tests::untimed;
use crate::raft::Message;
use crate::state_machine::{Batch, StateMachine};
use crate::types::{Member, NodeId};
use crate::wire::level::Level;
use crate::wire::member_status::{MEMBER_STATUS, MemberStatus};
use crate::wire::presence::{
    self, ANNOUNCE, Announcement, GroupRefusal, Opening, PresenceFrame, REFUSE,
};
use crate::wire::{self, Head};

/// The term in which the peer claims to lead.
const PEER_TERM: u64 = 1000;

struct Idle;

impl StateMachine for Idle {
    fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// Node 2, which dials node 1.
struct Peer {
    net: Net<Vec<u8>>,
    /// The clock of the peer stands still, so none of its timeouts expires.
    now: Instant,
    group: u32,
    /// Node 1's announcement of the group.
    theirs: Option<Opening>,
    /// The refusals of node 1, each with the number of the refused opening.
    refusals: Vec<(u32, GroupRefusal)>,
    has_got_member_status: bool,
}

impl Peer {
    fn poll(&mut self) {
        let mut take = |event: Event<'_>| {
            let Event::Frame { kind, head, .. } = event else {
                return;
            };
            self.has_got_member_status |= kind == MEMBER_STATUS;
            match presence::decode(kind, head) {
                Ok(PresenceFrame::Announce(rows)) => self.theirs = rows.iter().next(),
                Ok(PresenceFrame::Refuse {
                    number, refusal, ..
                }) => self.refusals.push((number, refusal)),
                _ => {}
            }
        };
        let timeout = Some(Duration::from_millis(1));
        let polled = self.net.poll(self.now, timeout, &mut take);
        polled.expect("the poll works");
    }

    fn send(&mut self, kind: u8, group: u32, head: &[u8]) {
        let sent = self
            .net
            .send(NodeId(1), Lane::Small, kind, group, head, None);
        sent.expect("it is connected");
        self.net.flush();
    }

    /// Opens the group as an initial member that differs from node 1 only in its directory and its
    /// level.
    fn announce(&mut self, number: u32, level: Level) {
        let theirs = self.theirs.expect("node 1 has announced").announcement;
        let announcement = Announcement {
            incarnation: Incarnation(20),
            history: History {
                is_tentative: false,
                ..theirs.history
            },
            place: Place::default(),
            level,
            ..theirs
        };
        let opening = Opening {
            announcement,
            number,
        };
        self.send(ANNOUNCE, 0, &presence::announce(&[opening]));
    }

    fn claim_to_lead(&mut self) {
        let heartbeat = Message::Heartbeat {
            term: PEER_TERM,
            commit: 0,
            round: 0,
        };
        let mut head = Head::default();
        let kind = wire::encode(&heartbeat, &mut head);
        self.send(kind, self.group, head.as_ref());
    }

    fn await_refusal(&mut self, number: u32) -> GroupRefusal {
        until("a refusal", || {
            self.poll();
            self.refusals.iter().any(|it| it.0 == number)
        });
        self.refusals.last().expect("it has arrived").1
    }
}

#[test]
fn a_peer_below_the_oldest_level_is_refused_until_it_is_upgraded() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let addrs = listeners
        .each_ref()
        .map(|it| it.local_addr().expect("it is bound"));
    let members = (1..)
        .zip(addrs)
        .map(|(id, addr)| Member::voter(NodeId(id), addr.to_string()));
    let [own, other] = listeners;
    let builder = Node::builder(NodeId(1), dir.path(), Vec::from_iter(members));
    let builder = builder.listener(own).flush(Flush::Never);
    let node = untimed::group(untimed::host(builder)).start(Idle);
    let node = node.expect("it starts");
    let config = net::Config::new(node.shared().network.cluster(), NodeId(2), 200);
    let mut peer = Peer {
        net: Net::new(config, other).expect("a network"),
        now: Instant::now(),
        group: node.shared().identity.group,
        theirs: None,
        refusals: Vec::new(),
        has_got_member_status: false,
    };
    peer.net.set_peers(&[(NodeId(1), addrs[0])]);
    until("an announcement", || {
        peer.poll();
        peer.theirs.is_some()
    });
    let theirs = peer.theirs.expect("it has arrived");
    assert_eq!(theirs.announcement.level.bits(), 7, "0.2.0 reads the level");

    // The levels of the releases from 531ac4f to 0.1.2.
    for (number, level) in (1..).zip([0, 2, 5, 6].map(Level::from_bits)) {
        peer.announce(number, level);
        let expected = GroupRefusal::Level {
            ours: Level::OLDEST,
            theirs: level,
        };
        assert_eq!(peer.await_refusal(number), expected);
        // None of these has an effect. The next refusal shows that they have arrived.
        peer.claim_to_lead();
        peer.send(MEMBER_STATUS, peer.group, &MemberStatus::default().encode());
        let other_directory = GroupRefusal::Incarnation {
            ours: Incarnation(1),
            theirs: theirs.announcement.incarnation,
        };
        let head = presence::refuse(peer.group, theirs.number, other_directory);
        peer.send(REFUSE, 0, head.as_ref());
    }
    peer.announce(5, Level::from_bits(6));
    peer.await_refusal(5);
    until("the status shows the refusal", || {
        peer.poll();
        let status = node.status();
        status.lowest_format_level == 6 && status.refusals.len() == 1
    });
    let status = node.status();
    let refusal = &status.refusals[0];
    assert_eq!((refusal.peer, refusal.by_peer), (NodeId(2), false));
    assert!(
        refusal.reason.contains("through 0.1.5 and 0.2.0"),
        "{refusal:?}"
    );
    assert!(
        status.term < PEER_TERM && status.leader.is_none(),
        "{status}"
    );
    assert!(node.shared().life_cycle.member_status(NodeId(2)).is_none());
    assert!(!peer.has_got_member_status);
    assert_eq!(node.message_member(NodeId(2), b"x"), Ok(false));

    peer.announce(6, Level::OLDEST);
    until("the upgraded peer leads", || {
        peer.poll();
        peer.claim_to_lead();
        node.status().term == PEER_TERM
    });
    let status = node.status();
    assert_eq!(status.refusals, []);
    assert_eq!(status.common_format_level, status.format_level);
    assert_eq!(node.message_member(NodeId(2), b"x"), Ok(true));
    drop(peer);
    node.shutdown().expect("it stops in order");
}
