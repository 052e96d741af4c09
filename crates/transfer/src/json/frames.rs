//! Splits JSON text into records, holding one at a time. The caller parses each.
//!
//! Records may follow each other on one or many lines, or be the elements of an array of any size. After a record that
//! is cut short, splitting resumes at the next line, so that one run reports every bad line.

use std::io::BufRead;

use crate::error::Stop;
use crate::limit::RecordLimit;

const UNFINISHED: &str = "invalid JSON: the record is incomplete";
const BROKEN_STRING: &str = "invalid JSON: the line ends inside a string";
const NOT_AN_OBJECT: &str = "expected a JSON object";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Record,
    /// What is left of a response, such as a DynamoDB scan, after its items.
    Page,
    Broken(&'static str),
}

pub(super) struct Frame<'a> {
    pub kind: Kind,
    pub bytes: &'a [u8],
    pub line: u64,
    /// The number within the enclosing array, from 1; 0 outside an array.
    pub element: u32,
}

/// How scanning an object ended.
enum End {
    Closed,
    /// At the `[` of the field that holds the object's items.
    Items,
    Broken(&'static str),
}

/// The array whose elements are being returned.
struct Array {
    line: u64,
    elements: u32,
    /// If the array holds the items of a response: the response's text so far.
    page: Option<Vec<u8>>,
}

pub(super) struct Frames<'a, R> {
    text: R,
    items_name: Option<&'static str>,
    limit: &'a RecordLimit<'a>,
    line: u64,
    array: Option<Array>,
    bytes: Vec<u8>,
    /// The open brackets of the object being scanned.
    brackets: Vec<u8>,
}

impl<'a, R: BufRead> Frames<'a, R> {
    /// If a top-level object has an array named `items_name`, each of its elements is a record.
    pub fn new(text: R, items_name: Option<&'static str>, limit: &'a RecordLimit<'a>) -> Self {
        Frames { text, items_name, limit, line: 1, array: None, bytes: Vec::new(), brackets: Vec::new() }
    }

    pub fn next(&mut self) -> Result<Option<Frame<'_>>, Stop> {
        loop {
            let Some(byte) = self.skip_separators()? else {
                return match &self.array {
                    Some(array) => Err(Stop::at(array.line, "the array has no closing \"]\"; the file is truncated")),
                    None => Ok(None),
                };
            };
            let line = self.line;
            let mut kind = Kind::Record;
            self.bytes.clear();
            self.brackets.clear();
            match (byte, &mut self.array) {
                (b'[', None) => {
                    self.text.consume(1);
                    self.array = Some(Array { line, elements: 0, page: None });
                    continue;
                }
                (b']', Some(_)) => {
                    self.text.consume(1);
                    let Some(page) = self.array.take().and_then(|array| array.page) else { continue };
                    self.bytes = page;
                    kind = Kind::Page;
                    self.bytes.push(b']');
                    self.brackets.push(b'{');
                }
                (b'{', Some(array)) => array.elements = array.elements.saturating_add(1),
                (b'{', None) => {}
                // Without lines to resume at, the rest of the array cannot be trusted.
                (_, Some(array)) => {
                    return Err(Stop::at(line, format!("{NOT_AN_OBJECT} as array element {}", array.elements + 1)));
                }
                (_, None) => {
                    self.text.skip_until(b'\n').map_err(|error| Stop::at(line, error))?;
                    self.line += 1;
                    return Ok(Some(Frame { kind: Kind::Broken(NOT_AN_OBJECT), bytes: &[], line, element: 0 }));
                }
            }
            match self.scan_object()? {
                End::Closed => {}
                End::Broken(cause) if self.array.is_some() => return Err(Stop::at(line, cause)),
                End::Broken(cause) => kind = Kind::Broken(cause),
                End::Items => {
                    self.array = Some(Array { line: self.line, elements: 0, page: Some(self.bytes.clone()) });
                    continue;
                }
            }
            let element = self.array.as_ref().map_or(0, |array| array.elements);
            return Ok(Some(Frame { kind, bytes: &self.bytes, line, element }));
        }
    }

    /// Returns the first byte after white space, commas, and the byte order marks of concatenated files.
    fn skip_separators(&mut self) -> Result<Option<u8>, Stop> {
        loop {
            let buffer = self.text.fill_buf().map_err(|error| Stop::at(self.line, error))?;
            match buffer.first() {
                Some(b'\n') => self.line += 1,
                Some(b' ' | b'\t' | b'\r' | b',' | 0xef | 0xbb | 0xbf) => {}
                other => return Ok(other.copied()),
            }
            self.text.consume(1);
        }
    }

    /// Appends to `bytes` until all brackets are closed.
    fn scan_object(&mut self) -> Result<End, Stop> {
        let first_line = self.line;
        let items_name = self.items_name.filter(|_| self.array.is_none());
        let mut is_in_string = false;
        let mut is_escaped = false;
        loop {
            let buffer = self.text.fill_buf().map_err(|error| Stop::at(self.line, error))?;
            if buffer.is_empty() {
                return Ok(End::Broken(UNFINISHED));
            }
            let mut count = 0;
            let mut end = None;
            for &byte in buffer {
                match byte {
                    b'\n' if is_in_string => end = Some(End::Broken(BROKEN_STRING)),
                    b'\n' => self.line += 1,
                    _ if is_escaped => is_escaped = false,
                    b'\\' => is_escaped = is_in_string,
                    b'"' => is_in_string = !is_in_string,
                    _ if is_in_string => {}
                    b'{' if starts_next_record(&self.bytes, &self.brackets) => end = Some(End::Broken(UNFINISHED)),
                    b'{' | b'[' => self.brackets.push(byte),
                    b'}' | b']' => drop(self.brackets.pop()),
                    _ => {}
                }
                if end.is_some() {
                    break;
                }
                count += 1;
                if self.brackets.is_empty() {
                    end = Some(End::Closed);
                } else if byte == b'[' && !is_in_string && self.brackets.len() == 2 {
                    end = items_name.is_some_and(|name| ends_with_name(&self.bytes, name)).then_some(End::Items);
                }
                self.bytes.push(byte);
                if end.is_some() {
                    break;
                }
            }
            self.text.consume(count);
            self.limit.check(self.bytes.len()).map_err(|message| Stop::at(first_line, message))?;
            if let Some(end) = end {
                return Ok(end);
            }
        }
    }
}

/// Whether a `{` after `bytes` starts a line, and cannot be a value of the current record.
fn starts_next_record(bytes: &[u8], brackets: &[u8]) -> bool {
    bytes.ends_with(b"\n")
        && !matches!(
            (bytes.trim_ascii_end().last(), brackets.last()),
            (Some(b':' | b'['), _) | (Some(b','), Some(b'['))
        )
}

fn ends_with_name(bytes: &[u8], name: &str) -> bool {
    let before_colon = bytes.trim_ascii_end().strip_suffix(b":").unwrap_or_default().trim_ascii_end();
    let before_name = before_colon.strip_suffix(b"\"").and_then(|rest| rest.strip_suffix(name.as_bytes()));
    before_name.is_some_and(|rest| rest.ends_with(b"\""))
}
