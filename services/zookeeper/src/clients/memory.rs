//! The memory budget of the clients, and each connection's charge to it.
//!
//! A connection that the server's budget refuses is starved: it waits, and tries again at each
//! check. If it starves for long, the server closes the connection with the most memory
//! (`Clients::check_memory`).

use common::budget::{Budget, Charge};

use crate::store::notifications::CLIENT_MEMORY_BYTES;

/// The longest reply, unless `jute.maxbuffer` is higher.
const REPLY_BYTES: usize = 64 << 20;
/// With this many unsent bytes, a connection gets no further replies until its client reads.
const WINDOW_BYTES: usize = 16 << 20;
/// The limit of unsent bytes while the budget is scarce.
const SCARCE_WINDOW_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) budget: Budget,
    pub(crate) max_reply_bytes: usize,
    /// Bytes that are read from a connection whose requests wait, so that its pings are heard.
    pub(crate) max_read_ahead_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) budget: Budget,
    /// By [`Use`]. They are apart so that a connection with much output still gets small charges
    /// from the budget's reserve.
    charges: [Charge; 3],
    /// The server's budget has refused a charge since the last check.
    pub(crate) is_starved: bool,
    /// Consecutive checks at which the connection was starved.
    pub(super) starved_checks: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    Input,
    /// Requests in flight, and the replies to changes.
    Requests,
    Output,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(Budget::new(CLIENT_MEMORY_BYTES), 0, 0)
    }
}

impl Memory {
    /// `max_buffer`: the value of `jute.maxbuffer`, of which the server takes `max_request`.
    pub(crate) fn new(budget: Budget, max_buffer: usize, max_request: usize) -> Self {
        Self {
            // Watches leave a quarter of the budget to large charges.
            max_reply_bytes: max_buffer
                .clamp(REPLY_BYTES, 1 << 30)
                .min(budget.limit() / 8),
            max_read_ahead_bytes: max_request + (1 << 20),
            budget,
        }
    }

    pub(crate) fn open_account(&self) -> Account {
        let limit = 2 * self.max_reply_bytes + 8 * self.max_read_ahead_bytes;
        let budget = self.budget.connection(limit);
        Account {
            charges: std::array::from_fn(|_| budget.empty_charge()),
            budget,
            is_starved: false,
            starved_checks: 0,
        }
    }

    /// Whether a connection with so many unsent bytes gets further replies.
    pub(crate) fn has_window(&self, unsent: usize) -> bool {
        unsent < SCARCE_WINDOW_BYTES
            || unsent < WINDOW_BYTES.min(self.max_reply_bytes / 4)
                && self.budget.used() < self.budget.limit() / 8 * 5
    }
}

impl Account {
    /// Changes a charge before the memory is taken. Returns whether the budgets allow that.
    #[must_use]
    pub(crate) fn charge(&mut self, which: Use, bytes: usize) -> bool {
        let charged = self.charges[which as usize].resize(bytes);
        self.is_starved |= charged.is_err_and(|it| it.is_server);
        charged.is_ok()
    }

    /// Changes a charge to the memory that is in use.
    pub(crate) fn force_resize(&mut self, which: Use, bytes: usize) {
        self.charges[which as usize].force_resize(bytes);
    }
}
