//! `ls`, `history`, `diff` and `du`: reads that etcd lacks. Each prints its result as it arrives, from one revision.

mod bursts;
mod changes;
mod diff;
mod du;
mod history;
mod history_rows;
mod listing;
mod ls;

pub(crate) use diff::DiffArgs;
pub(crate) use du::DuArgs;
pub(crate) use history::HistoryArgs;
pub(crate) use ls::LsArgs;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_client::{BrowseOptions, Client, Error, Page};

use super::get::Consistency;
use crate::error::CliError;
use crate::moment::Moment;
use crate::past::{BackupArg, Past};
use listing::{Listing, Row};

/// The options that all four commands have.
#[derive(Debug, Clone, Args)]
struct ReadArgs {
    /// Print at most this many entries
    #[arg(long, value_name = "NUMBER")]
    limit: Option<usize>,

    /// Read consistency: linearizable (l) or serializable (s)
    #[arg(long, default_value = "l")]
    consistency: Consistency,

    #[command(flatten)]
    backup: BackupArg,
}

impl ReadArgs {
    async fn open(&self, client: &Client, moment: Moment) -> Result<Past, CliError> {
        Past::open(client, moment, self.backup).await
    }

    fn options(&self, past: &Past) -> BrowseOptions {
        let options = past.options(BrowseOptions::new());
        if self.consistency == Consistency::Serializable { options.serializable() } else { options }
    }

    /// As for `get`, 0 means no limit.
    fn limit(&self) -> usize {
        self.limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Reads and prints pages until the last one or the limit.
    async fn print_pages<R: Row<N> + From<T>, T, const N: usize>(
        &self,
        past: &Past,
        mut listing: Listing<N>,
        mut options: BrowseOptions,
        read: impl AsyncFn(BrowseOptions) -> Result<Page<T>, Error>,
    ) -> Result<(), CliError> {
        let mut left = self.limit();
        let mut revision = None;
        loop {
            let page = match read(options.limit(u32::try_from(left).unwrap_or(0))).await {
                Ok(page) => page,
                Err(error) => return Err(past.failure(error).await),
            };
            let revision = *revision.get_or_insert(page.revision);
            left = left.saturating_sub(page.items.len());
            listing.add(&page.items.into_iter().map(R::from).collect::<Vec<_>>())?;
            match page.next {
                Some(next) if left > 0 => options = next,
                next => return listing.finish(revision, next.is_some()),
            }
        }
    }
}

/// Selects one level of the hierarchy, for `ls` and `du`.
#[derive(Debug, Clone, Args)]
struct LevelArgs {
    /// Prefix, usually ending with the separator [default: the top level]
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,

    /// Text that separates the levels
    #[arg(long, default_value = "/", value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    separator: String,

    /// Read at this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    rev: Moment,

    #[command(flatten)]
    read: ReadArgs,
}

impl LevelArgs {
    fn prefix(&self) -> Vec<u8> {
        self.prefix.clone().unwrap_or_default().into_vec()
    }

    fn options(&self, past: &Past) -> BrowseOptions {
        self.read.options(past).separator(self.separator.clone())
    }
}

/// Explains the error of a server that lacks the Browse service.
pub fn failure(error: Error) -> CliError {
    if error.is_unimplemented() {
        return CliError::failed("the server does not support this command: it runs etcd or an older Quorate");
    }
    error.into()
}
