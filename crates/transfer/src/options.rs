//! How to read the input of an import.

use encoding_rs::Encoding;

use crate::Error;

/// The program that wrote the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ImportFormat {
    /// JSON objects, one after another or in an array.
    JsonLines,
    /// Delimited text.
    Csv,
    /// Extended JSON from `mongoexport`.
    MongoDb,
    /// DynamoDB JSON, from an export to S3 or from a scan.
    DynamoDb,
    /// CSV from cqlsh's `COPY TO`.
    Cassandra,
    /// The output of `etcdctl get -w json`.
    Etcdctl,
    /// The output of `consul kv export`.
    Consul,
}

/// What a quote at the start of a cell means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quotes {
    /// It encloses the cell, which may then hold separators and line breaks.
    Csv,
    /// It is part of the text.
    Literal,
}

/// How the cells of a table of keys and values are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cells {
    /// As in an export, where `base64:`, `json:` and an apostrophe mark an encoding.
    Encoded,
    /// Each cell is exactly its text.
    Literal,
}

/// What becomes of a table's last row if its key or its first text is a word like `Total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TotalRow {
    /// It sums up the rows above it, and is left out.
    Skip,
    /// It is a record like the others.
    Import,
}

/// How many times cqlsh escaped the backslashes and control characters in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backslashes {
    /// A backslash is `\\` and a newline is `\n`.
    Single,
    /// A backslash is `\\\\` and a newline is `\\n`, as cqlsh writes them on Python 3.10 and later.
    Double,
}

/// Options of [`stage`](crate::stage()). The default reads a file that [`Writer`](crate::Writer) wrote.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ImportOptions {
    /// The format. By default the content selects JSON or CSV.
    pub format: Option<ImportFormat>,
    /// The fields that form the key. Without any, the input is a Quorate export, except that MongoDB uses `_id`.
    pub key_fields: Vec<String>,
    /// Prepended to every key.
    pub prefix: Vec<u8>,
    /// The label of the character encoding, such as `windows-1252`. A byte order mark takes precedence.
    pub encoding: Option<String>,
    /// The CSV separator. By default the header selects it.
    pub separator: Option<u8>,
    /// The column names of a CSV file without a header. With `header_line`, they replace the header.
    pub columns: Vec<String>,
    /// The line of the CSV header, from 1. By default it is the row that names the key fields.
    pub header_line: Option<u64>,
    /// The escaping of a Cassandra file. By default it is single, and a file that fits both is rejected.
    pub backslashes: Option<Backslashes>,
    /// The meaning of quotes in a CSV file. By default they enclose cells, and a file that fits both is rejected.
    pub quotes: Option<Quotes>,
    /// The cells of a CSV file without key fields. By default they are encoded if it has all columns of an export.
    pub cells: Option<Cells>,
    /// The meaning of a last row that looks like a total. By default such a file is rejected.
    pub total_row: Option<TotalRow>,
    /// Accepts leases whose TTL the input does not record. The caller cannot grant those again.
    pub allows_unknown_ttl: bool,
    /// Accepts a DynamoDB scan or an etcdctl response that says that more keys follow, and drops Consul's flags.
    pub allows_incomplete: bool,
}

impl ImportOptions {
    /// Checks the options against each other, and fills in the default key of the format.
    pub(crate) fn resolve(&self) -> Result<Self, Error> {
        use ImportFormat::{Cassandra, Consul, Csv, DynamoDb, Etcdctl, JsonLines, MongoDb};
        let reject = |message: &str| Err(Error::Options(message.to_owned()));
        let mut options = self.clone();
        for name in options.key_fields.iter_mut().chain(&mut options.columns) {
            *name = name.trim().to_owned();
        }
        let fields = &options.key_fields;
        let has_csv_options = self.separator.is_some() || !self.columns.is_empty() || self.header_line.is_some();
        if fields.iter().any(String::is_empty) {
            return reject("--key has an empty field name");
        }
        if fields.iter().enumerate().any(|(index, field)| fields[..index].contains(field)) {
            return reject("--key names a field twice");
        }
        if fields.is_empty() && matches!(self.format, Some(DynamoDb | Cassandra)) {
            return reject("this format needs --key FIELD[,FIELD]: name the fields of the table's primary key");
        }
        if has_csv_options && matches!(self.format, Some(JsonLines | MongoDb | DynamoDb | Etcdctl | Consul)) {
            return reject("--delimiter, --columns and --header-line apply only to the csv and cassandra formats");
        }
        if !fields.is_empty() && matches!(self.format, Some(Etcdctl | Consul)) {
            return reject("--key does not apply to the etcdctl and consul formats, which hold their own keys");
        }
        if (self.quotes.is_some() || self.cells.is_some()) && !matches!(self.format, None | Some(Csv)) {
            return reject("--quotes and --cells apply only to the csv format");
        }
        if self.cells.is_some() && !fields.is_empty() {
            return reject("--cells does not apply with --key, which never decodes cells");
        }
        if self.backslashes.is_some() && self.format != Some(Cassandra) {
            return reject("--backslashes applies only to the cassandra format");
        }
        if self.separator.is_some_and(|byte| !byte.is_ascii() || b"\"\r\n".contains(&byte)) {
            return reject("--delimiter must be an ASCII character other than a quote or a line break");
        }
        if self.header_line == Some(0) {
            return reject("--header-line counts from 1");
        }
        if fields.is_empty() && self.format == Some(MongoDb) {
            options.key_fields.push("_id".to_owned());
        }
        Ok(options)
    }

    pub(crate) fn text_encoding(&self) -> Result<Option<&'static Encoding>, Error> {
        let Some(label) = &self.encoding else { return Ok(None) };
        let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
        // Python spells some labels with more hyphens: `latin-1`.
        let found = find(label).or_else(|| find(&label.replace('-', "")));
        found.map(Some).ok_or_else(|| {
            Error::Options(format!("unknown encoding {label:?}; examples are utf-8, utf-16le, windows-1252, shift_jis"))
        })
    }
}
