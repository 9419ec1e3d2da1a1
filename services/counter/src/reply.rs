//! The replies to `RAFT …`.

use crate::resp::Writer;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    Error(String),
    /// An array of lines.
    Lines(Vec<String>),
}

impl Reply {
    pub fn write(&self, to: &mut Writer<'_>) {
        match self {
            Self::Done => to.simple("OK"),
            Self::Error(text) => to.error(text),
            Self::Lines(lines) => {
                to.array(lines.len());
                lines.iter().for_each(|line| to.simple(line));
            }
        }
    }
}
