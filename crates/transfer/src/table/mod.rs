//! Reads the CSV formats. Every cell becomes a JSON string, so that digits and leading zeros are kept.

pub(crate) mod cassandra;
mod header;
mod quotes;
mod row_numbers;
mod rows;

use std::borrow::Cow;
use std::collections::HashSet;
use std::io::{self, Read as _};

use crate::collector::Collector;
use crate::error::Stop;
use crate::export::cell;
use crate::export::fields::{COLUMNS, Fields, NEEDS_KEY};
use crate::limit::RecordLimit;
use crate::text::Text;
use crate::{Backslashes, Cells, ImportOptions, Record, TotalRow, display_key};
use header::{Layout, check_width, same_name};
use quotes::QuoteCheck;
use row_numbers::RowNumbers;
use rows::{Dialect, Row, Rows};

/// `backslashes` is set for Cassandra's format.
pub(crate) fn read(
    mut text: Text<'_>,
    options: &ImportOptions,
    backslashes: Option<Backslashes>,
    limit: &RecordLimit<'_>,
    collector: &mut Collector<'_>,
) -> Result<(), Stop> {
    let key_fields: Vec<&str> = options.key_fields.iter().map(String::as_str).collect();
    let required = if key_fields.is_empty() { &COLUMNS[..2] } else { &key_fields };
    let Some(layout) = header::find(&text.sample, required, options)? else {
        // The sample is blank, but it may not be the whole file.
        return match text.reader.bytes().nth(text.sample.len()) {
            Some(_) => Err(Stop::at(1, "found no header near the start of the file")),
            None => Ok(()),
        };
    };
    let table = Table::new(&layout, required, options, backslashes);
    let table = table.map_err(|message| Stop::at(layout.line, message))?;
    if layout.has_preamble {
        collector
            .warn(collector.at(layout.line), "using this line as the header and skipping the text above".to_owned());
    }
    for name in table.names.iter().filter(|name| !name.is_empty() && !table.imports(name)) {
        collector.warn(collector.at(layout.line), format!("ignoring column {}", display_key(name.as_bytes())));
    }
    let skipped = io::copy(&mut text.reader.by_ref().take(layout.offset as u64), &mut io::sink());
    skipped.map_err(|error| Stop::at(1, error))?;
    let mut rows = Rows::new(text.reader, table.dialect, layout.line).with_limit(limit);
    let has_quoted_header = layout.has_header && rows.next()?.is_some_and(|header| header.has_quoted_cell);
    let mut quotes =
        QuoteCheck::new(table.dialect, has_quoted_header || options.quotes.is_some() || backslashes.is_some());
    // A row that looks like a total waits until the next one shows that it is not the last.
    let mut total = None;
    // `--columns` with an empty name asks to skip that column, and an export needs only its own.
    let mut row_numbers = (options.columns.is_empty() && !table.is_certain_export).then(RowNumbers::default);
    while let Some(row) = rows.next()? {
        quotes.add(row, table.dialect.separator);
        table.check_unambiguous(row).map_err(|message| Stop::at(row.line, message))?;
        if let Some(row_numbers) = &mut row_numbers {
            row_numbers.add(&table.names, row, collector)?;
        }
        if let Some((line, record)) = total.take() {
            collector.add(collector.at(line), record)?;
        }
        if !table.is_export && table.is_total(row) {
            total = Some((row.line, table.record(row)));
        } else {
            collector.add(collector.at(row.line), table.record(row))?;
        }
    }
    match (total, options.total_row) {
        (Some((line, _)), None) => {
            return Err(Stop::at(line, "the last row looks like a total; pass --total-row skip or --total-row import"));
        }
        (Some((line, record)), Some(TotalRow::Import)) => collector.add(collector.at(line), record)?,
        (Some(_), Some(TotalRow::Skip)) | (None, _) => {}
    }
    quotes.finish(table.is_certain_export)
}

/// Converts rows to records.
struct Table {
    names: Vec<String>,
    /// The index of each key column.
    keys: Vec<usize>,
    /// The columns are keys and values, not the fields of a record.
    is_export: bool,
    /// The table has all columns of an export, so it was not just typed as keys and values.
    is_certain_export: bool,
    /// The user's choice.
    cells: Option<Cells>,
    backslashes: Option<Backslashes>,
    dialect: Dialect,
    /// Spaces around cells are removed, although the header has none.
    guesses_padding: bool,
}

impl Table {
    /// Whether the first cell with text, or one of the key's, is a word like `Total`.
    fn is_total(&self, row: &Row) -> bool {
        let is_label = |cell: &[u8]| {
            let label = cell.trim_suffix(b":");
            ["total", "totals", "grand total", "sum"].iter().any(|word| label.eq_ignore_ascii_case(word.as_bytes()))
        };
        let mut filled = row.raw_cells().enumerate().filter(|(_, cell)| !cell.is_empty()).enumerate();
        filled.any(|(position, (column, cell))| (position == 0 || self.keys.contains(&column)) && is_label(cell))
    }

    fn new(
        layout: &Layout,
        keys: &[&str],
        options: &ImportOptions,
        backslashes: Option<Backslashes>,
    ) -> Result<Self, String> {
        let is_export = options.key_fields.is_empty();
        let mut names = layout.names.clone();
        let indexes = keys.iter().map(|key| key_column(&names, key)).collect::<Result<Vec<_>, _>>()?;
        // If the header has the key in another case, it was retyped, so the fields get the case of `--key` again.
        let is_recased = keys.iter().zip(&indexes).any(|(key, index)| names[*index] != *key);
        if is_export || (is_recased && !keys.iter().any(|key| key.contains(char::is_uppercase))) {
            names.iter_mut().filter(|name| !is_camel_case(name)).for_each(|name| *name = name.to_lowercase());
        }
        keys.iter().zip(&indexes).for_each(|(key, index)| names[*index] = (*key).to_owned());
        // With all the columns of an export, others are notes. Otherwise, this may be some other table.
        let is_certain_export = is_export && COLUMNS.iter().all(|column| names.iter().any(|name| name == column));
        let mut seen = HashSet::new();
        for name in names.iter().filter(|name| !name.is_empty()) {
            if !seen.insert(name) {
                return Err(format!("duplicate column {}", display_key(name.as_bytes())));
            }
            if is_export && !is_certain_export && !COLUMNS.contains(&name.as_str()) {
                return Err(format!("unknown column {}; {NEEDS_KEY}", display_key(name.as_bytes())));
            }
        }
        let cells = options.cells;
        // An export encodes the spaces that are data.
        let trims = is_export && layout.has_header && cells != Some(Cells::Literal);
        let dialect = Dialect { is_padded: layout.dialect.is_padded || trims, ..layout.dialect };
        let guesses_padding = trims && !layout.dialect.is_padded && !is_certain_export && cells.is_none();
        Ok(Table { names, keys: indexes, is_export, is_certain_export, cells, backslashes, dialect, guesses_padding })
    }

    /// Fails if `record` would change a cell on a mere guess.
    fn check_unambiguous(&self, row: &Row) -> Result<(), &'static str> {
        if self.guesses_padding && row.is_trimmed {
            return Err("ambiguous spaces around a cell; pass --cells literal to keep them, or --cells encoded to \
                        remove them as in an export");
        }
        let guesses_encoding = self.is_certain_export && self.cells.is_none();
        if guesses_encoding && row.cells().unwrap_or_default().into_iter().any(cell::is_base64_of_text) {
            return Err("ambiguous base64: cell, which an export would not write; pass --cells literal to keep it as \
                        text, or --cells encoded to decode it");
        }
        Ok(())
    }

    /// The bytes of a key, value, lease or TTL. An error is a predicate, as for [`Fields::set`].
    fn decode(&self, text: &str) -> Result<Vec<u8>, String> {
        match self.cells {
            Some(Cells::Literal) => Ok(text.into()),
            Some(Cells::Encoded) => cell::decode(text),
            None if self.is_certain_export => cell::decode(text),
            None => cell::decode(text).ok().filter(|bytes| bytes == text.as_bytes()).ok_or_else(|| {
                format!(
                    "{} is ambiguous; pass --cells literal to keep it as text, or --cells encoded to decode it as in \
                     an export",
                    display_key(text.as_bytes())
                )
            }),
        }
    }

    fn imports(&self, column: &str) -> bool {
        !column.is_empty() && (!self.is_export || COLUMNS.contains(&column))
    }

    fn record(&self, row: &Row) -> Result<Record, String> {
        let explain =
            |cause: &str| if row.has_stray_quote { self.dialect.explain_quote(cause) } else { cause.to_owned() };
        let mut cells = row.cells().map_err(explain)?;
        // Spreadsheets may drop the empty lease cells. In a last row without a line break, they were cut off instead.
        if self.is_export && row.is_terminated && self.keys.iter().all(|index| *index < cells.len()) {
            cells.resize(cells.len().max(self.names.len()), "");
        }
        check_width(&self.names, &cells)?;
        let named = || self.names.iter().zip(&cells).filter(|(name, _)| self.imports(name));
        if cells.len() > 1 && named().all(|(name, cell)| same_name(name, cell.trim_matches([' ', '\u{feff}']))) {
            return Err("this row repeats the header; pass the files separately instead of joining them".to_owned());
        }
        if self.is_export {
            let mut fields = Fields::default();
            named().try_for_each(|(name, text)| fields.set(name, self.decode(text)))?;
            return fields.into_record();
        }
        if let Some(index) = self.keys.iter().find(|index| cells[**index].trim().is_empty()) {
            return Err(format!("key field {:?} is empty", self.names[*index]));
        }
        // cqlsh writes null as an empty cell.
        let is_null = |cell: &str| cell.is_empty() && self.backslashes.is_some();
        let fields = named().map(|(name, cell)| (name, (!is_null(cell)).then(|| self.text(cell))));
        let mut json = Vec::new();
        serde::Serializer::collect_map(&mut serde_json::Serializer::new(&mut json), fields)
            .expect("strings serialize into memory");
        let key: Vec<_> = self.keys.iter().map(|index| self.text(cells[*index])).collect();
        Ok(Record::from_fields(&key, json))
    }

    fn text<'a>(&self, cell: &'a str) -> Cow<'a, str> {
        self.backslashes
            .map_or(cell.into(), |backslashes| cassandra::unescape(cell, backslashes, self.dialect.separator))
    }
}

fn key_column(names: &[String], key: &str) -> Result<usize, String> {
    let mut matches = (0..names.len()).filter(|index| same_name(&names[*index], key));
    match (matches.next(), matches.next()) {
        (Some(index), None) => Ok(index),
        (Some(one), Some(other)) => Err(format!(
            "duplicate column: key field {key:?} is ambiguous between columns {} and {}",
            one + 1,
            other + 1
        )),
        (None, _) => Err(format!("--columns does not include the key field {key:?}")),
    }
}

fn is_camel_case(name: &str) -> bool {
    name.chars().zip(name.chars().skip(1)).any(|(one, next)| one.is_lowercase() && next.is_uppercase())
}
