//! Counts the error replies, for `INFO`.

use std::collections::BTreeMap;

use crate::unsupported;

/// Scripts choose their own errors, so the number of names has a limit. It is that of Redis.
const MAX_NAMES: usize = 128;
/// The part of a reply that has the names.
pub const HEAD_BYTES: usize = 80;

#[derive(Debug, Default)]
pub struct ErrorCounts {
    pub total: u64,
    /// By the first word of the error.
    pub by_code: BTreeMap<String, u64>,
    /// The commands of Redis that this server lacks, also those of scripts.
    pub refused_total: u64,
    pub refused: BTreeMap<String, u64>,
}

impl ErrorCounts {
    /// Counts a reply that begins with `-`.
    pub fn note(&mut self, head: &[u8]) {
        let text = String::from_utf8_lossy(&head[1..]);
        self.total += 1;
        let mut words = text.split(|it: char| !it.is_ascii_alphanumeric());
        count(&mut self.by_code, words.next().unwrap_or_default().into());
        if let Some(name) = unsupported::refused_name(&text) {
            self.refused_total += 1;
            count(&mut self.refused, name.to_lowercase().replace(' ', "|"));
        }
    }
}

fn count(counts: &mut BTreeMap<String, u64>, name: String) {
    if counts.len() < MAX_NAMES || counts.contains_key(&name) {
        *counts.entry(name).or_default() += 1;
    }
}
