//! Requests of the background worker for records that its scrub has found damaged; the transfer
//! stage fetches them from a peer. There is one request at a time, and no thread blocks on it.
//!
//! ```text
//!  background                       transfer                         a peer
//!    │  request {first, last, …}   │                                   │
//!    ├────────────────────────────▶│  FetchRecords {first, last, …}    │
//!    │                             ├──────────────────────────────────▶│  reads them from its disk, verifies them
//!    │                             │  Records {first, last}, bytes     │
//!    │  answer: peer, bytes        │◀──────────────────────────────────┤
//!    │◀────────────────────────────┤  NoRecords, or no answer in time: the next peer
//! ```

use ringbuf::Waker;
use storage::scrub::record_repair::Fetch;

use crate::flow::links::handoff::slot::Slot;
use crate::types::NodeId;

/// The records that are needed.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub(crate) records: Fetch,
    /// Peers that have sent unusable records.
    pub(crate) not_from: Vec<NodeId>,
}

/// A peer and the records that it sent, or why no peer sent any.
pub(crate) type Answer = Result<(NodeId, Vec<u8>), String>;

pub(crate) struct RepairRequest {
    request: Slot<Wanted>,
    answer: Slot<Answer>,
    background: Waker,
    transfer: Waker,
}

impl RepairRequest {
    pub(crate) fn new(background: Waker, transfer: Waker) -> Self {
        Self {
            request: Slot::default(),
            answer: Slot::default(),
            background,
            transfer,
        }
    }

    /// Requests records. An earlier answer that was not taken is dropped.
    pub(crate) fn send(&self, wanted: Wanted) {
        self.answer.take();
        self.request.put(wanted);
        self.transfer.wake();
    }

    /// Whether the transfer stage has a request to take.
    pub(crate) fn is_waiting(&self) -> bool {
        self.request.is_full()
    }

    /// Takes the request; the transfer stage answers it in any case.
    pub(crate) fn take(&self) -> Option<Wanted> {
        self.request.take()
    }

    pub(crate) fn answer(&self, answer: Answer) {
        self.answer.put(answer);
        self.background.wake();
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.answer.is_full()
    }

    pub(crate) fn take_answer(&self) -> Option<Answer> {
        self.answer.take()
    }
}
