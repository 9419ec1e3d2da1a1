//! Identification on a new connection: each side learns the other's identity, and accepts or
//! refuses it.

use std::io::IoSlice;

use ringraft_session::NodeId;

use crate::body::FrameBody;
use crate::client::Client;
use crate::conn::{Conn, State};
use crate::conns::Key;
use crate::event::{LOG_TARGET, Reason, TlsProblem};
use crate::frame::{Frame, header};
use crate::guard::{KeyExchange, Loaded, Next, Password, random};
use crate::hello::{
    CLIENT_HELLO, Expect, HELLO, Hello, OLDEST_PROTOCOL_VERSION, PROOF, PROTOCOL_VERSION, REFUSE,
    Refusal, check, check_protocol,
};
use crate::net::{Net, find};
use crate::send_queue::Lane;
use crate::stream::TLS_HANDSHAKE;

impl<B: FrameBody> Net<B> {
    pub(crate) fn hello_to(&self, target: NodeId, guard: &Loaded) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            oldest: OLDEST_PROTOCOL_VERSION,
            cluster: self.config.cluster_id,
            uid: self.config.uid.get(),
            node: self.config.node_id,
            target,
            nonce: self.config.nonce,
            guard: guard.kind(),
            guard_nonce: guard.nonce(),
            address: self.config.address.clone(),
            introduction: match target {
                NodeId::NONE => Vec::new(), // A client.
                _ => self.introduction.clone(),
            },
        }
    }

    /// Sends the hello after a successful connect.
    pub(crate) fn start_handshake(&mut self, conn: &mut Conn, peer: NodeId) {
        let guard = self.config.guard.for_dialing();
        conn.state = State::HelloSent { peer };
        conn.stream.dialed(&guard);
        let mut hello = self.hello_to(peer, &guard);
        if let Loaded::None = guard {
            hello.guard_nonce = self.credentials_for(peer).encode();
        }
        let hello = hello.encode();
        if let Loaded::Keys(keys) = &guard {
            conn.exchange = Some(Box::new(KeyExchange::dialing(keys.clone(), &hello)));
        }
        conn.guard = guard;
        if self.connected(peer) {
            // A search. The peer's queue belongs to its other connection.
            conn.write_error = conn.send_at_once(HELLO, &hello).err();
        } else {
            self.queue_hello(peer, &hello);
        }
    }

    fn queue_hello(&mut self, to: NodeId, hello: &[u8]) {
        let peer = find(&mut self.peers, to).expect("removing a peer closes its connection");
        peer.queue.clear();
        peer.queue
            .push(Lane::Small, HELLO, hello, None)
            .expect("an empty lane has room for a hello");
    }

    /// Answers the hello of a node that is accepted.
    pub(crate) fn answer_hello(&mut self, conn: &mut Conn, to: NodeId) {
        let hello = self.hello_to(to, &conn.guard).encode();
        self.queue_hello(to, &hello);
        if let Some(exchange) = &mut conn.exchange {
            let proof = exchange.answer(&hello);
            let peer = find(&mut self.peers, to).expect("the caller has just added it");
            peer.queue
                .push(Lane::Small, PROOF, &proof, None)
                .expect("a lane with a hello has room for a proof");
        }
    }

    /// Takes a frame of a connection that is not up yet.
    pub(crate) fn identify(
        &mut self,
        key: Key,
        conn: &mut Conn,
        frame: &Frame<'_>,
        bytes: usize,
    ) -> Result<(), Reason> {
        if frame.label == REFUSE
            && conn.peer().is_some()
            && let Some(refusal) = Refusal::decode(frame)
        {
            return Err(Reason::RefusedByPeer(refusal));
        }
        if let Some(application) = &mut conn.application {
            return self.add_to_application(application, frame, bytes);
        }
        let hello = Hello::decode(frame, HELLO).or_else(|| Hello::decode(frame, CLIENT_HELLO));
        hello.iter().for_each(|hello| conn.follow_guard_of(hello));
        let Some(exchange) = &mut conn.exchange else {
            return self.take_hello(key, conn, frame, bytes);
        };
        // Without this in common, the other side does not understand the exchange.
        if let Some(hello) = hello
            && let Err(refusal) = check_protocol(&hello, conn.guard.kind())
        {
            self.refuse(key, conn, hello.node, refusal);
            return Ok(());
        }
        match exchange.take(frame)? {
            Next::Wait => Ok(()),
            Next::Send(label, head) => conn.send_at_once(label, &head),
            Next::Proven(label, head) => {
                let (head, body) = (&head[..], &[][..]);
                self.take_hello(key, conn, &Frame { label, head, body }, bytes)
            }
        }
    }

    /// Accepts or refuses the sender of a hello.
    fn take_hello(
        &mut self,
        key: Key,
        conn: &mut Conn,
        frame: &Frame<'_>,
        bytes: usize,
    ) -> Result<(), Reason> {
        let is_client = frame.label == CLIENT_HELLO
            && conn.state == State::Unidentified
            && self.config.max_client_message_bytes > 0;
        let label = if is_client { CLIENT_HELLO } else { HELLO };
        let hello = Hello::decode(frame, label).ok_or(Reason::Unexpected {
            kind: frame.label.kind,
        })?;
        // The owner decides about a client, with the allowlist.
        let is_allowed = is_client || self.is_allowed(conn, &hello);
        let may_enter = is_allowed || self.allowlist.is_unclaimed();
        self.note_token(conn, &hello);
        let checked = if is_client {
            check_protocol(&hello, conn.guard.kind())
        } else if may_enter {
            check(&hello, &self.expect(conn, &hello))
        } else {
            // A stranger learns nothing of the connected process, and raises no alarm about it.
            let expect = Expect {
                replaced_by: None,
                ..self.expect(conn, &hello)
            };
            check(&hello, &expect)
        };
        if let Err(refusal) = checked {
            if let Refusal::Cluster { ours, theirs } = refusal
                && may_enter
                && self.exchange_introductions(conn, &hello)
            {
                if conn.peer().is_some() {
                    // The dialed node has answered only in order to show its introduction.
                    let (ours, theirs) = (theirs, ours);
                    return Err(Reason::RefusedByPeer(Refusal::Cluster { ours, theirs }));
                }
            } else if may_enter {
                self.note_misdial(conn, &hello, refusal);
            }
            self.refuse(key, conn, hello.node, refusal);
            return Ok(());
        }
        let id = if is_client { NodeId::NONE } else { hello.node };
        // The poll cannot wait for a lookup. The node dials again.
        let is_certified = self.is_certified(conn, id, &hello.address);
        if !is_certified.ok_or(Reason::Unresolved)? {
            let (ours, theirs) = (self.config.node_id, id);
            self.refuse(key, conn, id, Refusal::Name { ours, theirs });
            return Ok(());
        }
        if is_client {
            conn.state = State::Client;
            let is_admitted = hello.guard != 0 || self.config.is_open;
            conn.password = (!is_admitted).then_some(Password(hello.guard_nonce));
        } else if may_enter {
            self.establish(key, conn, &hello, bytes, !is_allowed);
        } else {
            self.begin_application(conn, hello, bytes)?;
        }
        Ok(())
    }

    pub(crate) fn expect(&self, conn: &Conn, hello: &Hello) -> Expect {
        let (dialed, peer) = (conn.peer(), self.peer(hello.node));
        Expect {
            cluster: self.config.cluster_id,
            uid: self.config.uid.get(),
            guard: conn.guard.kind(),
            node: self.config.node_id,
            dialed,
            has_capacity: peer.is_some() || self.has_capacity_for_unlisted(),
            replaced_by: peer.and_then(|peer| peer.replacement_of(hello)),
            crosses: dialed.is_none() && self.may_cross(hello.node),
        }
    }

    /// The first bytes of an accepted connection are no frame. If they are those of a node that
    /// protects its connections differently, it is told so; anything else gets no answer.
    pub(crate) fn take_garbage(
        &mut self,
        key: Key,
        conn: &mut Conn,
        reason: Reason,
    ) -> Result<(), Reason> {
        let (ours, is_new) = (conn.guard.kind().into(), conn.state == State::Unidentified);
        let theirs = match reason {
            Reason::Tls(TlsProblem::Plain { guard }) if is_new => guard.into(),
            Reason::Frame(_) if is_new && conn.buffer.starts_with(&TLS_HANDSHAKE) => 2,
            _ => return Err(reason),
        };
        conn.stream.end_tls();
        self.refuse(key, conn, NodeId::NONE, Refusal::Guard { ours, theirs });
        Ok(())
    }

    /// Answers a client's hello, and takes its connection out of the poll.
    pub(crate) fn hand_over(&mut self, key: Key, mut conn: Box<Conn>) {
        self.conns.remove(key);
        // The socket stays open: without this, its events would still wake the poll.
        let _ = self.poll.registry().deregister(&mut conn.stream.socket);
        match self.greet(*conn) {
            Ok(client) => self.clients.push_back(client),
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, node = self.config.node_id.0, %error, "client lost")
            }
        }
    }

    fn greet(&self, mut conn: Conn) -> std::io::Result<Client> {
        let hello = self.hello_to(NodeId::NONE, &conn.guard).encode();
        let proof = conn
            .exchange
            .as_mut()
            .map(|exchange| exchange.answer(&hello));
        let hello_header = header(CLIENT_HELLO, &hello, 0, None);
        let mut greeting = [&hello_header, &hello[..]].concat();
        if let Some(proof) = proof {
            greeting.extend_from_slice(&header(PROOF, &proof, 0, None));
            greeting.extend_from_slice(&proof);
        }
        // A new connection's socket buffer has space for these few bytes.
        conn.stream.write(&[IoSlice::new(&greeting)])?;
        Client::accepted(conn, self.config.max_client_message_bytes)
    }
}

impl Loaded {
    /// The random number for a hello.
    pub(crate) fn nonce(&self) -> [u8; 32] {
        match self {
            Loaded::Keys(_) => random(),
            _ => [0; 32],
        }
    }
}
