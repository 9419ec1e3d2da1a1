//! The *opener* owns the current session of a `SharedSession`. It opens a session for the first
//! command, and a new one for the first command after that session has ended.
//!
//! One opening runs at a time, in a background task, and all commands wait for it. For example, the
//! future of command A starts an opening, and is then dropped or not polled. The opening goes on,
//! and command B gets the session.
//!
//! Invariants:
//!
//! - `id` is the id of the keeper's session, or 0 without a keeper. Both change under the lock.
//! - There is no keeper while an opening runs.
//! - After [`Opener::close`] there is never a keeper again. If an opening succeeds after the close,
//!   its session is closed at once.
//!
//! In a typed service the opener also closes a session that is idle and holds nothing
//! (`keeper.rs`). No command may go into that session, where it could get a lock that nobody keeps
//! alive. So a command first takes its number, and then reads `id` again. The opener first clears
//! `id`, and then reads the window's next number. All these accesses are sequentially consistent.
//! So either the command waits for a new session, or the opener sees the command and restores `id`.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringraft_session::Sequence;
use storage::lock::Mutex;

use crate::error::ProposeError;
use crate::node::Node;
use crate::session::client::background::run_in_background;
use crate::session::client::error::SessionError;
use crate::session::client::keeper::{Closing, Keeper, Reopens, close_in_background};
use crate::session::client::lease::SessionLease;
use crate::session::client::requester::Requester;
use crate::session::client::signal::Signal;
use crate::session::client::time::Deadline;
use crate::session::client::wait::Await;
use crate::session::client::window::Window;

pub(super) struct Opener {
    /// The id of the current session, or 0. Commands read it without the lock.
    id: AtomicU64,
    /// The window that the group gave the session that was opened last. Written before `id`.
    window: AtomicU32,
    state: Mutex<State>,
    /// Notified when an opening ends, and by the close.
    changed: Signal,
    /// The session's nodes. These handles do not keep the nodes running.
    pub(super) nodes: Vec<Node>,
    /// The timeout of one opening.
    timeout: Duration,
    /// The nodes tell which sessions hold something.
    closes_idle: bool,
}

#[derive(Default)]
struct State {
    /// Keeps the current session alive.
    keeper: Option<Keeper>,
    /// A background task is opening a session.
    is_opening: bool,
    /// The program has closed the `SharedSession`.
    is_closed: bool,
    /// The last session, from the close until the group has confirmed the close. It lets the
    /// program repeat a close that has failed.
    closing: Option<Closing>,
    /// The number of openings that have ended. A waiting command sees by it that its opening has
    /// ended.
    openings: u64,
    /// The error of the opening that has ended last, if it has failed.
    error: Option<SessionError>,
    /// Set before the first command takes a number.
    window: Option<Arc<Window>>,
    /// The last session whose id the program has asked for. The program may tie a lock to that id.
    named: u64,
}

impl State {
    fn idle_at(&self) -> Option<Sequence> {
        let Some(window) = &self.window else {
            return Some(1);
        };
        let acked_below = window.acked_below();
        (window.next() == acked_below).then_some(acked_below)
    }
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
            closes_idle: nodes.iter().any(|node| node.holders().is_some()),
        }
    }

    /// Returns the session for the next command, or 0 if a session has to be opened. The group may
    /// have ended that session already: the answer to the command will say so.
    #[inline]
    pub(super) fn id(&self) -> u64 {
        self.id.load(Ordering::SeqCst)
    }

    /// Like [`id`](Self::id), for the program. The session is not closed for being idle.
    pub(super) fn name(&self) -> u64 {
        let mut state = self.state.lock();
        state.named = self.id();
        state.named
    }

    /// Whether a command that has taken its number may still go into `session`.
    #[inline]
    pub(super) fn admits(&self, session: u64) -> bool {
        !self.closes_idle || self.id() == session
    }

    pub(super) fn set_window(&self, window: Arc<Window>) {
        self.state.lock().window = Some(window);
    }

    pub(super) fn window(&self) -> u32 {
        self.window.load(Ordering::Relaxed)
    }

    /// Returns the lease of `session`. The lease has ended unless `session` is the current one.
    pub(super) fn lease(&self, session: u64) -> SessionLease {
        let mut state = self.state.lock();
        let keeper = state.keeper.as_mut().filter(|it| it.session == session);
        keeper.map_or_else(SessionLease::ended, |keeper| keeper.lease(&self.nodes))
    }

    /// Returns the id of the current session, and opens one if there is none. An opening that fails
    /// with a transient error is repeated until `deadline`.
    ///
    /// A command that gets an error here was never sent. So the deadline ends in a definite
    /// refusal: `NotLeader` if no node knows a leader, and otherwise `Busy`.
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

    /// The background task of one opening.
    async fn open_next(self: Arc<Self>) -> Option<()> {
        let mut requester = Requester::<Await>::new(self.nodes.clone(), self.timeout, 0);
        let mut opened = requester.open().await;
        if let Ok((keeper, _)) = &mut opened {
            let client: Weak<dyn Reopens> = Arc::<Self>::downgrade(&self);
            keeper.start(&self.nodes, None, self.closes_idle.then_some(client));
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
        // A session is still here only if the close came during the opening.
        let unwanted = opened?.0.closing();
        close_in_background(&self.nodes, 0, unwanted, self.timeout);
        None
    }

    /// Forgets `session`, which the group has reported as ended, so that the next command opens a
    /// new one. Many commands may report the same end, and a late report leaves a newer session
    /// alone.
    pub(super) fn on_end(&self, session: u64) {
        let mut state = self.state.lock();
        let ended = state.keeper.take_if(|it| it.session == session);
        if ended.is_some() {
            self.id.store(0, Ordering::Release);
        }
        self.assert_consistent(&state);
        // Dropping the keeper wakes the holders of its lease, which is user code. So release the
        // lock before `ended` is dropped.
        drop(state);
    }

    /// Ends the lease, and prevents further openings. Returns the session that the group has yet to
    /// close, if there is one. Later calls return that session again, until
    /// [`on_closed`](Self::on_closed).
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

    /// Records that the group has confirmed the close.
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

impl Reopens for Opener {
    fn idle_at(&self) -> Option<Sequence> {
        self.state.lock().idle_at()
    }

    fn close_idle(&self, session: u64, next: Sequence) {
        let mut state = self.state.lock();
        let is_unwanted = |it: &Keeper| it.session == session && !it.lease_state.has_handles();
        if state.named == session || !state.keeper.as_ref().is_some_and(is_unwanted) {
            return;
        }
        self.id.store(0, Ordering::SeqCst);
        if state.idle_at() != Some(next) {
            return self.id.store(session, Ordering::SeqCst);
        }
        let keeper = state.keeper.take().expect("it was checked under the lock");
        self.assert_consistent(&state);
        drop(state);
        close_in_background(&self.nodes, 0, keeper.closing(), self.timeout);
    }

    fn forget(&self, session: u64) {
        self.on_end(session);
    }
}
