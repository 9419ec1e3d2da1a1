//! Feeds a state machine without a log, for `benches/sessions.rs`; not part of the public
//! interface. Unlike `TestLog` it allocates nothing per entry, which would hide the cost of
//! sessions.

use std::io;

use ringraft_session::Request;

use crate::state_machine::timers::Timers;
use crate::state_machine::{Batch, End, Entry, Lend, StateMachine};
use crate::types::{Index, NodeId};

/// The wrapped machine's part of each command.
const PAYLOAD: [u8; 16] = [7; 16];

/// An endless log that repeats one command. Each entry has a later log time than the one before.
#[derive(Debug)]
pub struct RepeatedCommand {
    command: Vec<u8>,
    /// The command's header has a sequence number, which each entry replaces by its index.
    is_numbered: bool,
    /// The index of the current entry.
    index: Index,
    /// The index of the last entry of the current batch.
    last: Index,
    reply: Vec<u8>,
}

impl RepeatedCommand {
    /// Repeats a command of 16 bytes behind `header`, from index 2 on. Index 1 is left for the
    /// opening of a session.
    pub fn new(header: Option<Request>) -> Self {
        let mut command = Vec::new();
        if let Some(header) = header {
            header.encode(&mut command);
        }
        command.extend_from_slice(&PAYLOAD);
        Self {
            command,
            is_numbered: matches!(header, Some(Request::Numbered { .. })),
            index: 1,
            last: 1,
            reply: Vec::new(),
        }
    }

    /// Lets `machine` apply the next `count` entries as one batch. Returns the last reply.
    ///
    /// # Errors
    /// The error of [`StateMachine::apply`].
    pub fn apply(&mut self, machine: &mut dyn StateMachine, count: u64) -> io::Result<&[u8]> {
        self.last = self.index + count;
        machine.apply(&mut Batch::lent(self))?;
        Ok(&self.reply)
    }
}

impl Lend for RepeatedCommand {
    fn advance(&mut self) -> bool {
        if self.index == self.last {
            return false;
        }
        self.index += 1;
        self.reply.clear();
        if self.is_numbered {
            // The number follows the kind of the request and the id of the session.
            self.command[9..17].copy_from_slice(&self.index.to_le_bytes());
        }
        true
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        let entry = Entry {
            index: self.index,
            term: 1,
            time_us: self.index,
            origin: NodeId(1),
            local: true,
            session: None,
            timer: None,
            due_us: None,
            opening: 0,
            is_claim: false,
            command: &self.command,
        };
        (entry, &mut self.reply)
    }

    fn end(&mut self, _: End) {}

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        None
    }

    fn first_timer_set(&mut self) {}
}
