//! `get`, which is also an operation of `txn`.

use std::ffi::OsString;

use clap::{Args, ValueEnum};
use quorate_client::Client;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::quote;
use crate::key_range::Range;
use crate::moment::Moment;
use crate::output::{Format, Printer, Reply, decoded, write};
use crate::past::{self, BackupArg, Past};

/// Read consistency level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    /// Linearizable: sees every completed write.
    #[default]
    #[value(name = "l")]
    Linearizable,
    /// Serializable: served from the member's local state, which may be stale.
    #[value(name = "s")]
    Serializable,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Order {
    #[default]
    #[value(name = "", hide = true)]
    Unset,
    #[value(name = "ASCEND")]
    Ascend,
    #[value(name = "DESCEND")]
    Descend,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum SortBy {
    #[default]
    #[value(name = "", hide = true)]
    Unset,
    #[value(name = "CREATE")]
    Create,
    #[value(name = "KEY")]
    Key,
    #[value(name = "MODIFY")]
    Modify,
    #[value(name = "VALUE")]
    Value,
    #[value(name = "VERSION")]
    Version,
}

/// Arguments of `get`.
#[derive(Debug, Clone, Default, Args)]
pub struct GetArgs {
    /// Key to read, or the first key of a range
    #[arg(value_name = "KEY")]
    key: Option<OsString>,

    /// End of the range, exclusive
    #[arg(value_name = "RANGE_END")]
    range_end: Option<OsString>,

    /// Read all keys that begin with KEY
    #[arg(long)]
    prefix: bool,

    /// Read all keys greater than or equal to KEY
    #[arg(long)]
    from_key: bool,

    /// Read at this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    rev: Moment,

    /// Maximum number of keys to return
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "NUMBER")]
    limit: i64,

    /// Sort order
    #[arg(long, ignore_case = true, default_value = "", hide_default_value = true)]
    order: Order,

    /// Field to sort by
    #[arg(long, ignore_case = true, default_value = "", hide_default_value = true)]
    sort_by: SortBy,

    /// Read consistency: linearizable (l) or serializable (s)
    #[arg(long, default_value = "l")]
    consistency: Consistency,

    /// Print keys without values
    #[arg(long)]
    keys_only: bool,

    /// Print only the number of keys; requires --write-out=fields
    #[arg(long)]
    count_only: bool,

    /// Print exactly the bytes of one key's value, and fail if the key does not exist
    #[arg(long, conflicts_with_all = ["range_end", "prefix", "from_key", "keys_only", "count_only", "decode", "stream"])]
    raw: bool,

    /// Print only the values, each followed by a newline; requires --write-out=simple
    #[arg(long)]
    print_value_only: bool,

    /// Print Kubernetes objects as YAML, and other values as escaped text
    #[arg(long)]
    decode: bool,

    /// Omit keys last modified before this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    min_mod_rev: Moment,

    /// Omit keys last modified after this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    max_mod_rev: Moment,

    /// Omit keys created before this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    min_create_rev: Moment,

    /// Omit keys created after this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    max_create_rev: Moment,

    /// Receive the keys in chunks, for ranges that exceed the response limit; needs Quorate or etcd 3.7
    #[arg(long)]
    stream: bool,

    #[command(flatten)]
    backup: BackupArg,
}

impl GetArgs {
    /// Builds the request.
    pub fn request(&self) -> Result<RangeRequest, CliError> {
        let range = Range { key: &self.key, range_end: &self.range_end, prefix: self.prefix, from_key: self.from_key };
        let (key, range_end) = range.resolve("get")?;
        if self.keys_only && self.count_only {
            return Err(CliError::usage("`--keys-only` and `--count-only` cannot be set at the same time, choose one"));
        }
        if self.backup.from_backup {
            return Err(CliError::usage("a read in a transaction cannot use --from-backup"));
        }
        let target = match self.sort_by {
            SortBy::Unset | SortBy::Key => SortTarget::Key,
            SortBy::Create => SortTarget::Create,
            SortBy::Modify => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
            SortBy::Version => SortTarget::Version,
        };
        let order = match self.order {
            // Results are already in key order. An explicit sort makes the server read the whole range before applying
            // the limit.
            Order::Ascend if target == SortTarget::Key => SortOrder::None,
            Order::Unset => SortOrder::None,
            Order::Ascend => SortOrder::Ascend,
            Order::Descend => SortOrder::Descend,
        };
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev.revision()?.max(0),
            sort_order: order.into(),
            sort_target: target.into(),
            serializable: self.consistency == Consistency::Serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.revision()?,
            max_mod_revision: self.max_mod_rev.revision()?,
            min_create_revision: self.min_create_rev.revision()?,
            max_create_revision: self.max_create_rev.revision()?,
        })
    }

    /// Replaces each time in a filter with its revision. A lower bound begins with the first write after that revision.
    async fn resolve_filters(&mut self, context: &Context) -> Result<(), CliError> {
        let upper = [&mut self.max_mod_rev, &mut self.max_create_rev].map(|moment| (moment, 0));
        let lower = [&mut self.min_mod_rev, &mut self.min_create_rev].map(|moment| (moment, 1));
        for (moment, offset) in upper.into_iter().chain(lower) {
            if let Moment::Time(_) = moment {
                *moment = Moment::Revision(past::revision(&context.client().await?, *moment).await? + offset);
            }
        }
        Ok(())
    }

    /// Reads the keys.
    pub async fn run(mut self, context: &Context) -> Result<(), CliError> {
        self.resolve_filters(context).await?;
        let moment = std::mem::take(&mut self.rev);
        let backup = std::mem::take(&mut self.backup);
        let request = self.request()?;
        let printer = Printer { values_only: self.print_value_only, ..context.printer() };
        if self.count_only && printer.format != Format::Fields {
            return Err(CliError::usage("--count-only is only for `--write-out=fields`"));
        }
        if self.print_value_only && printer.format != Format::Simple {
            return Err(CliError::usage("print-value-only is only for `--write-out=simple`"));
        }
        if self.raw && (context.has_flag("write-out") || context.has_flag("hex")) {
            return Err(CliError::usage("--raw cannot be combined with --write-out or --hex"));
        }
        if self.decode {
            decoded::check_options(printer.format, printer.hex)?;
        }
        let client = context.client().await?;
        let past = Past::open(&client, moment, backup).await?;
        let request = RangeRequest { revision: past.revision.max(0), ..request };
        let print = |response: &RangeResponse| {
            if self.decode && !self.keys_only {
                let mut documents = decoded::documents(&response.kvs, printer.values_only);
                return documents.try_for_each(|document| write(document.as_bytes(), std::io::stdout().lock()));
            }
            printer.print(Reply::Get(response))
        };
        if self.stream && !past.is_archived {
            return print_stream(request, print, &client, context).await;
        }
        let key = request.key.clone();
        match past.range(request).await {
            Ok(response) if self.raw => print_raw(&key, &response),
            Ok(response) => print(&response),
            Err(error) => Err(past.failure(error).await),
        }
    }
}

fn print_raw(key: &[u8], response: &RangeResponse) -> Result<(), CliError> {
    let missing = || CliError::failed(format!("the key {} does not exist", quote(key)));
    write(&response.kvs.first().ok_or_else(missing)?.value, std::io::stdout().lock())
}

/// Prints the simple format chunk by chunk. The other formats begin with the header, which arrives last.
async fn print_stream(
    request: RangeRequest,
    print: impl Fn(&RangeResponse) -> Result<(), CliError>,
    client: &Client,
    context: &Context,
) -> Result<(), CliError> {
    let mut chunks = client.kv().range_stream(request).await?;
    let mut kvs = Vec::new();
    loop {
        let message = tokio::time::timeout(context.options.command_timeout, chunks.message()).await;
        let message = message.map_err(|_| CliError::failed("timed out waiting for the next keys"))?;
        let chunk = message.map_err(|status| CliError::failed(status.message()))?.and_then(|it| it.range_response);
        let chunk = chunk.ok_or_else(|| CliError::failed("the stream ended before the last key"))?;
        kvs.extend(chunk.kvs);
        if chunk.header.is_some() {
            return print(&RangeResponse { kvs, ..chunk });
        }
        if context.options.write_out == Format::Simple {
            print(&RangeResponse { kvs: std::mem::take(&mut kvs), ..Default::default() })?;
        }
    }
}
