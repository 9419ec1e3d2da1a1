//! Threads for work that would block the event loop. Each kind of work has its own, so that no
//! login waits for a snapshot.
//!
//! A connection has one job at most, which bounds the queues.

use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use common::event_loop::Waker;
use ringraft::NodeId;

use crate::admin::transfer::{Ending, Kind};
use crate::auth::{Login, Step};
use crate::protocol::records::Code;
use crate::store::watches::ConnectionId;

#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    Logins,
    Probes,
    Transfers,
}

/// The output of a job for its connection.
#[derive(Debug)]
pub(super) enum Outcome {
    Login {
        xid: i32,
        login: Login,
        step: Result<Step, String>,
    },
    /// The new voters that do not answer, or the error that refuses the request.
    Reconfig(Result<Vec<NodeId>, Code>),
    /// A transfer has more to send.
    Bytes,
    /// The turn of a transfer is over. Its last bytes follow.
    Transferred { kind: Kind, ending: Ending },
}

type Report = (ConnectionId, Outcome);
type Job = Box<dyn FnOnce() + Send>;

pub(super) struct Workers {
    /// By [`Work`]. A thread starts with its first job, and ends with the server.
    queues: [Option<Sender<Job>>; 3],
    outcomes: (Sender<Report>, Receiver<Report>),
    waker: Waker,
}

/// A job's way back to its connection.
pub(super) struct Reporter {
    connection: ConnectionId,
    outcomes: Sender<Report>,
    waker: Waker,
}

impl Reporter {
    pub(super) fn report(&self, outcome: Outcome) {
        let _ = self.outcomes.send((self.connection, outcome)); // The server may have ended.
        self.waker.wake();
    }
}

impl Workers {
    pub(super) fn new(waker: Waker) -> Self {
        Self {
            queues: Default::default(),
            outcomes: mpsc::channel(),
            waker,
        }
    }

    /// Returns false if there is no thread for the job.
    #[must_use]
    pub(super) fn start(
        &mut self,
        work: Work,
        connection: ConnectionId,
        job: impl FnOnce(&Reporter) -> Outcome + Send + 'static,
    ) -> bool {
        let queue = &mut self.queues[work as usize];
        if queue.is_none() {
            let (sender, jobs) = mpsc::channel::<Job>();
            let thread = thread::Builder::new().name(format!("{work:?}").to_lowercase());
            *queue = (thread.spawn(|| jobs.into_iter().for_each(|job| job())).ok()).map(|_| sender);
        }
        let reporter = Reporter {
            connection,
            outcomes: self.outcomes.0.clone(),
            waker: self.waker.clone(),
        };
        let job = Box::new(move || reporter.report(job(&reporter)));
        *queue = queue.take().filter(|queue| queue.send(job).is_ok());
        queue.is_some()
    }

    pub(super) fn next(&self) -> Option<Report> {
        self.outcomes.1.try_recv().ok()
    }
}
