//! Model checks of the lock-free code, with loom: `.ci/run loom`.
//!
//! The product's own files are compiled into this crate, under the module paths that they have at
//! home. They get loom's primitives from `sync.rs` and `primitives.rs`, and their other imports
//! from `stand_ins.rs`. So the library need not be built a second time.

#![cfg(all(loom, test))]
#![allow(dead_code, reason = "the included files have their callers elsewhere")]

extern crate self as ringbuf;
extern crate self as storage;

mod cells;
mod explore;
mod primitives;
mod stand_ins;
mod sync;
mod wake_ups;

#[path = "../../../ringbuf/src"]
mod of_ringbuf {
    pub(crate) mod capacity_request;
    pub(crate) mod list;
    pub(crate) mod marks;
    pub(crate) mod ready;
    pub(crate) mod ring_set;
    pub(crate) mod sleeper;
}

#[path = "../../../src/request"]
mod request {
    mod group_queue;
    mod own_thread;
    mod pending;
    mod read_guard;
    mod restore_lock;
    pub(crate) mod sinks;
    mod slots;
    pub(crate) mod table;
    pub(crate) mod token;

    // They use items that are private to this module.
    #[path = "../../tests/loom/src/requests.rs"]
    mod models;

    use crate::stand_ins::{driving, failure, latency, park, steps, waiting_tasks};
}

#[path = "../../../src/flow/links/shared/commit_bound.rs"]
mod commit_bound;
#[path = "../../../storage/src/lock.rs"]
mod lock;
#[path = "../../../storage/src/mailbox.rs"]
mod mailbox;
#[path = "../../../src/flow/side/reply.rs"]
mod reply;
#[path = "../../../src/session/client/window.rs"]
mod window;

mod util {
    pub(crate) use crate::primitives as sync;
    pub(crate) use crate::stand_ins::{clock, panic};
}

use of_ringbuf::list::{Link, List};
use of_ringbuf::ready::ReadySet;
use of_ringbuf::ring_set::RingSet;
use of_ringbuf::sleeper::{Notify, Sleeper, Waker};
use of_ringbuf::{marks, sleeper};
use stand_ins::ring::{Line, ManySender, Receiver, STRIPES, own_stripe, ring_many};
use stand_ins::{error, event, types};
