//! Reads and checks the whole input of an import.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};

use encoding_rs::Encoding;

use crate::collector::Collector;
use crate::error::Stop;
use crate::input::{self, Inputs};
use crate::json::dynamodb;
use crate::json::pages::Pages;
use crate::limit::RecordLimit;
use crate::table::cassandra;
use crate::text::Text;
use crate::{Backslashes, Error, Finding, ImportFormat, ImportOptions, Location, Records, json, table};

/// A valid input. Its records have distinct keys, and are held in a temporary file.
#[derive(Debug)]
pub struct Staged {
    spool: File,
    record_count: u64,
    file_names: Vec<String>,
    warnings: Vec<Finding>,
}

impl Staged {
    /// The number of records.
    pub fn record_count(&self) -> u64 {
        self.record_count
    }

    /// Reads the records from the start.
    pub fn records(&self) -> Records<'_> {
        Records::new(&self.spool)
    }

    /// Formats a record's file and line for a message.
    pub fn position(&self, location: Location) -> String {
        location.describe(&self.file_names)
    }

    /// The titles, row numbers and notes that were skipped, and a row that looks like a total, for the user to check.
    pub fn warnings(&self) -> &[Finding] {
        &self.warnings
    }
}

/// Reads and checks files, directories, or standard input for the path `-`.
///
/// `progress` receives the bytes read so far and the total, which excludes pipes. Memory grows with the number of
/// records but not with their size.
///
/// # Errors
/// [`Error::Invalid`] lists the bad records with their lines. The other variants mean that the check did not finish.
pub fn stage(paths: &[PathBuf], options: &ImportOptions, progress: &dyn Fn(u64, u64)) -> Result<Staged, Error> {
    stage_with_limit(paths, options, progress, &|| usize::MAX)
}

/// Like [`stage`], but rejects a record that is far larger than the server accepts without reading it into memory.
///
/// `request_bytes_max` returns the size of the server's largest request, or somewhat more. It is called at most once,
/// when a record exceeds 8 MiB of input.
///
/// # Errors
/// As for [`stage`].
pub fn stage_with_limit(
    paths: &[PathBuf],
    options: &ImportOptions,
    progress: &dyn Fn(u64, u64),
    request_bytes_max: &dyn Fn() -> usize,
) -> Result<Staged, Error> {
    let options = &options.resolve()?;
    let limit = &RecordLimit::new(request_bytes_max);
    let encoding = options.text_encoding()?;
    let inputs = Inputs::find(paths)?;
    let bytes_read = Cell::new(0);
    let on_read = |bytes: u64| {
        bytes_read.set(bytes_read.get() + bytes);
        progress(bytes_read.get(), inputs.bytes);
    };
    let mut stager = Stager { options, encoding, limit, collector: Collector::new(options)?, pages: Pages::default() };
    for path in &inputs.files {
        stager.collector.file_names.push(input::name(path));
        let outcome = match stager.read(path, &on_read) {
            Err(Stop::File { line, message }) => stager.collector.add(stager.collector.at(line), Err(message)),
            outcome => outcome,
        };
        match outcome {
            Ok(()) | Err(Stop::File { .. }) => {}
            Err(Stop::TooManyProblems) => break,
            Err(Stop::Fatal(error)) => return Err(error),
        }
    }
    let Stager { mut collector, pages, .. } = stager;
    // A bad record would count as a missing one.
    if !options.allows_incomplete && collector.problems.is_empty() {
        pages.check_complete(&mut collector);
    }
    let record_count = collector.record_count();
    collector.problems.into_result()?;
    if let ([_], [manifest], Some(ImportFormat::DynamoDb)) = (paths, &inputs.manifests[..], options.format) {
        dynamodb::check_manifest(manifest, record_count)?;
    }
    let Collector { spool, file_names, warnings, .. } = collector;
    Ok(Staged { spool: spool.finish()?, record_count, file_names, warnings })
}

struct Stager<'a> {
    options: &'a ImportOptions,
    encoding: Option<&'static Encoding>,
    limit: &'a RecordLimit<'a>,
    collector: Collector<'a>,
    pages: Pages,
}

impl Stager<'_> {
    fn read(&mut self, path: &Path, on_read: &dyn Fn(u64)) -> Result<(), Stop> {
        let (file, backslashes) = self.open(path)?;
        let text = Text::open(Metered { file, on_read }, self.encoding)?;
        let options = self.options;
        let collector = &mut self.collector;
        match options.format.unwrap_or_else(|| detect_format(path, &text.sample)) {
            ImportFormat::Csv | ImportFormat::Cassandra => {
                table::read(text, options, backslashes, self.limit, collector)
            }
            format => json::read(text.reader, format, options, self.limit, &mut self.pages, collector),
        }
    }

    /// Opens a file. For Cassandra's format, also returns how it is escaped.
    fn open(&mut self, path: &Path) -> Result<(File, Option<Backslashes>), Stop> {
        if self.options.format != Some(ImportFormat::Cassandra) || self.options.backslashes.is_some() {
            return Ok((input::open(path).map_err(Stop::Fatal)?, self.options.backslashes));
        }
        let mut file = input::open_seekable(path).map_err(Stop::Fatal)?;
        let backslashes = cassandra::detect_backslashes(Text::open(&file, self.encoding)?.reader)?;
        file.rewind().map_err(|error| Stop::Fatal(input::open_error(path, error)))?;
        Ok((file, Some(backslashes)))
    }
}

/// The content decides, because a redirected export can have any name. The name decides if the first line is corrupt.
fn detect_format(path: &Path, sample: &[u8]) -> ImportFormat {
    let start: Vec<u8> = sample.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).take(3).collect();
    let name = path.to_string_lossy().to_lowercase();
    let has_json_name = [".json", ".jsonl", ".ndjson"].iter().any(|end| name.trim_end_matches(".gz").ends_with(end));
    match start[..] {
        [b'{', ..] | [b'[', b'{' | b']', ..] => ImportFormat::JsonLines,
        _ if has_json_name && start != b"key" => ImportFormat::JsonLines,
        _ => ImportFormat::Csv,
    }
}

/// Reports the size of each read.
struct Metered<'a> {
    file: File,
    on_read: &'a dyn Fn(u64),
}

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect(|count| (self.on_read)(*count as u64))
    }
}
