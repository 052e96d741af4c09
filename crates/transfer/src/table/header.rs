//! Finds the header and the separator of a table in a sample of its text.
//!
//! The header is a row that names all key columns. Each early line is tried with each separator. The best candidate is
//! the one that the following rows fit, then the widest, then the first.

use std::cmp::Reverse;

use super::rows::{Dialect, Rows};
use crate::error::Stop;
use crate::export::fields::NEEDS_KEY;
use crate::text::NOT_UTF8;
use crate::{ImportFormat, ImportOptions, Quotes, display_key};

const SEPARATORS: &[u8] = b",;\t|";

/// How many lines that are not blank may precede the header.
const PREAMBLE_LINES_MAX: usize = 100;

/// How many rows are compared with a candidate.
const TRIAL_ROWS: usize = 20;

/// Where the table starts, and how to read it.
#[derive(Debug)]
pub(super) struct Layout {
    pub dialect: Dialect,
    /// The column names. A column that is not in use has an empty name.
    pub names: Vec<String>,
    /// The offset and line of the first row.
    pub offset: usize,
    pub line: u64,
    /// Whether the first row is a header.
    pub has_header: bool,
    /// Whether there is a title above the header.
    pub has_preamble: bool,
}

#[derive(Debug, Clone, Copy)]
struct Line<'a> {
    number: u64,
    offset: usize,
    text: &'a [u8],
}

pub(super) fn same_name(one: &str, other: &str) -> bool {
    one.chars().flat_map(char::to_lowercase).eq(other.chars().flat_map(char::to_lowercase))
}

/// `required` lists the columns that the header must have. Returns `None` if the text is blank.
pub(super) fn find(sample: &[u8], required: &[&str], options: &ImportOptions) -> Result<Option<Layout>, Stop> {
    let mut lines = lines(sample);
    // Excel's way to declare the separator.
    let declared = match lines.first().map(|line| line.text.to_ascii_lowercase()).as_deref() {
        Some([b's', b'e', b'p', b'=', separator, ..] | [b'"', b's', b'e', b'p', b'=', separator, b'"', ..]) => {
            lines.remove(0);
            Some(*separator)
        }
        _ => None,
    };
    let chosen = options.separator.or(declared);
    let finder = Finder { sample, separators: chosen.as_ref().map_or(SEPARATORS, std::slice::from_ref), options };
    if let Some(number) = options.header_line {
        lines.retain(|line| line.number == number);
        if lines.is_empty() {
            return Err(Stop::at(number, "--header-line names a blank line, or one that is not near the start"));
        }
    }
    lines.truncate(PREAMBLE_LINES_MAX + 1);
    match lines[..] {
        [] => Ok(None),
        _ if options.columns.is_empty() => finder.header(&lines, required).map(Some),
        [first, ..] => finder.with_given_columns(first).map(Some),
    }
}

/// The lines that hold more than spaces and separators.
fn lines(sample: &[u8]) -> Vec<Line<'_>> {
    let mut lines = Vec::new();
    let mut offset = 0;
    let mut number = 1;
    while offset < sample.len() {
        let rest = &sample[offset..];
        let text = rest.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
        if !text.iter().all(|byte| SEPARATORS.contains(byte) || b" \"".contains(byte)) {
            lines.push(Line { number, offset, text });
        }
        offset += text.len() + if rest[text.len()..].starts_with(b"\r\n") { 2 } else { 1 };
        number += 1;
    }
    lines
}

struct Finder<'a> {
    sample: &'a [u8],
    separators: &'a [u8],
    options: &'a ImportOptions,
}

impl Finder<'_> {
    fn header(&self, lines: &[Line<'_>], required: &[&str]) -> Result<Layout, Stop> {
        let mut candidates = Vec::new();
        for (index, &line) in lines.iter().enumerate() {
            for &separator in self.separators {
                let names = self.names(line, separator);
                let has_keys = required.iter().all(|key| names.iter().any(|name| same_name(name, key)));
                // A single column is the same candidate with every separator.
                if has_keys && (names.len() > 1 || separator == self.separators[0]) {
                    let width = names.iter().filter(|name| !name.is_empty()).count();
                    let layout = Layout { has_preamble: index > 0, ..self.layout(line, separator, names) };
                    // The rows of an export may be short, and its header cannot be mistaken for a title.
                    let fits = self.options.key_fields.is_empty() || self.fits(&layout);
                    candidates.push(((fits, width, Reverse(index)), layout));
                }
            }
        }
        candidates.sort_by_key(|(rank, _)| *rank);
        let (rank, best) = candidates.pop().ok_or_else(|| self.no_header(lines, required))?;
        let (fits, width, Reverse(index)) = rank;
        if let Some((_, other)) = candidates.last().filter(|((f, _, i), _)| (*f, *i) == (fits, Reverse(index))) {
            return Err(ambiguous_separator(&best, other));
        }
        // Two full rows directly above look like data, which must not be dropped as a title.
        let is_full = |line: &Line<'_>| {
            self.names(*line, best.dialect.separator).iter().filter(|cell| !cell.is_empty()).count() == width
        };
        if let [.., first, second] = &lines[..index]
            && (first.number + 2 == best.line && width > 1 && is_full(first) && is_full(second))
        {
            let message = format!(
                "ambiguous header: this row names the key, but the rows above it look like data; pass --header-line {} \
                 to skip them, or --columns if the file has no header",
                best.line
            );
            return Err(Stop::at(best.line, message));
        }
        Ok(best)
    }

    fn with_given_columns(&self, line: Line<'_>) -> Result<Layout, Stop> {
        let columns = &self.options.columns;
        let with_separator = |separator: u8| {
            let cells = self.names(line, separator);
            let is_header = cells.len() >= columns.len() && columns.iter().zip(&cells).all(|(a, b)| same_name(a, b));
            let mut layout = self.layout(line, separator, columns.clone());
            layout.has_header = is_header || self.options.header_line.is_some();
            layout.dialect.is_padded &= layout.has_header;
            layout
        };
        let layouts = self.separators.iter().map(|separator| with_separator(*separator));
        let mut fitting = layouts.filter(|layout| columns.len() > 1 && self.fits(layout));
        match (fitting.next(), fitting.next()) {
            (Some(one), Some(other)) => Err(ambiguous_separator(&one, &other)),
            (one, _) => Ok(one.unwrap_or_else(|| with_separator(self.separators[0]))),
        }
    }

    fn dialect(&self, line: Line<'_>, separator: u8) -> Dialect {
        let mut after_separators = line.text.split(|byte| *byte == separator).skip(1).peekable();
        let is_spaced = after_separators.peek().is_some() && after_separators.all(|cell| cell.starts_with(b" "));
        Dialect {
            separator,
            has_quotes: self.options.quotes != Some(Quotes::Literal),
            has_escapes: self.options.format == Some(ImportFormat::Cassandra),
            is_padded: is_spaced || line.text.ends_with(b" "),
            is_crlf: self.sample[line.offset + line.text.len()..].starts_with(b"\r\n"),
        }
    }

    fn layout(&self, line: Line<'_>, separator: u8, names: Vec<String>) -> Layout {
        let dialect = self.dialect(line, separator);
        Layout { dialect, names, offset: line.offset, line: line.number, has_header: true, has_preamble: false }
    }

    /// The trimmed cells of the row that starts at `line`. A malformed row has none.
    fn names(&self, line: Line<'_>, separator: u8) -> Vec<String> {
        let dialect = Dialect { is_padded: true, ..self.dialect(line, separator) };
        let mut rows = Rows::new(&self.sample[line.offset..], dialect, line.number);
        let cells = rows.next().ok().flatten().and_then(|row| row.cells().ok()).unwrap_or_default();
        cells.into_iter().map(|cell| cell.trim().to_owned()).collect()
    }

    /// Whether most of the first rows have a cell for each name, and a name for each cell that is in use.
    fn fits(&self, layout: &Layout) -> bool {
        let mut rows = Rows::new(&self.sample[layout.offset..], layout.dialect, layout.line);
        let mut fitting = 0;
        let mut total = 0;
        while total < TRIAL_ROWS
            && let Ok(Some(row)) = rows.next()
        {
            if !layout.has_header || row.line != layout.line {
                total += 1;
                fitting += usize::from(row.cells().is_ok_and(|cells| check_width(&layout.names, &cells).is_ok()));
            }
        }
        fitting * 2 > total
    }

    fn no_header(&self, lines: &[Line<'_>], required: &[&str]) -> Stop {
        if let Some(line) = lines.iter().find(|line| str::from_utf8(line.text).is_err_and(|e| e.error_len().is_some()))
        {
            return Stop::at(line.number, NOT_UTF8);
        }
        let fix = match self.options.format {
            _ if self.options.key_fields.is_empty() => NEEDS_KEY,
            Some(ImportFormat::Cassandra) => "export WITH HEADER = true, or name the columns with --columns",
            _ => "check --key, or pass --delimiter for an unusual separator, or --columns if the file has no header",
        };
        let names: Vec<String> = required.iter().map(|name| format!("{name:?}")).collect();
        let names = names.join(" and ");
        let first = display_key(lines[0].text);
        Stop::at(lines[0].number, format!("found no header with {names} (the file starts with {first}); {fix}"))
    }
}

fn ambiguous_separator(one: &Layout, other: &Layout) -> Stop {
    let [first, second] = [one, other].map(|layout| char::from(layout.dialect.separator));
    Stop::at(one.line, format!("ambiguous separator: both {first:?} and {second:?} fit; choose one with --delimiter"))
}

/// Whether a row starts with its number in an unnamed column, as pandas and R write it.
pub(super) fn has_row_number(names: &[String], cells: &[&str]) -> bool {
    names.first().is_some_and(String::is_empty) && cells.first().is_some_and(|cell| cell.trim().parse::<u64>().is_ok())
}

/// Checks that a row has a cell for each named column, and that its other cells are blank or its row number.
pub(super) fn check_width(names: &[String], cells: &[&str]) -> Result<(), String> {
    let width = names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
    let is_unnamed = |index: usize| names.get(index).is_none_or(String::is_empty);
    let first = usize::from(has_row_number(names, cells));
    match (first..cells.len()).find(|index| is_unnamed(*index) && !cells[*index].trim().is_empty()) {
        None if cells.len() >= width => Ok(()),
        Some(index) if index < names.len() => Err(format!(
            "column {} has a value but no name; name all columns with --columns and --header-line",
            index + 1
        )),
        None | Some(_) => Err(format!("expected {width} cells, but the row has {}", cells.len())),
    }
}
