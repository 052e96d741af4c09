//! `diff`: the keys that differ between two revisions.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_client::{KeyChange, KeyValue};
use quorate_interop::kubernetes::Object;
use serde_json::{Value, json};

use super::ReadArgs;
use super::listing::{Listing, Row, Style, base64};
use crate::context::Context;
use crate::error::CliError;
use crate::moment::Moment;
use crate::output::decoded::indent_under;

/// Arguments of `diff`.
#[derive(Debug, Clone, Args)]
pub struct DiffArgs {
    /// Prefix of the keys to compare; '' for all keys
    #[arg(value_name = "PREFIX")]
    prefix: OsString,

    /// The earlier revision or time
    #[arg(long, value_name = "REVISION|TIME")]
    from_rev: Moment,

    /// The later revision or time [default: the latest]
    #[arg(long, value_name = "REVISION|TIME")]
    to_rev: Option<Moment>,

    /// Print keys without values
    #[arg(long)]
    keys_only: bool,

    /// Print the fields that differ in Kubernetes objects
    #[arg(long)]
    decode: bool,

    #[command(flatten)]
    read: ReadArgs,
}

impl DiffArgs {
    /// Prints the added, deleted and modified keys.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let listing = Listing::new(context, "changes", ["change", "key", "before", "after"])?.keys_only(self.keys_only);
        let listing = listing.decode(self.decode)?;
        let client = context.client().await?;
        // The later one first, because its replay usually passes the earlier one.
        let to = self.read.open(&client, self.to_rev.unwrap_or_default()).await?;
        let from = self.read.open(&client, self.from_rev).await?;
        if self.to_rev.is_some() && to.revision < from.revision {
            return Err(CliError::usage(format!("--from-rev {} is after --to-rev {}", from.revision, to.revision)));
        }
        let options = self.read.options(&to);
        let options = if from.is_archived || to.is_archived { options.read_backup() } else { options };
        let read = async |options| client.diff(self.prefix.as_bytes(), from.revision, options).await;
        self.read.print_pages::<KeyChange, _, _>(&from, listing, options, read).await
    }
}

fn kind(change: &KeyChange) -> &'static str {
    match (&change.before, &change.after) {
        (None, _) => "added",
        (Some(_), None) => "deleted",
        (Some(_), Some(_)) => "modified",
    }
}

fn key(change: &KeyChange) -> &[u8] {
    change.after.as_ref().or(change.before.as_ref()).map_or(&[], |kv| &kv.key)
}

/// The values in the simple format. A modified Kubernetes object has one further line for each field that differs.
fn values(change: &KeyChange, style: Style) -> String {
    let show = |kv: &KeyValue, object: Option<Object>| {
        object.map_or_else(|| style.text(&kv.value), |object| object.summary().to_owned())
    };
    match (&change.before, &change.after) {
        (Some(old), Some(new)) if old.value == new.value => format!("{} (lease changed)", show(new, style.object(new))),
        (Some(old), Some(new)) => match (style.object(old), style.object(new)) {
            (Some(before), Some(after)) => match after.changes_since(&before) {
                fields if fields.is_empty() => format!("{} (only the stored bytes differ)", after.summary()),
                fields => indent_under(after.summary().to_owned(), fields),
            },
            (before, after) => format!("{} -> {}", show(old, before), show(new, after)),
        },
        (Some(only), None) | (None, Some(only)) => show(only, style.object(only)),
        (None, None) => String::new(),
    }
}

impl Row<4> for KeyChange {
    fn line(&self, style: Style) -> String {
        let sign = match (&self.before, &self.after) {
            (None, _) => '+',
            (Some(_), None) => '-',
            (Some(_), Some(_)) => '~',
        };
        let key = style.text(key(self));
        if style.keys_only { format!("{sign} {key}") } else { format!("{sign} {key} = {}", values(self, style)) }
    }

    fn cells(&self, style: Style) -> [String; 4] {
        let value = |kv: &Option<KeyValue>| {
            kv.as_ref().filter(|_| !style.keys_only).map(|kv| style.text(&kv.value)).unwrap_or_default()
        };
        [kind(self).into(), style.text(key(self)), value(&self.before), value(&self.after)]
    }

    fn json(&self, style: Style) -> Value {
        let [before, after] = [&self.before, &self.after].map(|kv| kv.as_ref().map(|kv| style.json(kv)));
        json!({ "type": kind(self), "key": base64(key(self)), "before": before, "after": after })
    }
}
