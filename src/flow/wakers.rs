//! The wakers with which the stages of a group wake each other.

use ringbuf::Waker;

/// One waker per stage.
pub(crate) struct Wakers {
    pub(crate) consensus: Waker,
    pub(crate) append: Waker,
    pub(crate) network: Waker,
    pub(crate) apply: Waker,
    pub(crate) reply: Waker,
    pub(crate) limits: Waker,
    pub(crate) background: Waker,
    pub(crate) transfer: Waker,
}

impl Wakers {
    pub(crate) fn all(&self) -> Vec<Waker> {
        vec![
            self.consensus.clone(),
            self.append.clone(),
            self.network.clone(),
            self.apply.clone(),
            self.reply.clone(),
            self.limits.clone(),
            self.background.clone(),
            self.transfer.clone(),
        ]
    }
}
