//! A pipeline is the requests that a client sends at once. Its replies are checked, so that a
//! refusal never counts as an increment.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};

const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$7\r\ncounter\r\n";
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";
/// Counts a request, begins the window with the first one, and returns the count and the time left.
const SCRIPT: &str = "local count = redis.call('incr', KEYS[1]) \
    if count == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end \
    return {count, redis.call('pttl', KEYS[1])}";
/// No window ends during a measurement, so no reply has a zero.
const WINDOW_MS: &str = "3600000";
/// The digits that end each key.
const KEY_DIGITS: usize = 10;

pub(crate) struct Pipeline {
    requests: Vec<u8>,
    /// The first byte of each line of the replies.
    line_types: Vec<u8>,
    /// Where the digits of each script's key end in `requests`.
    key_ends: Vec<usize>,
    key_count: u32,
    random: u64,
}

impl Pipeline {
    pub(crate) fn of_increments(count: usize) -> Self {
        Self {
            requests: INCR.repeat(count),
            line_types: b":".repeat(count),
            key_ends: Vec::new(),
            key_count: 1,
            random: 0,
        }
    }

    /// Loads the script on the server.
    pub(crate) fn of_scripts(port: u16, count: usize, key_count: u32) -> io::Result<Self> {
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        server.write_all(encode(&["SCRIPT", "LOAD", SCRIPT]).as_bytes())?;
        let mut lines = BufReader::new(server).lines();
        let head = lines.next().transpose()?.unwrap_or_default();
        if head != "$40" {
            return Err(io::Error::other(format!("SCRIPT LOAD: {head}")));
        }
        let sha = lines.next().transpose()?.unwrap_or_default();
        let key = format!("limit:{}", "0".repeat(KEY_DIGITS));
        let request = encode(&["EVALSHA", &sha, "1", &key, WINDOW_MS]);
        let key_end = request.find(&key).expect("it was just encoded") + key.len();
        Ok(Self {
            requests: request.repeat(count).into(),
            line_types: b"*::".repeat(count),
            key_ends: (0..count).map(|at| at * request.len() + key_end).collect(),
            key_count,
            random: 0,
        })
    }

    pub(crate) fn wait_for_aof(&mut self) {
        self.requests.extend(WAITAOF);
        // An array with the numbers of primaries and of replicas that have flushed.
        self.line_types.extend(b"*::");
    }

    /// The requests, with new keys for the scripts.
    pub(crate) fn next_requests(&mut self) -> &[u8] {
        for &end in &self.key_ends {
            // Knuth's linear congruential generator.
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005);
            self.random = self.random.wrapping_add(1_442_695_040_888_963_407);
            let mut number = (self.random >> 32) as u32 % self.key_count;
            for digit in self.requests[end - KEY_DIGITS..end].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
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

fn encode(words: &[&str]) -> String {
    let bulks = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
    format!("*{}\r\n{}", words.len(), String::from_iter(bulks))
}
