//! `history`: the versions of one key, or the changes under a prefix.

use std::cell::Cell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_client::{Client, KeyValue};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::quorate_v1::{ChangesRequest, RevisionChanges};
use quorate_proto::unix_time::time_from_seconds;
use serde_json::json;

use super::bursts::Bursts;
use super::changes::{Horizon, Since, Walk};
use super::history_rows::{Summary, Version};
use super::listing::{Listing, Row};
use super::{Consistency, ReadArgs};
use crate::context::Context;
use crate::error::CliError;
use crate::moment::Moment;
use crate::options::bytes;
use crate::past::{self, Past};

/// Arguments of `history`.
#[derive(Debug, Clone, Args)]
pub struct HistoryArgs {
    /// Key whose versions to print
    #[arg(value_name = "KEY")]
    key: OsString,

    /// Print one line for each revision that changed keys which begin with KEY; '' for all keys
    #[arg(long)]
    prefix: bool,

    /// Skip the changes before this revision or time; reads the continuous backup if they are compacted
    #[arg(long, value_name = "REVISION|TIME")]
    since: Option<Moment>,

    /// Skip the changes after this revision or time
    #[arg(long, visible_alias = "until", default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    rev: Moment,

    /// Print only deletions
    #[arg(long)]
    deletions: bool,

    /// Print Kubernetes objects as YAML
    #[arg(long, conflicts_with = "prefix")]
    decode: bool,

    #[command(flatten)]
    read: ReadArgs,

    /// Whether the user gave `--from-backup`, which `--since` only implies.
    #[arg(skip)]
    needs_backup: bool,
}

impl HistoryArgs {
    /// Prints the versions or the changes, newest first.
    pub async fn run(mut self, context: &Context) -> Result<(), CliError> {
        self.needs_backup = self.read.backup.from_backup;
        self.read.backup.from_backup |= self.since.is_some();
        if self.prefix {
            let listing = Listing::new(context, "changes", ["revision", "time", "puts", "deletions", "keys"])?;
            let client = context.client().await?;
            let until = self.read.open(&client, self.rev).await?;
            let mut bursts = Bursts::default();
            let summarize = |change: RevisionChanges| {
                bursts.add(&change);
                Summary(change)
            };
            self.print_changes(context, &client, &until, listing, summarize, None).await?;
            bursts.suggest_revert(context);
            return Ok(());
        }
        let listing = Listing::new(context, "versions", ["revision", "type", "version", "lease", "value", "time"])?;
        let listing = listing.decode(self.decode)?;
        if self.key.as_bytes().ends_with(b"/") {
            eprintln!("Hint: this is the history of one key. Add --prefix for the keys under it.");
        }
        let client = context.client().await?;
        let until = self.read.open(&client, self.rev).await?;
        if !self.read.backup.from_backup && !self.deletions && !until.is_archived {
            return self.print_versions(&client, &until, listing).await;
        }
        let version =
            |change: RevisionChanges| Version::new(change.revision, change.kv, time_from_seconds(change.time_seconds));
        let survivor = |kv: KeyValue| Version::new(kv.mod_revision, Some(kv), None);
        let has_survivor = self.since.is_none() && !self.deletions;
        self.print_changes(context, &client, &until, listing, version, has_survivor.then_some(&survivor as _)).await
    }

    /// Prints all that the history has of one key. Earlier versions of Quorate serve this too.
    async fn print_versions(&self, client: &Client, until: &Past, listing: Listing<6>) -> Result<(), CliError> {
        let is_empty = Cell::new(true);
        let is_truncated = Cell::new(false);
        let read = async |options| {
            let page = client.history(self.key.as_bytes(), options).await?;
            if let Some(oldest) = page.items.last() {
                is_empty.set(false);
                is_truncated.set(page.next.is_none() && oldest.kv.as_ref().is_none_or(|kv| kv.version > 1));
            }
            Ok(page)
        };
        self.read.print_pages::<Version, _, _>(until, listing, self.read.options(until), read).await?;
        if !is_truncated.get() && !is_empty.get() {
            return Ok(());
        }
        let extent = past::extent(client).await.unwrap_or_default();
        if is_truncated.get() {
            eprintln!("Older versions have been compacted.");
        } else if extent.compact_revision > 0 {
            let revision = extent.compact_revision;
            eprintln!("The history has no version of this key, but it has been compacted up to revision {revision}.");
        }
        if extent.has_backup && extent.compact_revision > 0 {
            eprintln!("{BACKUP_HINT}");
        }
        Ok(())
    }

    /// `survivor` shows the version that predates the known past.
    async fn print_changes<T: Row<N>, const N: usize>(
        &self,
        context: &Context,
        client: &Client,
        until: &Past,
        mut listing: Listing<N>,
        mut convert: impl FnMut(RevisionChanges) -> T,
        survivor: Option<&dyn Fn(KeyValue) -> T>,
    ) -> Result<(), CliError> {
        let since = Since::of(client, self.since).await?;
        self.check_period(since, until)?;
        let mut walk = Walk::new(client, self.request(), since, until, self.read.backup.from_backup);
        let mut left = self.read.limit();
        while left > 0 && !walk.is_finished() {
            let changes = match walk.next_page(left).await {
                Ok(changes) => changes,
                Err(error) => return Err(until.failure(error).await),
            };
            left -= changes.len();
            listing.add(&changes.into_iter().map(&mut convert).collect::<Vec<_>>())?;
        }
        let revision = walk.revision;
        if matches!(since, Since::After(after) if after > revision && revision > 0 && until.revision <= 0) {
            return Err(CliError::failed(format!(
                "--since is a future revision; the keyspace is at {revision}. For a Unix time, write @ before it"
            )));
        }
        let has_reached_creation = walk.has_reached_creation;
        let has_more = !walk.is_finished();
        let has_read_backup = walk.has_read_backup;
        let horizon = walk.horizon();
        if let (Some(horizon), Some(survivor), 1..) = (&horizon, survivor, left) {
            let request = RangeRequest { key: bytes(&self.key), revision: horizon.revision, ..Default::default() };
            let backup = past::BackupArg { from_backup: has_read_backup };
            let oldest = Past::open(client, Moment::Revision(horizon.revision), backup).await?.range(request).await?;
            listing.add(&oldest.kvs.into_iter().map(survivor).collect::<Vec<_>>())?;
        }
        let known_after = horizon.as_ref().map(|horizon| horizon.revision);
        listing.with_fields(format!(r#""known_after_revision":{},"#, json!(known_after))).finish(revision, has_more)?;
        match horizon {
            Some(Horizon { refusal: Some(reason), .. }) if self.needs_backup && !has_read_backup => {
                Err(CliError::failed(format!("cannot read the older changes: {reason}")))
            }
            Some(horizon) => {
                note_horizon(client, &horizon, has_read_backup).await;
                Ok(())
            }
            None => {
                if left == self.read.limit() {
                    let keyspace = context.named_keyspace().unwrap_or("default");
                    eprintln!("Keyspace {keyspace} has no such changes.");
                }
                if has_reached_creation && context.named_keyspace().is_some() {
                    eprintln!("{NAMESAKE_HINT}");
                }
                Ok(())
            }
        }
    }

    fn check_period(&self, since: Since, until: &Past) -> Result<(), CliError> {
        let is_reversed = match (self.since, self.rev, since) {
            (Some(Moment::Time(start)), Moment::Time(end), _) => start > end,
            (_, _, Since::After(after)) => until.revision > 0 && after > until.revision,
            (_, _, Since::Beginning | Since::Seconds(_)) => false,
        };
        if is_reversed { Err(CliError::usage("--since is after --until")) } else { Ok(()) }
    }

    fn request(&self) -> ChangesRequest {
        let mut request = ChangesRequest::default();
        request.key = bytes(&self.key);
        request.is_prefix = self.prefix;
        request.only_deletions = self.deletions;
        request.serializable = self.read.consistency == Consistency::Serializable;
        request
    }
}

const BACKUP_HINT: &str = "Hint: the keyspace's backup reaches further back. Add --since TIME or --from-backup.";

const NAMESAKE_HINT: &str = "The period begins before this keyspace's first write. If it replaced a deleted one, see \
                             `quorate trash list`.";

async fn note_horizon(client: &Client, horizon: &Horizon, has_read_backup: bool) {
    match &horizon.refusal {
        Some(reason) => eprintln!("{}: older changes have been compacted, and {reason}.", horizon.describe()),
        None if has_read_backup => eprintln!("{}.", horizon.describe()),
        None => {
            eprintln!("{}: older changes have been compacted.", horizon.describe());
            if past::extent(client).await.is_ok_and(|extent| extent.has_backup) {
                eprintln!("{BACKUP_HINT}");
            }
        }
    }
}
