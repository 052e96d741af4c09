//! `ls`: one level of the key hierarchy.

use clap::Args;
use quorate_client::ListEntry;
use serde_json::{Value, json};

use super::LevelArgs;
use super::listing::{Listing, Row, Style, base64, lease};
use crate::context::Context;
use crate::error::CliError;

/// Arguments of `ls`.
#[derive(Debug, Clone, Args)]
pub struct LsArgs {
    #[command(flatten)]
    level: LevelArgs,
}

impl LsArgs {
    /// Lists the keys and prefixes.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let listing = Listing::new(context, "entries", ["key", "type", "version", "mod revision", "lease"])?;
        let level = self.level;
        let client = context.client().await?;
        let read = async |options| client.list(level.prefix(), options).await;
        let past = level.read.open(&client, level.rev).await?;
        level.read.print_pages::<ListEntry, _, _>(&past, listing, level.options(&past), read).await
    }
}

impl Row<5> for ListEntry {
    fn line(&self, style: Style) -> String {
        style.text(&self.key)
    }

    fn cells(&self, style: Style) -> [String; 5] {
        let number = |number: i64| if self.is_prefix { String::new() } else { number.to_string() };
        let kind = if self.is_prefix { "prefix" } else { "key" };
        [self.line(style), kind.into(), number(self.version), number(self.mod_revision), lease(self.lease)]
    }

    fn json(&self, _: Style) -> Value {
        let (key, Self { is_prefix, mod_revision, version, lease, .. }) = (base64(&self.key), self);
        if *is_prefix {
            return json!({ "key": key, "is_prefix": true });
        }
        json!({ "key": key, "is_prefix": false, "mod_revision": mod_revision, "version": version, "lease": lease })
    }
}
