//! `auth enable`, `disable` and `status`, and helpers shared with `user` and `role`.

use clap::{Args, Subcommand};
use quorate_client::{Client, Error};
use quorate_proto::etcdserverpb::*;

use crate::context::Context;
use crate::error::CliError;
use crate::output::{Reply, print_line};

/// Returned by `AuthEnable` when the root user lacks the root role.
const ROOT_ROLE_NOT_EXIST: &str = "etcdserver: root user does not have root role";
const ROLE_ALREADY_EXISTS: &str = "etcdserver: role name already exists";

/// Subcommands of `auth`.
#[derive(Debug, Clone, Subcommand)]
pub enum AuthCommand {
    /// Enable authentication
    #[command(
        after_help = "The root user must exist. It is granted the root role if it does not have it. In the default \
                      keyspace, this fails while a named one has authentication off and is not declared \
                      --open.\n\nExample:\n  quorate user add root\n  quorate auth enable"
    )]
    Enable,
    /// Disable authentication
    #[command(after_help = "Example:\n  quorate auth disable --user root")]
    Disable,
    /// Show whether authentication is enabled
    Status,
}

/// Positional arguments. The command checks their number itself, so that it can print etcdctl's error.
#[derive(Debug, Clone, Args)]
pub struct Positionals {
    #[arg(value_name = "NAME")]
    pub(super) args: Vec<String>,
}

/// Returns exactly `N` arguments, or fails with `usage`.
pub(super) fn exactly<const N: usize>(args: Vec<String>, usage: &str) -> Result<[String; N], CliError> {
    args.try_into().map_err(|_| CliError::usage(usage))
}

impl AuthCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let client = context.client().await?;
        match self {
            // Like etcdctl, `enable` and `disable` ignore the output format.
            AuthCommand::Enable => {
                enable(&client).await?;
                print_line("Authentication Enabled")
            }
            AuthCommand::Disable => {
                client.auth().auth_disable(AuthDisableRequest {}).await?;
                print_line("Authentication Disabled")
            }
            AuthCommand::Status => {
                context.print(Reply::AuthStatus(&client.auth().auth_status(AuthStatusRequest {}).await?))
            }
        }
    }
}

async fn enable(client: &Client) -> Result<(), CliError> {
    let is = |error: &Error, text: &str| matches!(error, Error::Rejected { message, .. } if message == text);
    match client.auth().auth_enable(AuthEnableRequest {}).await {
        Err(error) if is(&error, ROOT_ROLE_NOT_EXIST) => {}
        result => return Ok(result.map(drop)?),
    }
    match client.auth().role_add(AuthRoleAddRequest { name: "root".into() }).await {
        Err(error) if is(&error, ROLE_ALREADY_EXISTS) => {}
        result => drop(result?),
    }
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    client.auth().user_grant_role(grant).await?;
    client.auth().auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}
