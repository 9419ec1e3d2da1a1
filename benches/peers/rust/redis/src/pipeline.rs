//! A pipeline is the requests that a client sends at once. Its replies are checked, so that a
//! refusal never counts as an increment.

use std::io;

const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$7\r\ncounter\r\n";
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";

pub(crate) struct Pipeline {
    requests: Vec<u8>,
    /// The first byte of each line of the replies.
    line_types: Vec<u8>,
}

impl Pipeline {
    pub(crate) fn new(increments: usize, waits_for_aof: bool) -> Self {
        let (mut requests, mut line_types) = (INCR.repeat(increments), b":".repeat(increments));
        if waits_for_aof {
            requests.extend(WAITAOF);
            // An array with the numbers of primaries and of replicas that have flushed.
            line_types.extend(b"*::");
        }
        Self {
            requests,
            line_types,
        }
    }

    pub(crate) fn requests(&self) -> &[u8] {
        &self.requests
    }

    /// Whether the replies are complete. A line that is not a positive number of the expected type
    /// is an error.
    pub(crate) fn is_answered(&self, replies: &[u8]) -> io::Result<bool> {
        let mut expected = self.line_types.iter();
        for line in replies.split_inclusive(|byte| *byte == b'\n') {
            let Some(line) = line.strip_suffix(b"\r\n") else {
                return Ok(false);
            };
            if line.first() != expected.next() || !matches!(line.get(1), Some(b'1'..=b'9')) {
                let line = line.escape_ascii();
                return Err(io::Error::other(format!("unexpected reply: {line}")));
            }
        }
        Ok(expected.len() == 0)
    }
}
