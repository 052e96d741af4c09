//! Tells row numbers from data in an unnamed first column. pandas and R write their index there, which may hold IDs.

use super::header::has_row_number;
use super::rows::Row;
use crate::collector::Collector;
use crate::error::Stop;

/// Follows the first column of one file.
#[derive(Default)]
pub(super) struct RowNumbers {
    previous: Option<u64>,
}

impl RowNumbers {
    /// Fails unless the column counts the rows from 0 or 1, so that nothing is lost with it.
    pub fn add(&mut self, names: &[String], row: &Row, collector: &mut Collector<'_>) -> Result<(), Stop> {
        if !names[0].is_empty() {
            return Ok(());
        }
        let cells = row.cells().unwrap_or_default();
        if !has_row_number(names, &cells) {
            return Ok(());
        }
        let number = cells[0].trim().parse::<u64>().unwrap_or_default();
        match self.previous.replace(number) {
            None if number <= 1 => {
                let message = "skipping the unnamed first column as row numbers; to keep it, name all columns with \
                               --columns and --header-line";
                collector.warn(collector.at(row.line), message.to_owned());
                Ok(())
            }
            Some(previous) if number == previous + 1 => Ok(()),
            None | Some(_) => Err(Stop::at(
                row.line,
                "the unnamed first column does not count the rows, so it may be data; name all columns with --columns \
                 and --header-line, leaving the first name empty to skip it",
            )),
        }
    }
}
