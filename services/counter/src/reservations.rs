//! Reserves memory for the reply to a command, before the node gets the command. A command without
//! a reservation waits.
//!
//! Three kinds of reply can be long:
//!
//! - A command with many keys gets a value for each, so it is charged by its length.
//! - The retry of a session's command gets the first reply, however short the retry is. Only one
//!   attempt of each is in flight, so these replies together are no longer than those that the
//!   sessions keep.
//! - A listing of keys has limits of its own. So the number of listings in flight bounds their
//!   replies, and also the time for which they delay other commands.

use common::budget::{Budget, Charge};
use foldhash::{HashMap, HashSet};
use ringraft::session::Request;

use crate::encoding::Listing;

/// The node's limit of pending requests bounds the replies to commands of up to this length.
const SHORT_COMMAND_BYTES: usize = 256;
/// An empty key has 2 bytes in a command. Its value has 9 in the node's reply, and up to 27 as
/// text.
const REPLY_BYTES_PER_BYTE: usize = 18;
/// The steps of scans in flight. Each has a reply of about 256 KiB at most.
const MAX_SCAN_STEPS: usize = 16;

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
    /// The listings in flight, with their tags.
    listings: Vec<(u64, Listing)>,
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
            listings: Vec::new(),
        }
    }

    /// Returns false if the command has to wait for another one's reply. `buffer_bytes` is the
    /// memory of all connections.
    pub fn reserve(&mut self, tag: u64, command: &[u8], buffer_bytes: usize) -> bool {
        let decoded = Request::decode(command);
        if let Some((
            Request::Numbered {
                session, sequence, ..
            },
            _,
        )) = decoded
        {
            if !self.numbers.insert((session, sequence)) {
                return false;
            }
            self.numbered.insert(tag, (session, sequence));
        }
        if let Some(listing) = decoded.and_then(|(_, inner)| Listing::of(inner)) {
            let most = if listing == Listing::Step {
                MAX_SCAN_STEPS
            } else {
                1
            };
            if self.listings.iter().filter(|it| it.1 == listing).count() == most {
                self.release(tag);
                return false;
            }
            self.listings.push((tag, listing));
        }
        if command.len() > SHORT_COMMAND_BYTES {
            self.buffers.force_resize(buffer_bytes);
            let (mut charge, bytes) = (
                self.budget.empty_charge(),
                command.len() * REPLY_BYTES_PER_BYTE,
            );
            if self.long.is_empty() {
                // No reply would free memory. If the buffers exceed the limit afterwards, the
                // largest one is evicted.
                charge.force_resize(bytes);
            } else if charge.resize(bytes).is_err() {
                self.release(tag);
                return false;
            }
            self.long.insert(tag, charge);
        }
        true
    }

    /// Whether a [`Listing::Whole`] is in flight.
    pub fn has_whole_listing(&self) -> bool {
        self.listings.iter().any(|it| it.1 == Listing::Whole)
    }

    /// Ends the reservation of a command that has its outcome.
    pub fn release(&mut self, tag: u64) {
        if !self.long.is_empty() {
            self.long.remove(&tag);
        }
        if !self.listings.is_empty() {
            self.listings.retain(|it| it.0 != tag);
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
    use crate::encoding::{Read, encode_transaction};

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
    fn few_listings_are_in_flight() {
        let plain = |read: Read<'_>| {
            let mut bytes = Vec::new();
            Request::Plain.encode(&mut bytes);
            read.encode(&mut bytes);
            bytes
        };
        let keys = plain(Read::Keys { pattern: b"*" });
        let step = plain(Read::Scan {
            cursor: 0,
            count: 10,
            pattern: b"*",
        });
        let (_, inner) = Request::decode(&step).expect("a valid encoding");
        let queued = [&(inner.len() as u32).to_le_bytes(), inner].concat();
        let mut transaction = Vec::new();
        Request::Plain.encode(&mut transaction);
        encode_transaction([].into_iter(), &queued, &mut transaction);

        let mut reservations = Reservations::new(4 << 20);
        assert!(reservations.reserve(100, &keys, 0));
        assert!(
            !reservations.reserve(101, &keys, 0) && !reservations.reserve(102, &transaction, 0)
        );
        let steps = (0..100).filter(|tag| reservations.reserve(*tag, &step, 0));
        assert_eq!(steps.count(), MAX_SCAN_STEPS);
        reservations.release(100);
        assert!(reservations.reserve(102, &transaction, 0));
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
