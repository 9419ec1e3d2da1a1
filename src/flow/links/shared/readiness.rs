//! Asks a follower whether it is ready to lead. A follower's acknowledgements show only the
//! progress of its log, not of its state machine.
//!
//! The thread that spreads the leaders asks, one question at a time. The network stages carry and
//! answer the question, so a quiescent group stays quiescent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};

use storage::lock::Mutex;

use crate::types::{Index, NodeId};
use crate::wire::ready::ReadyMessage;

#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// Created with the first message: most groups exchange no such message.
    exchange: Mutex<Option<Box<Exchange>>>,
    has_outgoing: AtomicBool,
}

#[derive(Debug, Default)]
struct Exchange {
    /// At most one message for each peer.
    outgoing: Vec<(NodeId, ReadyMessage)>,
    /// Peer and token of the last question, and the way to the thread that waits.
    asked: Option<((NodeId, u64), Sender<bool>)>,
}

impl Readiness {
    /// Asks whether `peer` is in order and has applied `index`. The caller wakes the network stage.
    pub(crate) fn ask(&self, peer: NodeId, token: u64, index: Index) -> Receiver<bool> {
        let (sender, answer) = mpsc::channel();
        self.with(|exchange| exchange.asked = Some(((peer, token), sender)));
        self.send(peer, ReadyMessage::Question { token, index });
        answer
    }

    #[cold]
    pub(crate) fn receive(
        &self,
        peer: NodeId,
        message: ReadyMessage,
        is_ready: impl FnOnce(Index) -> bool,
    ) {
        match message {
            ReadyMessage::Question { token, index } => {
                let is_ready = is_ready(index);
                self.send(peer, ReadyMessage::Answer { token, is_ready });
            }
            ReadyMessage::Answer { token, is_ready } => self.with(|exchange| {
                if let Some((_, sender)) = exchange.asked.take_if(|it| it.0 == (peer, token)) {
                    let _ = sender.send(is_ready); // The thread may have given up.
                }
            }),
        }
    }

    #[inline]
    pub(crate) fn has_outgoing(&self) -> bool {
        self.has_outgoing.load(Ordering::Acquire)
    }

    #[cold]
    pub(crate) fn take_outgoing(&self) -> Vec<(NodeId, ReadyMessage)> {
        self.with(|exchange| {
            self.has_outgoing.store(false, Ordering::Release);
            std::mem::take(&mut exchange.outgoing)
        })
    }

    fn send(&self, peer: NodeId, message: ReadyMessage) {
        self.with(|exchange| {
            exchange.outgoing.retain(|(to, _)| *to != peer);
            exchange.outgoing.push((peer, message));
            self.has_outgoing.store(true, Ordering::Release);
        });
    }

    fn with<T>(&self, run: impl FnOnce(&mut Exchange) -> T) -> T {
        let mut exchange = self.exchange.lock();
        run(exchange.get_or_insert_default())
    }
}
