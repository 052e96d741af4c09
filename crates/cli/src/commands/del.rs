//! `del`, which is also an operation of `txn`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use quorate_proto::etcdserverpb::DeleteRangeRequest;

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
}

impl DelArgs {
    /// Builds the request.
    pub fn request(&self) -> Result<DeleteRangeRequest, CliError> {
        let key = if self.more.is_empty() { &self.key } else { &None };
        let range = Range { key, range_end: &self.range_end, prefix: self.prefix, from_key: self.from_key };
        let (key, range_end) = range.resolve("del")?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }

    /// Deletes the keys.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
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
        let deleted = context.client().await?.kv().delete_range(request).await?;
        context.print(Reply::Delete(&deleted))
    }
}
