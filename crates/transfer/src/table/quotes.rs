//! Finds tables whose quotes may be either syntax or data.
//!
//! Spreadsheets quote cells in every kind of table, but many programs write tab-separated or bar-separated text without
//! any quoting. There, a cell that starts with a quote and a later one that ends with a quote would merge their rows.

use super::rows::{Dialect, Row};
use crate::error::Stop;

const CHOOSE: &str = "pass --quotes literal if quotes are part of the text, or --quotes csv if they enclose cells";

/// Collects the rows of one file that have quoted cells.
#[derive(Default)]
pub(super) struct QuoteCheck {
    /// The user chose a reading, the header is quoted, a cell doubles the quotes in its text, or a row has the right
    /// width only if its quotes enclose cells.
    is_settled: bool,
    is_often_unquoted: bool,
    first_quoted_line: Option<u64>,
    first_merged_line: Option<u64>,
}

impl QuoteCheck {
    pub fn new(dialect: Dialect, is_settled: bool) -> Self {
        QuoteCheck { is_settled, is_often_unquoted: dialect.is_often_unquoted(), ..QuoteCheck::default() }
    }

    pub fn add(&mut self, row: &Row, separator: u8) {
        if self.is_settled || !row.has_quoted_cell {
            return;
        }
        let Ok(cells) = row.cells() else { return };
        // In a table of one column, any line would be a complete row.
        let is_plain_list = cells.len() == 1 && !self.is_often_unquoted;
        if row.has_doubled_quote || is_plain_list || !has_full_lines(&cells, separator) {
            self.is_settled = true;
        } else if cells.iter().any(|cell| cell.contains(['\r', '\n'])) {
            self.first_merged_line.get_or_insert(row.line);
        } else {
            self.first_quoted_line.get_or_insert(row.line);
        }
    }

    /// Rejects the file if both readings fit all of it. An export is known to quote cells, but has no line breaks.
    pub fn finish(self, is_export: bool) -> Result<(), Stop> {
        if self.is_settled {
            return Ok(());
        }
        let merged =
            self.first_merged_line.map(|line| (line, "a quoted cell joins lines that would each be a complete row"));
        let quoted = self.first_quoted_line.filter(|_| self.is_often_unquoted && !is_export);
        match merged.or(quoted.map(|line| (line, "a cell is in quotes that it does not need"))) {
            Some((line, doubt)) => Err(Stop::at(line, format!("ambiguous quotes: {doubt}; {CHOOSE}"))),
            None => Ok(()),
        }
    }
}

/// Whether each line of a row, split at every separator, has as many cells as the whole row. Empty lines are skipped.
fn has_full_lines(cells: &[&str], separator: u8) -> bool {
    let mut line_cells = 0;
    let mut is_empty_line = false;
    for cell in cells {
        line_cells += 1;
        for byte in cell.bytes() {
            if !matches!(byte, b'\r' | b'\n') {
                line_cells += usize::from(byte == separator);
                is_empty_line = false;
            } else if is_empty_line || line_cells == cells.len() {
                line_cells = 1;
                is_empty_line = true;
            } else {
                return false;
            }
        }
        is_empty_line = false;
    }
    line_cells == cells.len()
}
