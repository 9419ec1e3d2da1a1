//! Access control for nodes that connect without a shared key or a certificate.
//!
//! A connection that this node has dialed leads to a member's address. An accepted one is admitted
//! by the first of these that holds:
//!
//! 1. It comes from a machine on the [`Allowlist`].
//! 2. *Dialback.* Its hello echoes the token that this node sends to the sender's listed address.
//!    That admits a member whose connections leave by another address, as with NAT or a proxy.
//! 3. The owner vouches for the sender after reading its first frames ([`Net::vet`]). That admits a
//!    member which nobody can dial.
//!
//! Until then the sender is an *applicant*: it gets a hello without an introduction, and nothing
//! else. It is no peer, so it displaces none. After `Config::hello_timeout` it is refused.
//!
//! An unclaimed node admits anybody, as an *unvetted* peer ([`Net::drop_unvetted`]).

use std::time::Duration;

use ringraft_session::NodeId;

use crate::allowlist::Allowlist;
use crate::body::FrameBody;
use crate::conn::{Application, Conn, State};
use crate::conns::Key;
use crate::event::Reason;
use crate::frame::{FIRST_RESERVED_KIND, Frame, HEADER_BYTES, Label, MAX_HEAD_BYTES, u64_at};
use crate::guard::Loaded;
use crate::hello::{HELLO, Hello, MAX_HANDSHAKE_BYTES, PING, PROOF_BYTES, Refusal, check};
use crate::net::{Net, Notice, find};

/// The most bytes of an applicant's frames. A host with the most groups announces them in 790 KB.
const MAX_APPLICATION_BYTES: usize = 2 << 20;
/// The interval at which the allowlist is asked again about an applicant.
const REVIEW_INTERVAL: Duration = Duration::from_millis(20);

/// What a node that dials without a guard puts in the place of the random number in its hello. A
/// zero stands for nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credentials {
    /// The secret that the sender tells only to the receiver's address.
    token: u64,
    /// The latest token that has come in the receiver's name.
    echo: u64,
    /// See [`Net::set_password`].
    password: u64,
}

impl Credentials {
    fn of(hello: &Hello) -> Self {
        let [token, echo, password] = [0, 8, 16].map(|at| u64_at(&hello.guard_nonce, at));
        Self {
            token,
            echo,
            password,
        }
    }

    pub(crate) fn encode(self) -> [u8; PROOF_BYTES] {
        let words = [self.token, self.echo, self.password, 0].map(u64::to_le_bytes);
        words.as_flattened().try_into().expect("four words")
    }
}

/// A frame of an applicant, for the owner's judgment.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    /// The node that the applicant claims to be.
    pub peer: NodeId,
    /// What the applicant has passed to [`Net::set_password`] for this node; 0 if nothing.
    pub password: u64,
    /// The kind of the frame.
    pub kind: u8,
    /// The head of the frame.
    pub head: &'a [u8],
}

impl<B: FrameBody> Net<B> {
    /// The machines that may connect without a guard. The network keeps the listed peers in it.
    pub fn allowlist(&self) -> Allowlist {
        self.allowlist.clone()
    }

    /// Sets a secret of a listed peer, which this node shows when it dials that peer without a
    /// guard. The owner there finds it in each [`Claim`].
    pub fn set_password(&mut self, peer: NodeId, password: u64) {
        if let Some(peer) = find(&mut self.peers, peer) {
            peer.password = password;
        }
    }

    /// Admits each applicant with a new frame for which `vouches` returns true. Call it after each
    /// poll. The next poll reports the peer, and delivers all its frames.
    #[inline]
    pub fn vet(&mut self, mut vouches: impl FnMut(Claim<'_>) -> bool) {
        if !std::mem::take(&mut self.has_claims) {
            return;
        }
        for index in 0..self.conns.len() {
            self.with_applicant(index, |net, key, conn, application| {
                let peer = application.hello.node;
                let password = Credentials::of(&application.hello).password;
                let first = std::mem::replace(&mut application.judged, application.frames.len());
                let mut claims = application.frames[first..]
                    .iter()
                    .map(|(label, head)| Claim {
                        peer,
                        password,
                        kind: label.kind,
                        head,
                    });
                if claims.any(&mut vouches) {
                    net.admit(key, conn, application);
                }
            });
        }
    }

    /// Disconnects and forgets the peers that were admitted only because this node was unclaimed,
    /// except those for which `keeps` returns true. Call it before this node has anything to hide.
    pub fn drop_unvetted(&mut self, mut keeps: impl FnMut(NodeId) -> bool) {
        let unvetted = self.peers.iter_mut();
        let unvetted = unvetted.filter_map(|it| std::mem::take(&mut it.is_unvetted).then_some(it));
        let dropped = unvetted.filter(|peer| !(peer.up && keeps(peer.id)));
        for (id, is_listed) in Vec::from_iter(dropped.map(|peer| (peer.id, peer.listed))) {
            if is_listed {
                self.disconnect(id, Reason::Removed);
            } else {
                self.remove_peer(id);
            }
        }
    }

    /// The credentials for a hello to a peer that this node dials without a guard.
    pub(crate) fn credentials_for(&self, id: NodeId) -> Credentials {
        let peer = self.peer(id).expect("only a peer is dialed");
        Credentials {
            token: if peer.listed { peer.token } else { 0 },
            echo: peer.echo,
            password: peer.password,
        }
    }

    /// Keeps the token in a hello that was accepted without a guard, for the next dial.
    pub(crate) fn note_token(&mut self, conn: &Conn, hello: &Hello) {
        if conn.peer().is_none()
            && hello.guard == 0
            && let Some(peer) = find(&mut self.peers, hello.node)
        {
            peer.echo = Credentials::of(hello).token;
        }
    }

    /// Whether the sender of a hello needs no word of the owner.
    pub(crate) fn is_allowed(&self, conn: &Conn, hello: &Hello) -> bool {
        if conn.peer().is_some() || !matches!(conn.guard, Loaded::None) || self.config.is_open {
            return true;
        }
        let echo = Credentials::of(hello).echo;
        let is_on_allowlist = |local: std::net::SocketAddr| {
            let ends = (conn.remote.ip(), local.ip());
            self.allowlist.contains(ends, conn.state_since, self.now) == Some(true)
        };
        self.peer(hello.node).is_some_and(|peer| peer.token == echo)
            || conn.stream.socket.local_addr().is_ok_and(is_on_allowlist)
    }

    /// Makes the sender of a hello an applicant.
    pub(crate) fn begin_application(
        &mut self,
        conn: &mut Conn,
        hello: Hello,
        bytes: usize,
    ) -> Result<(), Reason> {
        let mut answer = self.hello_to(hello.node, &conn.guard);
        answer.introduction.clear();
        conn.state = State::Applying;
        conn.buffer
            .resize(MAX_HANDSHAKE_BYTES, HEADER_BYTES + MAX_HEAD_BYTES);
        conn.application = Some(Box::new(Application {
            hello,
            frames: Vec::new(),
            judged: 0,
            bytes,
        }));
        self.wake_by(self.now + REVIEW_INTERVAL);
        conn.send_at_once(HELLO, &answer.encode())
    }

    /// Keeps a frame of an applicant. One with a body comes only after this node has sent frames.
    pub(crate) fn add_to_application(
        &mut self,
        application: &mut Application,
        frame: &Frame<'_>,
        bytes: usize,
    ) -> Result<(), Reason> {
        let Label { kind, .. } = frame.label;
        application.bytes += bytes;
        let is_valid = kind < FIRST_RESERVED_KIND || frame.label == PING;
        if !is_valid || application.bytes > MAX_APPLICATION_BYTES {
            return Err(Reason::Unexpected { kind });
        }
        if frame.label != PING {
            application.frames.push((frame.label, frame.head.to_vec()));
            self.has_claims = true;
        }
        Ok(())
    }

    /// Admits the applicant at this index if the allowlist has its machine by now, and refuses it
    /// when its time is over.
    pub(crate) fn review(&mut self, index: usize) {
        self.with_applicant(index, |net, key, conn, application| {
            let (ours, theirs) = (net.config.node_id, application.hello.node);
            if net.is_allowed(conn, &application.hello) {
                net.admit(key, conn, application);
            } else if net.now < conn.state_since + net.config.hello_timeout {
                net.wake_by(net.now + REVIEW_INTERVAL);
            } else if net.allowlist.is_empty() {
                // This node is still opening its data, and may know the sender at its next dial.
                conn.write_error = Some(Reason::NoHello);
            } else {
                net.refuse(key, conn, theirs, Refusal::Stranger { ours, theirs });
            }
        });
    }

    fn with_applicant(
        &mut self,
        index: usize,
        run: impl FnOnce(&mut Self, Key, &mut Conn, &mut Application),
    ) {
        if let Some((key, mut conn)) = self.conns.take(index) {
            if let Some(mut application) = conn.application.take() {
                run(self, key, &mut conn, &mut application);
                conn.application = (conn.state == State::Applying).then_some(application);
            }
            self.conns.put_back(key, conn);
        }
    }

    fn admit(&mut self, key: Key, conn: &mut Conn, application: &mut Application) {
        let (hello, peer) = (&application.hello, application.hello.node);
        if let Err(refusal) = check(hello, &self.expect(conn, hello)) {
            return self.refuse(key, conn, peer, refusal);
        }
        self.establish(key, conn, hello, application.bytes, false);
        let frames = application.frames.drain(..);
        self.notices
            .extend(frames.map(|(label, head)| Notice::Frame { peer, label, head }));
    }
}
