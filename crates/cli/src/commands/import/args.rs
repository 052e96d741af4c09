//! The command line of `import`.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, ValueEnum};
use quorate_admin::import::{self, Importer};
use quorate_transfer::{Backslashes, Cells, ImportFormat, ImportOptions, Quotes, TotalRow};

use crate::context::Context;
use crate::error::CliError;
use crate::output::progress::TerminalReporter;

/// Arguments of `import`.
#[derive(Debug, Clone, Args)]
#[command(
    override_usage = "quorate import [OPTIONS] <FILE>...",
    after_help = "Without --key, FILE is the output of `quorate export`, `etcdctl get -w json` or `consul kv export`. \
                  With it, each record's key is --prefix plus \
                  the key fields joined by '/', and its value is the record as JSON. Nothing is written unless every \
                  record is valid. To finish an interrupted import, run it again.\n\nExamples:\n  quorate import \
                  all.jsonl\n  quorate import users.json --format mongodb --key _id --prefix users/\n  quorate import \
                  orders.csv --format csv --key customer,order --prefix orders/ --dry-run"
)]
pub struct ImportArgs {
    /// Files or directories to read, gzipped or not; '-' is standard input
    #[arg(value_name = "FILE", required = true)]
    pub(super) files: Vec<PathBuf>,

    /// Format of the files [default: jsonl, csv or etcdctl, by content]
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,

    /// Comma-separated fields that form the key; a.b is a nested field [default for mongodb: _id]
    #[arg(long = "key", value_name = "FIELDS")]
    key_fields: Vec<String>,

    /// Prefix to add to every key
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,

    /// Check the files and report what would change, without writing
    #[arg(long)]
    pub(super) dry_run: bool,

    /// What to do with a key that exists with a different value or lease
    #[arg(long, value_enum, default_value = "overwrite", value_name = "ACTION")]
    existing: Existing,

    /// What to do with exported keys that had a lease
    #[arg(long, value_enum, default_value = "restore", value_name = "ACTION")]
    leases: Leases,

    /// Character encoding, such as windows-1252 [default: UTF-8, or UTF-16 with a byte order mark]
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,

    /// CSV separator: a character or 'tab' [default: comma, semicolon, tab or '|', by content]
    #[arg(long, value_parser = parse_delimiter, value_name = "CHARACTER")]
    delimiter: Option<u8>,

    /// Comma-separated column names of a CSV file that has no header
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    columns: Vec<String>,

    /// Line of the CSV header [default: the line that names the key fields]
    #[arg(long, value_name = "NUMBER")]
    header_line: Option<u64>,

    /// How many times cqlsh escaped backslashes [default: single, if the content proves it]
    #[arg(long, value_enum, value_name = "COUNT")]
    backslashes: Option<Escaping>,

    /// Whether quotes enclose CSV cells or are text [default: csv; a file that fits both is rejected]
    #[arg(long, value_enum, value_name = "MEANING")]
    quotes: Option<Quoting>,

    /// Whether base64:, json: and ' mark encoded cells in a key,value CSV file [default: encoded in an export]
    #[arg(long, value_enum, value_name = "MEANING")]
    cells: Option<CellSyntax>,

    /// What to do with a last CSV row that is labelled like a total [default: reject the file]
    #[arg(long, value_enum, value_name = "ACTION")]
    total_row: Option<Totals>,

    /// Import a scan that lacks pages, a response that --limit cut short, or Consul's keys without their flags
    #[arg(long)]
    allow_incomplete: bool,

    /// Private key (PEM) for --cert
    // The ID is that of the global `--key`, so this takes its place after `import` and sets the same option.
    #[arg(id = "tls_key", long = "tls-key", value_name = "FILE")]
    _tls_key: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    #[value(alias = "tsv")]
    Csv,
    Mongodb,
    Dynamodb,
    Cassandra,
    #[value(alias = "etcd")]
    Etcdctl,
    Consul,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Quoting {
    Csv,
    Literal,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CellSyntax {
    Encoded,
    Literal,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Totals {
    Skip,
    Import,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Escaping {
    Single,
    Double,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Leases {
    /// Attach the key to its lease, granting that again if needed
    Restore,
    /// Write the key without a lease, so that it never expires
    Detach,
    /// Do not write the key
    Skip,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Existing {
    /// Replace it
    Overwrite,
    /// Keep it
    Skip,
    /// Report it and write nothing
    Fail,
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] => Ok(*byte),
        _ => Err("expected one ASCII character, or 'tab'"),
    }
}

impl ImportArgs {
    pub(super) fn importer(&self) -> Importer {
        let existing = match self.existing {
            Existing::Overwrite => import::Existing::Overwrite,
            Existing::Skip => import::Existing::Skip,
            Existing::Fail => import::Existing::Fail,
        };
        let leases = match self.leases {
            Leases::Restore => import::Leases::Restore,
            Leases::Detach => import::Leases::Detach,
            Leases::Skip => import::Leases::Skip,
        };
        Importer::new().existing(existing).leases(leases).dry_run(self.dry_run).reporter(Arc::new(TerminalReporter))
    }

    pub(super) fn options(&self) -> ImportOptions {
        let mut options = ImportOptions::default();
        options.format = self.format.map(|format| match format {
            Format::Jsonl => ImportFormat::JsonLines,
            Format::Csv => ImportFormat::Csv,
            Format::Mongodb => ImportFormat::MongoDb,
            Format::Dynamodb => ImportFormat::DynamoDb,
            Format::Cassandra => ImportFormat::Cassandra,
            Format::Etcdctl => ImportFormat::Etcdctl,
            Format::Consul => ImportFormat::Consul,
        });
        options.key_fields = self.key_fields.iter().flat_map(|fields| fields.split(',')).map(str::to_owned).collect();
        options.prefix = self.prefix.as_bytes().to_vec();
        options.encoding.clone_from(&self.encoding);
        options.separator = self.delimiter;
        options.columns.clone_from(&self.columns);
        options.header_line = self.header_line;
        options.allows_incomplete = self.allow_incomplete;
        options.total_row = self.total_row.map(|totals| match totals {
            Totals::Skip => TotalRow::Skip,
            Totals::Import => TotalRow::Import,
        });
        options.backslashes = self.backslashes.map(|escaping| match escaping {
            Escaping::Single => Backslashes::Single,
            Escaping::Double => Backslashes::Double,
        });
        options.quotes = self.quotes.map(|quoting| match quoting {
            Quoting::Csv => Quotes::Csv,
            Quoting::Literal => Quotes::Literal,
        });
        options.cells = self.cells.map(|syntax| match syntax {
            CellSyntax::Encoded => Cells::Encoded,
            CellSyntax::Literal => Cells::Literal,
        });
        options
    }

    /// Scripts append `--cert FILE --key FILE` to every command. If the certificate has no key otherwise, this moves
    /// the `--key` that names a file to the global options.
    pub(super) fn take_tls_key(&mut self, context: &Context) -> Result<Context, CliError> {
        let mut context = context.clone();
        if context.options.cert.is_some() && context.options.key.is_none() {
            let index = self.key_fields.iter().position(|value| Path::new(value).is_file());
            let index = index.ok_or_else(|| CliError::usage("--cert requires --tls-key"))?;
            context.options.key = Some(self.key_fields.remove(index));
        }
        Ok(context)
    }

    /// Without a terminal, a password is read from standard input, which cannot also hold the records.
    pub(super) fn check_password_source(&self, context: &Context) -> Result<(), CliError> {
        let has_password = context.options.password.as_ref().is_some_and(|password| !password.is_empty());
        let prompts = context.user().is_some_and(|user| !user.contains(':')) && !has_password;
        if prompts && self.files.iter().any(|file| file == Path::new("-")) && !std::io::stdin().is_terminal() {
            return Err(CliError::usage("standard input holds the records, so set QUORATE_PASSWORD or --password"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;
    use crate::command::tests::command;
    use crate::options::GlobalOptions;

    #[test]
    fn key_fields_and_the_tls_key_do_not_replace_each_other() {
        let pem = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        for line in [
            "quorate --cert c --key PEM import f --key a,b",
            "quorate import f --cert c --tls-key PEM --key a --key b",
            "quorate import f --key a,b --cert c --key PEM",
        ] {
            let matches = command().get_matches_from(line.split(' ').map(|word| word.replace("PEM", pem)));
            let context = Context::new(GlobalOptions::from_arg_matches(&matches).unwrap(), false);
            let mut args = ImportArgs::from_arg_matches(matches.subcommand_matches("import").unwrap()).unwrap();
            assert_eq!(args.take_tls_key(&context).unwrap().options.key.as_deref(), Some(pem), "{line}");
            assert_eq!(args.options().key_fields, ["a", "b"], "{line}");
        }
    }
}
