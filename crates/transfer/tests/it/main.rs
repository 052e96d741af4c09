//! Tests of each format through the public API.

mod cassandra;
mod dumps;
mod dynamodb;
mod export;
mod files;
mod json;
mod tables;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_transfer::{ImportFormat, ImportOptions, stage};

fn options(format: ImportFormat, keys: &str) -> ImportOptions {
    let mut options = ImportOptions::default();
    options.format = Some(format);
    options.key_fields = keys.split_terminator(',').map(str::to_owned).collect();
    options
}

/// Imports a file named `f`, and returns its warnings and records, or its problems.
fn import(content: impl AsRef<[u8]>, options: &ImportOptions) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("f"), content).unwrap();
    import_paths(dir.path(), &["f"], options)
}

fn import_paths(dir: &Path, names: &[&str], options: &ImportOptions) -> String {
    let paths: Vec<_> = names.iter().map(|name| dir.join(name)).collect();
    let mut text = String::new();
    match stage(&paths, options, &|_, _| {}) {
        Err(error) => writeln!(text, "{error}").unwrap(),
        Ok(staged) => {
            staged.warnings().iter().for_each(|warning| writeln!(text, "warning: {warning}").unwrap());
            for (record, _) in staged.records().map(Result::unwrap) {
                let [key, value] = [&record.key, &record.value].map(|bytes| String::from_utf8_lossy(bytes));
                writeln!(text, "{key} = {value}").unwrap();
            }
        }
    }
    // The fix in a message gets its own line, to keep the expected output narrow.
    text.replace(&format!("{}/", dir.display()), "").replace("; ", ";\n  ")
}

/// The output of `import` without its warnings.
fn records(output: &str) -> Vec<&str> {
    output.lines().filter(|line| !line.starts_with("warning: ") && !line.starts_with("  ")).collect()
}

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes.as_ref()).unwrap();
    encoder.finish().unwrap()
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// The same text as editors, shells and other systems save it.
fn saved_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let with_bom = format!("\u{feff}{text}");
    let crlf = text.replace('\n', "\r\n");
    let (start, end) = text.as_bytes().split_at(text.len() / 2);
    vec![
        ("BOM", with_bom.clone().into()),
        ("CRLF", crlf.clone().into()),
        ("UTF-16LE", utf16(&format!("\u{feff}{crlf}"), u16::to_le_bytes)),
        ("UTF-16BE", utf16(&with_bom, u16::to_be_bytes)),
        ("no final newline", text.trim_end_matches('\n').into()),
        ("blank lines", format!("\n \n{text}\n  \n\n").into()),
        ("gzip", gzip(text)),
        ("gzip of UTF-16", gzip(utf16(&with_bom, u16::to_le_bytes))),
        ("two gzip members", [gzip(start), gzip(end)].concat()),
    ]
}

/// Checks that every saved form of `text` imports as `text` does, and returns that result.
#[track_caller]
fn import_every_form(text: &str, options: &ImportOptions) -> String {
    let clean = import(text, options);
    for (name, bytes) in saved_forms(text) {
        assert_eq!(records(&import(bytes, options)), records(&clean), "{name}");
    }
    clean
}
