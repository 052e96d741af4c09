//! `downgrade validate`, `enable` and `cancel`.

use clap::{Args, Subcommand};
use quorate_proto::etcdserverpb::DowngradeRequest;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::context::Context;
use crate::error::CliError;
use crate::output::Reply;

/// Subcommands of `downgrade`.
#[derive(Debug, Clone, Subcommand)]
pub enum DowngradeCommand {
    /// Check whether the cluster can be downgraded
    #[command(
        override_usage = "quorate downgrade validate [OPTIONS] <TARGET_VERSION>",
        after_help = "Example:\n  quorate downgrade validate 3.5"
    )]
    Validate(TargetVersion),
    /// Start a downgrade
    #[command(
        override_usage = "quorate downgrade enable [OPTIONS] <TARGET_VERSION>",
        after_help = "Example:\n  quorate downgrade enable 3.5"
    )]
    Enable(TargetVersion),
    /// Cancel the downgrade in progress
    #[command(after_help = "Example:\n  quorate downgrade cancel")]
    Cancel {
        /// Ignored, as in etcdctl
        #[arg(hide = true)]
        ignored: Vec<String>,
    },
}

/// The version to downgrade to.
#[derive(Debug, Clone, Default, Args)]
pub struct TargetVersion {
    /// The minor version immediately below the cluster's
    #[arg(value_name = "TARGET_VERSION")]
    target: Vec<String>,
}

impl TargetVersion {
    fn one(self) -> Result<String, CliError> {
        match <[String; 1]>::try_from(self.target) {
            Ok([target]) if target.is_empty() => Err(CliError::usage("target version not provided")),
            Ok([target]) => Ok(target),
            Err(none) if none.is_empty() => Err(CliError::usage("TARGET_VERSION not provided")),
            Err(_) => Err(CliError::usage("too many arguments")),
        }
    }
}

impl DowngradeCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let (action, name, version) = match self {
            Self::Validate(target) => (DowngradeAction::Validate, "validate", target.one()?),
            Self::Enable(target) => (DowngradeAction::Enable, "enable", target.one()?),
            Self::Cancel { .. } => (DowngradeAction::Cancel, "cancel", String::new()),
        };
        let request = DowngradeRequest { action: action.into(), version };
        let response = context.client().await?.maintenance().downgrade(request).await?;
        context.print(Reply::Downgrade { action: name, response: &response })
    }
}
