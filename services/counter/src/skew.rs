//! The *skew*: how far log time is ahead of the right time, which the majority of the voters' wall
//! clocks defines. It is 0 while the clocks are right, and for as long as they have always been.
//!
//! A client states an absolute time by its own, right clock. The skew converts such a time to log
//! time when its command is applied, and back for a reply. Each voter reports its own difference in
//! the log, and the median counts: so one wrong clock changes nothing, and all nodes agree.
//!
//! ```text
//! report:  node: u32 │ has a difference: u8 │ difference: i64 │ for each voter:  id: u32
//! state:   skew: i64 │ count: u32 │ for each difference, by id:  node: u32 │ difference: i64
//! ```

use std::collections::BTreeMap;
use std::io::{self, Read};

/// The replicated skew, with the reports from which it follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skew {
    ms: i64,
    /// How far log time is ahead of each voter's wall clock. A missing voter has no difference.
    differences_ms: BTreeMap<u32, i64>,
}

/// The command of a server that compares its wall clock with log time.
#[derive(Clone, Copy, Debug)]
pub struct Report<'a> {
    pub node: u32,
    /// `None` keeps the node's earlier report.
    pub difference_ms: Option<i64>,
    /// The ids of the voters, in little-endian order of bytes.
    pub voters: &'a [[u8; 4]],
}

impl Skew {
    pub fn ms(&self) -> i64 {
        self.ms
    }

    /// The difference that a node has reported last.
    pub fn difference_ms(&self, node: u32) -> i64 {
        self.differences_ms.get(&node).copied().unwrap_or(0)
    }

    pub fn apply(&mut self, report: Report<'_>) {
        let differences = &mut self.differences_ms;
        differences.extend(report.difference_ms.map(|ms| (report.node, ms)));
        differences.retain(|node, ms| *ms != 0 && report.voters.contains(&node.to_le_bytes()));
        let of_voter = |id: &[u8; 4]| self.difference_ms(u32::from_le_bytes(*id));
        let mut sorted = Vec::from_iter(report.voters.iter().map(of_voter));
        sorted.sort_unstable();
        // Between two middle clocks, log time itself has the casting vote.
        self.ms = match sorted.len() {
            0 => 0,
            len => 0.clamp(sorted[(len - 1) / 2], sorted[len / 2]),
        };
    }

    /// Appends the encoded state.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.ms.to_le_bytes());
        out.extend_from_slice(&(self.differences_ms.len() as u32).to_le_bytes());
        for (node, ms) in &self.differences_ms {
            out.extend_from_slice(&node.to_le_bytes());
            out.extend_from_slice(&ms.to_le_bytes());
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let (mut number, mut ms) = ([0; 4], [0; 8]);
        from.read_exact(&mut ms)?;
        from.read_exact(&mut number)?;
        let mut skew = Self {
            ms: i64::from_le_bytes(ms),
            ..Self::default()
        };
        for _ in 0..u32::from_le_bytes(number) {
            from.read_exact(&mut number)?;
            from.read_exact(&mut ms)?;
            (skew.differences_ms).insert(u32::from_le_bytes(number), i64::from_le_bytes(ms));
        }
        Ok(skew)
    }
}

impl<'a> Report<'a> {
    /// Appends the encoded report.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.node.to_le_bytes());
        out.push(u8::from(self.difference_ms.is_some()));
        out.extend_from_slice(&self.difference_ms.unwrap_or(0).to_le_bytes());
        out.extend_from_slice(self.voters.as_flattened());
    }

    /// `None` unless the bytes are exactly one report.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk()?;
        let (has_difference, rest) = rest.split_first()?;
        let (ms, rest) = rest.split_first_chunk()?;
        let (voters, rest) = rest.as_chunks();
        rest.is_empty().then_some(Self {
            node: u32::from_le_bytes(*node),
            difference_ms: (*has_difference != 0).then_some(i64::from_le_bytes(*ms)),
            voters,
        })
    }
}
