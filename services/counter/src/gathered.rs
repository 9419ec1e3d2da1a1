//! The writes of all connections in one turn, which the node gets with few calls.

use std::ops::Range;

use ringraft::{Node, ProposeError, QueueId};

/// The most commands of one call.
const RUN: usize = 128;
/// From so many commands or bytes on, the node should get them before the turn ends.
const FULL_COMMANDS: usize = 2048;
const FULL_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Gathered {
    /// The tag of each command, and its place in `bytes`.
    commands: Vec<(u64, Range<usize>)>,
    bytes: Vec<u8>,
}

impl Gathered {
    pub fn push(&mut self, tag: u64, command: &[u8]) {
        let begin = self.bytes.len();
        self.bytes.extend_from_slice(command);
        self.commands.push((tag, begin..self.bytes.len()));
    }

    pub fn is_full(&self) -> bool {
        self.commands.len() >= FULL_COMMANDS || self.bytes.len() >= FULL_BYTES
    }

    /// Proposes all commands in their order, and passes those that the node does not accept to `refused`. Once the node is busy,
    /// the rest is refused too: a later command must not overtake one that will be proposed again.
    pub fn propose(
        &mut self,
        node: &Node,
        queue: QueueId,
        mut refused: impl FnMut(u64, ProposeError),
    ) {
        let mut rest = &self.commands[..];
        while let [(first, _), others @ ..] = rest {
            let mut run = [(0, &[][..]); RUN];
            for (command, (tag, place)) in run.iter_mut().zip(rest) {
                *command = (*tag, &self.bytes[place.clone()]);
            }
            match node.propose_many_to(queue, &run[..rest.len().min(RUN)]) {
                Ok(count) => rest = &rest[count..],
                Err(error @ ProposeError::TooLarge { .. }) => {
                    refused(*first, error);
                    rest = others;
                }
                Err(error) => {
                    rest.iter()
                        .for_each(|(tag, _)| refused(*tag, error.clone()));
                    break;
                }
            }
        }
        self.commands.clear();
        self.bytes.clear();
        self.bytes.shrink_to(2 * FULL_BYTES);
    }
}
