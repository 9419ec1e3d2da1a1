//! The completion event: the eventfd that io_uring signals when a flush ends.
//!
//! A thread without sockets sleeps on it, and other threads signal it to wake that thread. So the
//! thread needs no descriptor of its own.

use std::os::fd::OwnedFd;
use std::sync::Weak;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::backend::disk_file::retry_interrupted;

/// A handle that does not keep the descriptor open. Without its [`Env`](crate::Env) it does
/// nothing.
#[derive(Clone, Debug)]
pub struct CompletionEvent(pub(crate) Weak<OwnedFd>);

impl CompletionEvent {
    /// Ends the current wait, or the next one.
    pub fn signal(&self) {
        if let Some(event) = self.0.upgrade() {
            // Fails only if the event is set already.
            let _ = retry_interrupted(|| rustix::io::write(&event, &1_u64.to_ne_bytes()));
        }
    }

    /// Waits until the event is set, and clears it. May return early. Reap afterwards. Only one
    /// thread may wait for the event, or watch its descriptor.
    pub fn wait(&self, timeout: Duration) {
        let Some(event) = self.0.upgrade() else {
            return;
        };
        let timeout = Timespec::try_from(timeout).ok();
        if poll(&mut [PollFd::new(&event, PollFlags::IN)], timeout.as_ref()) == Ok(1) {
            // After a failure the event stays set, and the next wait clears it.
            let _ = rustix::io::read(&event, &mut [0; 8]);
        }
    }
}
