//! `del`, which is also an operation of `txn`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::etcdserverpb::request_op::Request;

use super::write::{self, Condition};
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::quote;
use crate::key_range::Range;
use crate::output::Reply;

/// Arguments of `del`.
#[derive(Debug, Clone, Default, Args)]
pub struct DelArgs {
    /// Key to delete, or the first key of a range
    #[arg(value_name = "KEY")]
    key: Option<OsString>,

    /// End of the range, exclusive
    #[arg(value_name = "RANGE_END")]
    range_end: Option<OsString>,

    #[arg(hide = true)]
    more: Vec<OsString>,

    /// Delete all keys that begin with KEY
    #[arg(long)]
    prefix: bool,

    /// Delete all keys greater than or equal to KEY
    #[arg(long)]
    from_key: bool,

    /// Also print the deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,

    /// Delete the range from KEY to RANGE_END without the 2-second safety delay
    #[arg(long)]
    range: bool,

    /// Delete only if the key was last modified at this revision; otherwise exit with 7
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    #[arg(conflicts_with_all = ["range_end", "prefix", "from_key"])]
    if_revision: Option<i64>,
}

impl DelArgs {
    /// Builds the request.
    pub fn request(&self) -> Result<DeleteRangeRequest, CliError> {
        if self.if_revision.is_some() {
            return Err(CliError::usage("--if-revision cannot be used in a transaction; use a compare"));
        }
        let key = if self.more.is_empty() { &self.key } else { &None };
        let range = Range { key, range_end: &self.range_end, prefix: self.prefix, from_key: self.from_key };
        let (key, range_end) = range.resolve("del")?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }

    /// Deletes the keys.
    pub async fn run(mut self, context: &Context) -> Result<(), CliError> {
        let revision = self.if_revision.take();
        let request = self.request()?;
        if self.range_end.is_some() && !self.range {
            eprintln!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds \
                 to cancel. You can provide `--range` flag to avoid the delay.",
                quote(&request.key),
                quote(&request.range_end)
            );
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        let client = context.client().await?;
        // With one endpoint, there is no other member to ask after a lost response.
        if revision.is_some() || client.endpoints().len() > 1 {
            let condition = revision.map(|revision| Condition { key: request.key.clone(), revision });
            return write::send(context, &client.db(), Request::RequestDeleteRange(request), condition).await;
        }
        let deleted = client.kv().delete_range(request).await?;
        context.print(Reply::Delete(&deleted))
    }
}
