//! Splits delimited text into rows and cells.
//!
//! The `csv` crate cannot do this job: it accepts a quote that is never closed, which would silently merge rows, and it
//! ignores cqlsh's backslash escapes outside quotes.

use std::io::BufRead;

use crate::error::Stop;
use crate::limit::RecordLimit;
use crate::text::NOT_UTF8;

/// The widest row. It limits the memory that a line of separators can take.
const CELLS_MAX: usize = 1 << 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct Dialect {
    pub separator: u8,
    /// A quote at the start of a cell encloses it.
    pub has_quotes: bool,
    /// A backslash makes the next character literal. Both stay in the cell.
    pub has_escapes: bool,
    /// Spaces around a cell are layout, not data.
    pub is_padded: bool,
    /// Lines end with CRLF, so CRLF inside a cell stands for a newline.
    pub is_crlf: bool,
}

impl Dialect {
    /// Whether many programs write tables with this separator without quoting any cell.
    pub fn is_often_unquoted(self) -> bool {
        matches!(self.separator, b'\t' | b'|') && !self.has_escapes
    }

    /// Adds the fix to an error about a quote, if the quote may be text.
    pub fn explain_quote(self, cause: &str) -> String {
        let fix = if self.is_often_unquoted() { "; if quotes are part of the text, pass --quotes literal" } else { "" };
        format!("{cause}{fix}")
    }
}

#[derive(Debug, Default)]
pub(super) struct Row {
    /// The line on which the row starts.
    pub line: u64,
    /// False for a last row that has no line break.
    pub is_terminated: bool,
    pub has_quoted_cell: bool,
    pub has_stray_quote: bool,
    /// Whether a quoted cell has a pair of quotes that stands for one.
    pub has_doubled_quote: bool,
    /// Whether spaces around an unquoted cell were removed.
    pub is_trimmed: bool,
    bytes: Vec<u8>,
    /// The end of each cell in `bytes`.
    ends: Vec<usize>,
}

impl Row {
    /// The cells, or why the row is malformed.
    pub fn cells(&self) -> Result<Vec<&str>, &'static str> {
        if self.has_stray_quote {
            return Err("text follows a closing quote; a quote inside a quoted cell must be doubled");
        }
        self.raw_cells().map(|cell| str::from_utf8(cell).or(Err(NOT_UTF8))).collect()
    }

    pub fn raw_cells(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[start..*end])
    }

    fn end_cell(&mut self, is_trimmed: bool) {
        let start = self.ends.last().copied().unwrap_or(0);
        while is_trimmed && self.bytes[start..].ends_with(b" ") {
            self.bytes.pop();
            self.is_trimmed = true;
        }
        self.ends.push(self.bytes.len());
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    CellStart,
    Unquoted,
    Quoted,
    /// After a quote that either closes the cell or is the first of a pair.
    AfterQuote,
    /// In the spaces after a closing quote.
    Closed,
}

pub(super) struct Rows<'a, R> {
    text: R,
    /// `None` for a sample, which is already in memory.
    limit: Option<&'a RecordLimit<'a>>,
    dialect: Dialect,
    line: u64,
    previous_byte: u8,
    row: Row,
}

impl<'a, R: BufRead> Rows<'a, R> {
    /// `line` is the number of the first line of `text`.
    pub fn new(text: R, dialect: Dialect, line: u64) -> Self {
        Rows { text, limit: None, dialect, line, previous_byte: 0, row: Row::default() }
    }

    pub fn with_limit(self, limit: &'a RecordLimit<'a>) -> Self {
        Rows { limit: Some(limit), ..self }
    }

    /// Returns the next row that is not blank.
    pub fn next(&mut self) -> Result<Option<&Row>, Stop> {
        loop {
            self.read_row()?;
            if !self.row.bytes.trim_ascii().is_empty() {
                return Ok(Some(&self.row));
            }
            if !self.row.is_terminated {
                return Ok(None);
            }
        }
    }

    fn read_row(&mut self) -> Result<(), Stop> {
        let (row, Dialect { separator, has_quotes, has_escapes, is_padded, is_crlf }) = (&mut self.row, self.dialect);
        row.bytes.clear();
        row.ends.clear();
        row.line = self.line;
        row.is_terminated = false;
        row.has_quoted_cell = false;
        row.has_stray_quote = false;
        row.has_doubled_quote = false;
        row.is_trimmed = false;
        let mut state = State::CellStart;
        let mut is_escaped = false;
        while !row.is_terminated {
            let buffer = self.text.fill_buf().map_err(|error| Stop::at(self.line, error))?;
            if buffer.is_empty() {
                break;
            }
            let mut count = 0;
            for &byte in buffer {
                count += 1;
                let completes_crlf = byte == b'\n' && self.previous_byte == b'\r';
                self.previous_byte = byte;
                self.line += u64::from(matches!(byte, b'\r' | b'\n') && !completes_crlf);
                match (state, byte) {
                    (State::CellStart, _) if completes_crlf => {}
                    (_, _) if completes_crlf && is_crlf => {
                        row.bytes.pop();
                        row.bytes.push(b'\n');
                    }
                    (_, _) if is_escaped || completes_crlf => {
                        is_escaped = false;
                        row.bytes.push(byte);
                    }
                    (State::CellStart | State::Unquoted | State::Quoted, b'\\') if has_escapes => {
                        is_escaped = true;
                        state = if state == State::Quoted { state } else { State::Unquoted };
                        row.bytes.push(byte);
                    }
                    (State::Quoted, b'"') => state = State::AfterQuote,
                    (State::Quoted, _) => row.bytes.push(byte),
                    (_, b'\r' | b'\n') => {
                        row.is_terminated = true;
                        break;
                    }
                    (_, _) if byte == separator => {
                        row.end_cell(is_padded && state == State::Unquoted);
                        state = State::CellStart;
                    }
                    (State::CellStart, b'"') if has_quotes => {
                        state = State::Quoted;
                        row.has_quoted_cell = true;
                    }
                    (State::CellStart, b' ') if is_padded => row.is_trimmed = true,
                    (State::AfterQuote, b'"') => {
                        state = State::Quoted;
                        row.has_doubled_quote = true;
                        row.bytes.push(byte);
                    }
                    (State::AfterQuote | State::Closed, b' ' | b'\t') => state = State::Closed,
                    (_, _) => {
                        row.has_stray_quote |= matches!(state, State::AfterQuote | State::Closed);
                        state = State::Unquoted;
                        row.bytes.push(byte);
                    }
                }
            }
            self.text.consume(count);
            if row.ends.len() >= CELLS_MAX {
                return Err(Stop::at(row.line, format!("the row has more than {CELLS_MAX} cells")));
            }
            if let Some(limit) = self.limit {
                limit.check(row.bytes.len()).map_err(|message| Stop::at(row.line, message))?;
            }
        }
        if state == State::Quoted {
            return Err(Stop::at(row.line, self.dialect.explain_quote("a quote in this row is never closed")));
        }
        row.end_cell(is_padded && state == State::Unquoted);
        Ok(())
    }
}
