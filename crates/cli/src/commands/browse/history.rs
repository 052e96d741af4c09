//! `history`: the versions of one key.

use std::cell::Cell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_client::KeyVersion;
use serde_json::{Value, json};

use super::ReadArgs;
use super::listing::{Listing, Row, Style, lease};
use crate::context::Context;
use crate::error::CliError;
use crate::moment::Moment;
use crate::output::decoded::indent_under;

/// Arguments of `history`.
#[derive(Debug, Clone, Args)]
pub struct HistoryArgs {
    /// Key whose versions to print
    #[arg(value_name = "KEY")]
    key: OsString,

    /// Skip the versions after this revision or time
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    rev: Moment,

    /// Print Kubernetes objects as YAML
    #[arg(long)]
    decode: bool,

    #[command(flatten)]
    read: ReadArgs,
}

impl HistoryArgs {
    /// Prints the versions, newest first.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let listing = Listing::new(context, "versions", ["revision", "type", "version", "lease", "value", "time"])?;
        let listing = listing.decode(self.decode)?;
        let client = context.client().await?;
        let is_truncated = Cell::new(false);
        let read = async |options| {
            let page = client.history(self.key.as_bytes(), options).await?;
            if let (Some(oldest), None) = (page.items.last(), &page.next) {
                is_truncated.set(oldest.kv.as_ref().is_none_or(|kv| kv.version > 1));
            }
            Ok(page)
        };
        self.read.print_pages(listing, self.read.options(self.rev.resolve(&client).await?), read).await?;
        if is_truncated.get() {
            eprintln!("Older versions have been compacted.");
        }
        Ok(())
    }
}

fn time(version: &KeyVersion) -> Option<String> {
    version.time.map(|time| humantime::format_rfc3339_seconds(time).to_string())
}

/// The time comes last, so that the other columns are in the same place whether it is known or not.
impl Row<6> for KeyVersion {
    fn line(&self, style: Style) -> String {
        let revision = self.revision;
        let time = time(self).map(|time| format!("\t{time}")).unwrap_or_default();
        let Some(kv) = &self.kv else { return format!("{revision}\tDELETE\t{time}").trim_end().to_owned() };
        match style.object(kv) {
            Some(object) => {
                indent_under(format!("{revision}\tPUT\t{}{time}", object.summary()), object.to_yaml().lines())
            }
            None => format!("{revision}\tPUT\t{}{time}", style.text(&kv.value)),
        }
    }

    fn cells(&self, style: Style) -> [String; 6] {
        let revision = self.revision.to_string();
        let time = time(self).unwrap_or_default();
        match &self.kv {
            Some(kv) => [revision, "PUT".into(), kv.version.to_string(), lease(kv.lease), style.text(&kv.value), time],
            None => [revision, "DELETE".into(), String::new(), String::new(), String::new(), time],
        }
    }

    fn json(&self, style: Style) -> Value {
        let mut json = match &self.kv {
            Some(kv) => json!({ "revision": self.revision, "type": "PUT", "kv": style.json(kv) }),
            None => json!({ "revision": self.revision, "type": "DELETE" }),
        };
        if let Some(time) = time(self) {
            json["time"] = time.into();
        }
        json
    }
}
