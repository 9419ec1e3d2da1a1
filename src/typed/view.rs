//! Passes a clone of the state from the apply thread to a task of the same process.
//!
//! The task takes a ticket, and sends it as a query. So the clone has the consistency of a read.
//! The ticket is random, since a client of the port can send the same form of query.

use std::collections::BTreeMap;

use storage::lock::Mutex;

use crate::session::Request;
use crate::typed::format::VIEW;

/// The open tickets, each with its clone once the machine has made it.
pub(super) struct Views<A>(Mutex<BTreeMap<u64, Option<A>>>);

impl<A> Default for Views<A> {
    fn default() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }
}

impl<A: Clone> Views<A> {
    pub(super) fn ticket(&self) -> Ticket<'_, A> {
        let number = getrandom::u64().expect("the node has drawn its nonce from the same source");
        self.0.lock().insert(number, None);
        Ticket {
            views: self,
            number,
        }
    }

    /// Answers a query with these bytes after its form. Returns whether they are an open ticket.
    pub(super) fn fill(&self, ticket: &[u8], state: &A) -> bool {
        let Ok(number) = ticket.try_into().map(u64::from_le_bytes) else {
            return false;
        };
        if !self.0.lock().contains_key(&number) {
            return false;
        }
        let mut clone = Some(state.clone());
        if let Some(slot) = self.0.lock().get_mut(&number) {
            std::mem::swap(slot, &mut clone);
        }
        true
    }
}

pub(super) struct Ticket<'a, A> {
    views: &'a Views<A>,
    number: u64,
}

impl<A> Ticket<'_, A> {
    /// The query, with the header for `Sessions`.
    pub(super) fn query(&self) -> Vec<u8> {
        [
            &[Request::PLAIN_HEADER, VIEW][..],
            &self.number.to_le_bytes(),
        ]
        .concat()
    }

    /// Closes the ticket, and returns its clone.
    pub(super) fn take(&self) -> Option<A> {
        self.views.0.lock().remove(&self.number)?
    }
}

impl<A> Drop for Ticket<'_, A> {
    fn drop(&mut self) {
        self.take();
    }
}
