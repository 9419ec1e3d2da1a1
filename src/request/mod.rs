//! The life of a request: it takes a slot in the table, its token travels with it, it is answered
//! once, and the answer goes to a `Pending` or a completion queue.

pub(crate) mod completion_queue;
pub(crate) mod driving;
pub(crate) mod failure;
pub(crate) mod group_queue;
pub(crate) mod host_queue;
pub(crate) mod large;
pub(crate) mod latency;
pub(crate) mod own_thread;
pub(crate) mod park;
pub(crate) mod pending;
pub(crate) mod read_guard;
mod restore_lock;
pub(crate) mod sinks;
mod slots;
pub(crate) mod steps;
pub(crate) mod table;
pub(crate) mod time_limits;
pub(crate) mod token;
pub(crate) mod waiting_tasks;

#[cfg(test)]
mod tests;
