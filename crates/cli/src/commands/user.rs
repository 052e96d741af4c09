//! `user`: manages users, their passwords and their roles.

use clap::{Args, Subcommand};
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb::*;

use super::auth::{Positionals, exactly};
use crate::context::Context;
use crate::error::CliError;
use crate::input::{self, prompt_password};
use crate::output::{Reply, print_line};

/// Subcommands of `user`.
#[derive(Debug, Clone, Subcommand)]
pub enum UserCommand {
    /// Add a user
    #[command(
        after_help = "Examples:\n  quorate user add ann\n  quorate user add ann --interactive=false < password\n  \
                            quorate user add ann --no-password"
    )]
    Add(UserAddArgs),
    /// Delete a user
    Delete(Positionals),
    /// Show the roles of a user
    Get(UserGetArgs),
    /// List the users
    List(Positionals),
    /// Change the password of a user
    Passwd(PasswdArgs),
    /// Grant a role to a user
    #[command(override_usage = "quorate user grant-role [OPTIONS] <USER> <ROLE>")]
    GrantRole(Positionals),
    /// Revoke a role from a user
    #[command(override_usage = "quorate user revoke-role [OPTIONS] <USER> <ROLE>")]
    RevokeRole(Positionals),
}

/// Arguments of `user add`.
#[derive(Debug, Clone, Args)]
pub struct UserAddArgs {
    /// User name, optionally with a password
    #[arg(value_name = "NAME[:PASSWORD]")]
    args: Vec<String>,

    /// Prompt for the password; if false, read it from standard input
    #[arg(long, default_value = "true", default_missing_value = "true", num_args = 0..=1, require_equals = true,
          value_parser = crate::go_compat::parse_bool, action = clap::ArgAction::Set, value_name = "BOOL")]
    interactive: bool,

    /// Password. Other local users can see it in the process list, so prefer standard input
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PASSWORD")]
    new_user_password: String,

    /// Create a user without a password, for client certificate authentication
    #[arg(long)]
    no_password: bool,
}

/// Arguments of `user passwd`.
#[derive(Debug, Clone, Args)]
pub struct PasswdArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,

    /// Prompt for the password; if false, read it from standard input
    #[arg(long, default_value = "true", default_missing_value = "true", num_args = 0..=1, require_equals = true,
          value_parser = crate::go_compat::parse_bool, action = clap::ArgAction::Set, value_name = "BOOL")]
    interactive: bool,
}

/// Arguments of `user get`.
#[derive(Debug, Clone, Args)]
pub struct UserGetArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,

    /// Show the permissions of each role
    #[arg(long)]
    detail: bool,
}

impl UserCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            UserCommand::Add(args) => add(args, context).await,
            UserCommand::Delete(Positionals { args }) => {
                let [name] = exactly(args, "user delete command requires user name as its argument")?;
                let request = AuthUserDeleteRequest { name: name.clone() };
                let r = context.client().await?.auth().user_delete(request).await?;
                context.print(Reply::AuthChange { header: &r.header, done: &format!("User {name} deleted") })
            }
            UserCommand::Get(args) => get(args, context).await,
            UserCommand::List(Positionals { args }) => {
                let [] = exactly(args, "user list command requires no arguments")?;
                let request = AuthUserListRequest {};
                context.print(Reply::UserList(&context.client().await?.auth().user_list(request).await?))
            }
            UserCommand::Passwd(PasswdArgs { args, interactive }) => {
                let [name] = exactly(args, "user passwd command requires user name as its argument")?;
                let password = if interactive { prompt_new_password(&name)? } else { read_password()? };
                let request = AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
                let r = context.client().await?.auth().user_change_password(request).await?;
                context.print(Reply::AuthChange { header: &r.header, done: "Password updated" })
            }
            UserCommand::GrantRole(Positionals { args }) => {
                let [user, role] =
                    exactly(args, "user grant command requires user name and role name as its argument")?;
                let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
                let r = context.client().await?.auth().user_grant_role(request).await?;
                let done = format!("Role {role} is granted to user {user}");
                context.print(Reply::AuthChange { header: &r.header, done: &done })
            }
            UserCommand::RevokeRole(Positionals { args }) => {
                let [name, role] = exactly(args, "user revoke-role requires user name and role name as its argument")?;
                let request = AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
                let r = context.client().await?.auth().user_revoke_role(request).await?;
                let done = format!("Role {role} is revoked from user {name}");
                context.print(Reply::AuthChange { header: &r.header, done: &done })
            }
        }
    }
}

async fn add(args: UserAddArgs, context: &Context) -> Result<(), CliError> {
    let [arg] = exactly(args.args, "user add command requires user name as its argument")?;
    let (name, password) = if args.no_password {
        (arg, String::new())
    } else if !args.new_user_password.is_empty() {
        (arg, args.new_user_password)
    } else if let Some((name, password)) = arg.split_once(':') {
        if name.is_empty() {
            return Err(CliError::usage("empty user name is not allowed"));
        }
        (name.to_owned(), password.to_owned())
    } else {
        let password = if args.interactive { prompt_new_password(&arg)? } else { read_password()? };
        (arg, password)
    };
    let options = Some(UserAddOptions { no_password: args.no_password });
    let request = AuthUserAddRequest { name: name.clone(), password, options, hashed_password: String::new() };
    let r = context.client().await?.auth().user_add(request).await?;
    context.print(Reply::AuthChange { header: &r.header, done: &format!("User {name} created") })
}

async fn get(args: UserGetArgs, context: &Context) -> Result<(), CliError> {
    let [name] = exactly(args.args, "user get command requires user name as its argument")?;
    let client = context.client().await?;
    let response = client.auth().user_get(AuthUserGetRequest { name: name.clone() }).await?;
    if !args.detail {
        return context.print(Reply::UserGet { name: &name, response: &response });
    }
    print_line(format_args!("User: {name}"))?;
    for role in &response.roles {
        print_line("")?;
        let response = client.auth().role_get(AuthRoleGetRequest { role: role.clone() }).await?;
        context.print(Reply::RoleGet { role, response: &response })?;
    }
    Ok(())
}

/// Prompts for a password and its confirmation.
fn prompt_new_password(user: &str) -> Result<String, CliError> {
    let password = prompt_password(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(CliError::usage("empty password"));
    }
    let again = prompt_password(&format!("Type password of {user} again for confirmation: "))?;
    if password == again { Ok(password) } else { Err(CliError::usage("given passwords are different")) }
}

/// Reads the first line of standard input as a password.
fn read_password() -> Result<String, CliError> {
    let password = input::password().map_err(|error| CliError::usage(format!("cannot read the password: {error}")))?;
    if password.trim().is_empty() {
        return Err(CliError::usage("the password on standard input is empty; `user add --no-password` needs none"));
    }
    if password.contains(char::is_whitespace) {
        eprintln!("Warning: the password includes its spaces; etcdctl would use only its first word");
    }
    Ok(password)
}
