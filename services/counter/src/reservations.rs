//! Reserves memory for the reply to a command, before the node gets the command. A command without
//! a reservation waits.
//!
//! Two kinds of reply can be long. A command with many keys gets a value for each, so it is charged
//! by its length. The retry of a session's command gets the first reply, however short the retry
//! is. Only one attempt of each is in flight, so these replies together are no longer than those
//! that the sessions keep.

use common::budget::{Budget, Charge};
use foldhash::{HashMap, HashSet};
use ringraft::session::Request;

/// The node's limit of pending requests bounds the replies to commands of up to this length.
const SHORT_COMMAND_BYTES: usize = 256;
/// An empty key has 2 bytes in a command. Its value has 9 in the node's reply, and up to 27 as
/// text.
const REPLY_BYTES_PER_BYTE: usize = 18;

#[derive(Debug)]
pub struct Reservations {
    budget: Budget,
    /// The buffers of all connections.
    buffers: Charge,
    /// The long commands in flight, by tag.
    long: HashMap<u64, Charge>,
    /// The session and sequence number of each such command in flight, by tag and as a set.
    numbered: HashMap<u64, (u64, u64)>,
    numbers: HashSet<(u64, u64)>,
}

impl Reservations {
    pub fn new(client_memory: usize) -> Self {
        let budget = Budget::new(client_memory);
        Self {
            buffers: budget.empty_charge(),
            budget,
            long: HashMap::default(),
            numbered: HashMap::default(),
            numbers: HashSet::default(),
        }
    }

    /// Returns false if the command has to wait for another one's reply. `buffer_bytes` is the
    /// memory of all connections.
    pub fn reserve(&mut self, tag: u64, command: &[u8], buffer_bytes: usize) -> bool {
        if let Some((
            Request::Numbered {
                session, sequence, ..
            },
            _,
        )) = Request::decode(command)
        {
            if !self.numbers.insert((session, sequence)) {
                return false;
            }
            self.numbered.insert(tag, (session, sequence));
        }
        if command.len() > SHORT_COMMAND_BYTES {
            self.buffers.settle(buffer_bytes);
            let (mut charge, bytes) = (
                self.budget.empty_charge(),
                command.len() * REPLY_BYTES_PER_BYTE,
            );
            if self.long.is_empty() {
                // No reply would free memory. If the buffers exceed the limit afterwards, the
                // largest one is evicted.
                charge.settle(bytes);
            } else if charge.resize(bytes).is_err() {
                self.release(tag);
                return false;
            }
            self.long.insert(tag, charge);
        }
        true
    }

    /// Ends the reservation of a command that has its outcome.
    pub fn release(&mut self, tag: u64) {
        if !self.long.is_empty() {
            self.long.remove(&tag);
        }
        if !self.numbered.is_empty()
            && let Some(number) = self.numbered.remove(&tag)
        {
            self.numbers.remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(request: Request, len: usize) -> Vec<u8> {
        let mut command = Vec::new();
        request.encode(&mut command);
        command.resize(len, 0);
        command
    }

    #[test]
    fn a_long_command_waits_only_for_another_one() {
        let mut reservations = Reservations::new(4 << 20);
        let (long, short) = (
            command(Request::Plain, 1 << 20),
            command(Request::Plain, 50),
        );
        assert!(reservations.reserve(1, &long, 0));
        assert!(!reservations.reserve(2, &long, 0));
        assert!(reservations.reserve(3, &short, 0));
        reservations.release(1);
        assert!(reservations.reserve(2, &long, 4 << 20));
    }

    #[test]
    fn one_attempt_of_a_session_command_is_in_flight() {
        let mut reservations = Reservations::new(4 << 20);
        let attempt = |sequence| {
            command(
                Request::Numbered {
                    session: 9,
                    sequence,
                    acked_below: None,
                },
                50,
            )
        };
        assert!(reservations.reserve(1, &attempt(1), 0) && reservations.reserve(2, &attempt(2), 0));
        assert!(!reservations.reserve(3, &attempt(1), 0));
        reservations.release(1);
        assert!(reservations.reserve(3, &attempt(1), 0));
    }
}
