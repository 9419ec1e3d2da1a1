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
    /// One waker for each thread, consensus first: stages on the same thread share theirs.
    pub(crate) fn all(&self) -> Vec<Waker> {
        let mut all: Vec<Waker> = Vec::new();
        for waker in [
            &self.consensus,
            &self.append,
            &self.network,
            &self.apply,
            &self.reply,
            &self.limits,
            &self.background,
            &self.transfer,
        ] {
            if !all.iter().any(|known| known.is_same(waker)) {
                all.push(waker.clone());
            }
        }
        all
    }
}
