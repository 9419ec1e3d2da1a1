//! Aligned columns of text, which adapt to the width of a terminal. A file or a pipe gets all
//! columns, and one line for each row.

use crate::CliError;
use crate::out::{self, Output};

const GAP: &str = "  ";
/// The last column is wrapped only if this many characters are left for it.
const MIN_WRAPPED_WIDTH: usize = 16;

/// Rows under a head. Numbers stand right in their column, all else left.
#[derive(Debug)]
pub(crate) struct Table<const COLUMNS: usize> {
    rows: Vec<[String; COLUMNS]>,
    optional: &'static [&'static str],
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(crate) fn new(head: [&str; COLUMNS]) -> Self {
        Self {
            rows: vec![head.map(str::to_owned)],
            optional: &[],
        }
    }

    /// Names the columns that a narrow terminal does without, the least important first.
    pub(crate) fn optional(self, optional: &'static [&'static str]) -> Self {
        Self { optional, ..self }
    }

    pub(crate) fn row(&mut self, row: [String; COLUMNS]) {
        self.rows.push(row);
    }

    pub(crate) fn print(&self, out: &mut Output) -> Result<(), CliError> {
        let lines = self.lines(out.width().unwrap_or(usize::MAX));
        lines.into_iter().try_for_each(|line| out.line(line))
    }

    fn lines(&self, width: usize) -> Vec<String> {
        let column = |at: usize| self.rows.iter().map(move |row| &row[at]);
        let widths: [usize; COLUMNS] = std::array::from_fn(|at| {
            column(at)
                .map(|text| text.chars().count())
                .max()
                .unwrap_or(0)
        });
        let is_number = |text: &String| text.bytes().all(|byte| byte.is_ascii_digit());
        let numbers: [bool; COLUMNS] = std::array::from_fn(|at| column(at).skip(1).all(is_number));
        // With the gap after each column.
        let width_of = |columns: &[usize]| columns.iter().map(|at| widths[*at] + GAP.len()).sum();
        let (mut shown, mut hidden) = (Vec::from_iter(0..COLUMNS), Vec::new());
        for name in self.optional {
            if width.saturating_add(GAP.len()) < width_of(&shown) {
                shown.retain(|at| self.rows[0][*at] != *name);
                hidden.push(*name);
            }
        }
        let indent: usize = width_of(&shown[..shown.len() - 1]);
        let free_columns = width.saturating_sub(indent).max(MIN_WRAPPED_WIDTH);
        let mut lines = Vec::new();
        for row in &self.rows {
            let cells = shown.iter().map(|&at| {
                if numbers[at] {
                    format!("{:>1$}", row[at], widths[at])
                } else {
                    format!("{:<1$}", row[at], widths[at])
                }
            });
            let mut cells = Vec::from_iter(cells);
            let last = cells.pop().unwrap_or_default();
            let mut begin = String::from_iter(cells.iter().flat_map(|cell| [cell, GAP]));
            for part in out::wrap(last.trim_end(), free_columns) {
                lines.push(format!("{begin}{part}").trim_end().to_owned());
                begin = " ".repeat(indent);
            }
        }
        if !hidden.is_empty() {
            let remark = format!("a wider terminal or `| cat` shows {}", hidden.join(", "));
            lines.extend(out::wrap(&remark, width));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(["NODE", "ROLE", "LAST"]);
        table.row(["1".into(), "leader".into(), "12345".into()]);
        table.row(["10".into(), "follower".into(), "7".into()]);
        let lines = [
            "NODE  ROLE       LAST",
            "   1  leader    12345",
            "  10  follower      7",
        ];
        assert_eq!(table.lines(usize::MAX), lines);
    }

    #[test]
    fn a_narrow_terminal_drops_optional_columns_and_wraps_the_last_one() {
        let mut table = Table::new(["NODE", "TERM", "STATE"]).optional(&["TERM"]);
        let state = "is far behind its leader, and receives a snapshot";
        table.row(["1", "7", state].map(String::from));
        assert_eq!(table.lines(61)[1], format!("   1     7  {state}"));
        let lines = [
            "NODE  STATE",
            "   1  is far behind its leader, and receives",
            "      a snapshot",
            "a wider terminal or `| cat` shows TERM",
        ];
        assert_eq!(table.lines(44), lines);
    }
}
