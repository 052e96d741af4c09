//! `du`: the keys and bytes under each prefix of one level.

use clap::{Args, ValueEnum};
use quorate_client::PrefixUsage;
use serde_json::{Value, json};

use super::LevelArgs;
use super::listing::{Listing, Row, Style, base64};
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::human_bytes;
use crate::output::{Format, print_line};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SortBy {
    Bytes,
    Keys,
}

/// Arguments of `du`.
#[derive(Debug, Clone, Args)]
pub struct DuArgs {
    #[command(flatten)]
    level: LevelArgs,

    /// What to sort by, largest first
    #[arg(long, ignore_case = true, default_value = "bytes")]
    sort_by: SortBy,
}

/// What a line counts.
enum Scope<'a> {
    Prefix(&'a [u8]),
    /// The keys of this prefix that are under no longer one.
    Direct(&'a [u8]),
    Total,
}

struct Line<'a> {
    scope: Scope<'a>,
    keys: u64,
    bytes: u64,
}

impl DuArgs {
    /// Prints the usage of each prefix, and the total.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let mut listing = Listing::new(context, "prefixes", ["keys", "size", "prefix"])?;
        let prefix = self.level.prefix();
        let limit = self.level.read.limit();
        let client = context.client().await?;
        let past = self.level.read.open(&client, self.level.rev).await?;
        let page = match client.usage(prefix.clone(), self.level.options(&past)).await {
            Ok(page) => page,
            Err(error) => return Err(past.failure(error).await),
        };
        let mut lines: Vec<Line<'_>> = page.items.iter().map(|usage| Line::of(usage, &prefix)).collect();
        if self.sort_by == SortBy::Keys {
            lines.sort_by_key(|line| std::cmp::Reverse(line.keys));
        }
        let (keys, bytes) = lines.iter().fold((0, 0), |sum, line| (sum.0 + line.keys, sum.1 + line.bytes));
        let more = lines.len() > limit;
        lines.truncate(limit);
        match context.options.write_out {
            Format::Json => listing = listing.with_fields(format!(r#""keys":{keys},"bytes":{bytes},"#)),
            Format::Simple => print_line(columns("KEYS", "SIZE", "PREFIX"))?,
            Format::Table | Format::Fields | Format::Protobuf => {}
        }
        if context.options.write_out != Format::Json {
            lines.push(Line { scope: Scope::Total, keys, bytes });
        }
        listing.add(&lines)?;
        listing.finish(page.revision, more)
    }
}

fn columns(keys: &str, size: &str, prefix: &str) -> String {
    format!("{keys:>10}  {size:>8}  {prefix}")
}

impl<'a> Line<'a> {
    fn of(usage: &'a PrefixUsage, parent: &[u8]) -> Self {
        let scope = if usage.prefix == parent { Scope::Direct(&usage.prefix) } else { Scope::Prefix(&usage.prefix) };
        Self { scope, keys: usage.keys, bytes: usage.bytes }
    }
}

impl Row<3> for Line<'_> {
    fn line(&self, style: Style) -> String {
        let [keys, size, prefix] = self.cells(style);
        columns(&keys, &size, &prefix)
    }

    fn cells(&self, style: Style) -> [String; 3] {
        let label = match self.scope {
            Scope::Prefix(prefix) => style.text(prefix),
            Scope::Direct(_) => "(keys on this level)".into(),
            Scope::Total => "total".into(),
        };
        [self.keys.to_string(), human_bytes(self.bytes), label]
    }

    fn json(&self, _: Style) -> Value {
        let prefix = match self.scope {
            Scope::Prefix(prefix) | Scope::Direct(prefix) => Some(base64(prefix)),
            Scope::Total => None,
        };
        json!({ "prefix": prefix, "keys": self.keys, "bytes": self.bytes })
    }
}
