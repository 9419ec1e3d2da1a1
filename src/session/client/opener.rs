//! The present session behind a `SharedSession`: opens it for the first command, and again after it
//! has ended.
//!
//! The opening runs in the background, so it goes on if the task that has caused it is dropped or
//! not polled.
//!
//! Invariant: `id` is that of the keeper, or 0 without one. Both change under the lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use storage::lock::Mutex;

use crate::error::ProposeError;
use crate::node::Node;
use crate::session::client::background::run_in_background;
use crate::session::client::error::SessionError;
use crate::session::client::keeper::{Closing, Keeper, close_in_background};
use crate::session::client::lease::SessionLease;
use crate::session::client::requester::Requester;
use crate::session::client::signal::Signal;
use crate::session::client::time::Deadline;
use crate::session::client::wait::Await;

pub(super) struct Opener {
    id: AtomicU64,
    /// The window that the group gave the last session.
    window: AtomicU32,
    state: Mutex<State>,
    changed: Signal,
    /// They do not keep the nodes running.
    pub(super) nodes: Vec<Node>,
    timeout: Duration,
}

#[derive(Default)]
struct State {
    keeper: Option<Keeper>,
    is_opening: bool,
    is_closed: bool,
    /// The last session, until the group has confirmed that it is closed.
    closing: Option<Closing>,
    /// The number of openings that have ended, and the error of the last one.
    openings: u64,
    error: Option<SessionError>,
}

impl Opener {
    pub(super) fn new(nodes: &[Node], timeout: Duration) -> Self {
        Self {
            id: AtomicU64::new(0),
            window: AtomicU32::new(0),
            state: Mutex::default(),
            changed: Signal::default(),
            nodes: nodes.iter().map(Node::borrowed).collect(),
            timeout,
        }
    }

    /// The session for the next command, which may have ended; or 0.
    #[inline]
    pub(super) fn id(&self) -> u64 {
        self.id.load(Ordering::Acquire)
    }

    pub(super) fn window(&self) -> u32 {
        self.window.load(Ordering::Relaxed)
    }

    pub(super) fn lease(&self, session: u64) -> SessionLease {
        let mut state = self.state.lock();
        let keeper = state.keeper.as_mut().filter(|it| it.session == session);
        keeper.map_or_else(SessionLease::ended, |keeper| keeper.lease(&self.nodes))
    }

    /// Returns the present session, and opens one if there is none.
    pub(super) async fn open(self: &Arc<Self>, deadline: Deadline) -> Result<u64, SessionError> {
        loop {
            let (begins, openings) = {
                let mut state = self.state.lock();
                if state.is_closed {
                    return Err(SessionError::Closed);
                }
                if let Some(keeper) = &state.keeper {
                    return Ok(keeper.session);
                }
                let begins = !std::mem::replace(&mut state.is_opening, true);
                (begins, state.openings)
            };
            if begins {
                run_in_background(self.clone().open_next());
            }
            let ended = self.changed.until(|| {
                let state = self.state.lock();
                (state.openings != openings || state.is_closed).then(|| state.error.clone())
            });
            let leaderless = || self.nodes.iter().all(|node| node.leader().is_none());
            match deadline.timeout(&self.nodes, ended).await {
                Ok(Some(error)) if !error.is_transient() => return Err(error),
                Ok(_) => {}
                Err(ProposeError::Busy) if leaderless() => {
                    let leader = None;
                    return Err(SessionError::Refused(ProposeError::NotLeader { leader }));
                }
                Err(refused) => return Err(SessionError::Refused(refused)),
            }
        }
    }

    async fn open_next(self: Arc<Self>) -> Option<()> {
        let mut requester = Requester::<Await>::new(self.nodes.clone(), self.timeout, 0);
        let mut opened = requester.open().await;
        if let Ok((keeper, _)) = &mut opened {
            keeper.start(&self.nodes, None);
        }
        let mut state = self.state.lock();
        assert!(state.is_opening, "an opening ends that has not begun");
        self.assert_consistent(&state);
        state.is_opening = false;
        state.openings += 1;
        state.error = opened.as_ref().err().cloned();
        let mut opened = opened.ok();
        if let Some((keeper, window)) = opened.take_if(|_| !state.is_closed) {
            self.window.store(window, Ordering::Relaxed);
            self.id.store(keeper.session, Ordering::Release);
            state.keeper = Some(keeper);
        }
        self.assert_consistent(&state);
        drop(state);
        self.changed.notify();
        let unwanted = opened?.0.closing();
        close_in_background(&self.nodes, 0, unwanted, self.timeout);
        None
    }

    /// The group has said that `session` has ended.
    pub(super) fn on_end(&self, session: u64) {
        let mut state = self.state.lock();
        let ended = state.keeper.take_if(|it| it.session == session);
        if ended.is_some() {
            self.id.store(0, Ordering::Release);
        }
        self.assert_consistent(&state);
        // The keeper's drop wakes the holders of its lease, so the lock goes first.
        drop(state);
    }

    /// Ends the lease, and opens no further session. Returns the one that the group has to close,
    /// until [`on_closed`](Self::on_closed).
    pub(super) fn close(&self) -> Option<Closing> {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.id.store(0, Ordering::Release);
        let keeper = state.keeper.take();
        let closing = keeper
            .as_ref()
            .map(Keeper::closing)
            .or(state.closing.take());
        state.closing = closing.clone();
        self.assert_consistent(&state);
        drop(state);
        self.changed.notify();
        closing
    }

    pub(super) fn on_closed(&self) {
        self.state.lock().closing = None;
    }

    /// Checks the invariants at the head of this file. The caller holds the lock of `state`.
    fn assert_consistent(&self, state: &State) {
        let session = state.keeper.as_ref().map(|keeper| keeper.session);
        assert_eq!(
            self.id(),
            session.unwrap_or(0),
            "the id is not the keeper's"
        );
        if state.is_opening || state.is_closed {
            assert_eq!(
                session, None,
                "a session is open beside an opening or after a close"
            );
        }
        assert!(
            state.is_closed || state.closing.is_none(),
            "a close was not asked for"
        );
    }
}
