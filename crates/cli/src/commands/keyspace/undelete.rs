//! `keyspace undelete`: brings a keyspace back from the trash.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_client::{Code, Error, UndeleteOptions};

use super::creation_failure;
use super::output::Output;
use super::settings::NewSettingArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::output::printable;

/// Arguments of `keyspace undelete`.
#[derive(Debug, Clone, Args)]
pub struct UndeleteArgs {
    /// Name that the keyspace had
    name: String,

    /// Bring it back under this name
    #[arg(long = "as", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    new_name: Option<String>,

    /// ID from `quorate trash list`, if the name was deleted more than once [default: the latest]
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,

    /// Proceed without a majority of the copies, although acknowledged writes may be missing
    #[arg(long)]
    allow_data_loss: bool,

    #[command(flatten)]
    settings: NewSettingArgs,
}

impl UndeleteArgs {
    pub async fn run(self, context: &Context, output: Output) -> Result<(), CliError> {
        let new_name = self.new_name.as_ref().unwrap_or(&self.name);
        let options = UndeleteOptions::new()
            .new_name(new_name)
            .id(self.id.unwrap_or_default())
            .allow_data_loss(self.allow_data_loss)
            .settings(self.settings.options()?);
        let client = context.client().await?;
        // A cluster without a quorum fails here, within the normal timeout.
        client.member_list().await?;
        let undeleted = client.with_timeout(context.long_timeout()).keyspace_undelete(&self.name, options).await;
        let response = undeleted.map_err(|error| explain(error, new_name))?;
        if let Some(source) = response.source.filter(|source| !source.obstacle.is_empty()) {
            eprintln!("warning: acknowledged writes may be missing: {}", printable(&source.obstacle));
        }
        let keyspace = response.keyspace.unwrap_or_default();
        let event = format!("undeleted at revision {} (keys: {})", keyspace.revision, keyspace.keys);
        output.new_keyspace(&keyspace, &event, "")
    }
}

fn explain(error: Error, name: &str) -> CliError {
    if error.code() == Some(Code::AlreadyExists) {
        CliError::failed(format!(
            "keyspace {name} exists; if it is not the one that you want back, choose a new name with --as"
        ))
    } else {
        creation_failure(name, error)
    }
}
