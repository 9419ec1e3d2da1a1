//! Aligned columns of text.

use crate::CliError;
use crate::out::Output;

/// Rows under a head. Numbers stand right in their column, all else left.
#[derive(Debug)]
pub(crate) struct Table<const COLUMNS: usize> {
    rows: Vec<[String; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(crate) fn new(head: [&str; COLUMNS]) -> Self {
        let rows = vec![head.map(str::to_owned)];
        Self { rows }
    }

    pub(crate) fn row(&mut self, row: [String; COLUMNS]) {
        self.rows.push(row);
    }

    pub(crate) fn print(&self, out: &mut Output) -> Result<(), CliError> {
        self.lines().into_iter().try_for_each(|line| out.line(line))
    }

    fn lines(&self) -> Vec<String> {
        let column = |at: usize| self.rows.iter().map(move |row| &row[at]);
        let widths: [usize; COLUMNS] = std::array::from_fn(|at| {
            column(at)
                .map(|text| text.chars().count())
                .max()
                .unwrap_or(0)
        });
        let is_number = |text: &String| text.bytes().all(|byte| byte.is_ascii_digit());
        let numbers: [bool; COLUMNS] = std::array::from_fn(|at| column(at).skip(1).all(is_number));
        let line = |row: &[String; COLUMNS]| {
            let cells = row.iter().enumerate().map(|(at, text)| {
                if numbers[at] {
                    format!("{text:>0$}", widths[at])
                } else {
                    format!("{text:<0$}", widths[at])
                }
            });
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        self.rows.iter().map(line).collect()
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
        assert_eq!(table.lines(), lines);
    }
}
