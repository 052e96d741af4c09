//! `role`: manages roles and their permissions.

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_proto::Span;
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::*;

use super::auth::{Positionals, exactly};
use crate::context::Context;
use crate::error::CliError;
use crate::options::bytes;
use crate::output::Reply;

/// Subcommands of `role`.
#[derive(Debug, Clone, Subcommand)]
pub enum RoleCommand {
    /// Add a role
    Add(Positionals),
    /// Delete a role
    Delete(Positionals),
    /// Show the permissions of a role
    Get(Positionals),
    /// List the roles
    List(Positionals),
    /// Grant a permission to a role
    #[command(
        override_usage = "quorate role grant-permission [OPTIONS] <ROLE> <read|write|readwrite> <KEY> [RANGE_END]",
        after_help = "Examples:\n  quorate role grant-permission app readwrite app/ --prefix\n  quorate role \
                      grant-permission reader read \"\" --prefix"
    )]
    GrantPermission(PermissionArgs),
    /// Revoke a permission from a role
    #[command(override_usage = "quorate role revoke-permission [OPTIONS] <ROLE> <KEY> [RANGE_END]")]
    RevokePermission(PermissionArgs),
}

/// Arguments of `role grant-permission` and `role revoke-permission`.
#[derive(Debug, Clone, Args)]
pub struct PermissionArgs {
    #[arg(value_name = "ARG")]
    args: Vec<OsString>,

    /// Apply to all keys with KEY as their prefix
    #[arg(long)]
    prefix: bool,

    /// Apply to all keys greater than or equal to KEY
    #[arg(long)]
    from_key: bool,
}

impl RoleCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            RoleCommand::Add(Positionals { args }) => {
                let [name] = exactly(args, "role add command requires role name as its argument")?;
                let request = AuthRoleAddRequest { name: name.clone() };
                let r = context.client().await?.auth().role_add(request).await?;
                context.print(Reply::AuthChange { header: &r.header, done: &format!("Role {name} created") })
            }
            RoleCommand::Delete(Positionals { args }) => {
                let [role] = exactly(args, "role delete command requires role name as its argument")?;
                let request = AuthRoleDeleteRequest { role: role.clone() };
                let r = context.client().await?.auth().role_delete(request).await?;
                context.print(Reply::AuthChange { header: &r.header, done: &format!("Role {role} deleted") })
            }
            RoleCommand::Get(Positionals { args }) => {
                let [role] = exactly(args, "role get command requires role name as its argument")?;
                let request = AuthRoleGetRequest { role: role.clone() };
                let response = context.client().await?.auth().role_get(request).await?;
                context.print(Reply::RoleGet { role: &role, response: &response })
            }
            RoleCommand::List(Positionals { args }) => {
                let [] = exactly(args, "role list command requires no arguments")?;
                let request = AuthRoleListRequest {};
                context.print(Reply::RoleList(&context.client().await?.auth().role_list(request).await?))
            }
            RoleCommand::GrantPermission(args) => args.grant(context).await,
            RoleCommand::RevokePermission(args) => args.revoke(context).await,
        }
    }
}

impl PermissionArgs {
    async fn grant(mut self, context: &Context) -> Result<(), CliError> {
        if self.args.len() < 3 {
            let text = "role grant command requires role name, permission type, and key [endkey] as its argument";
            return Err(CliError::usage(text));
        }
        let kind = self.take_text(1)?;
        let perm_type = permission::Type::from_str_name(&kind.to_uppercase())
            .ok_or_else(|| CliError::usage(format!("invalid permission type: {kind}")))?;
        let name = self.take_text(0)?;
        let (key, range_end) = self.range()?;
        let perm = Some(Permission { perm_type: perm_type as i32, key, range_end });
        let request = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
        let r = context.client().await?.auth().role_grant_permission(request).await?;
        context.print(Reply::AuthChange { header: &r.header, done: &format!("Role {name} updated") })
    }

    async fn revoke(mut self, context: &Context) -> Result<(), CliError> {
        if self.args.len() < 2 {
            let text = "role revoke-permission command requires role name and key [endkey] as its argument";
            return Err(CliError::usage(text));
        }
        let role = self.take_text(0)?;
        // The message shows the key as typed, before an empty key is mapped to the first key.
        let from = self.args[0].to_string_lossy().into_owned();
        let (key, range_end) = self.range()?;
        let to = String::from_utf8_lossy(&range_end);
        let done = match &range_end[..] {
            b"" => format!("Permission of key {from} is revoked from role {role}"),
            b"\0" => format!("Permission of range [{from}, <open ended> is revoked from role {role}"),
            _ => format!("Permission of range [{from}, {to}) is revoked from role {role}"),
        };
        let request = AuthRoleRevokePermissionRequest { role, key, range_end };
        let r = context.client().await?.auth().role_revoke_permission(request).await?;
        context.print(Reply::AuthChange { header: &r.header, done: &done })
    }

    /// Removes an argument that, unlike a key, must be UTF-8.
    fn take_text(&mut self, index: usize) -> Result<String, CliError> {
        self.args.remove(index).into_string().map_err(|arg| CliError::usage(format!("{arg:?} is not valid UTF-8")))
    }

    /// Builds the key range from the remaining arguments, following etcdctl.
    fn range(self) -> Result<(Bytes, Bytes), CliError> {
        let mut args = self.args.iter().map(|arg| bytes(arg));
        let key = args.next().unwrap_or_default();
        let end = args.next();
        if self.prefix && self.from_key {
            return Err(CliError::usage("--from-key and --prefix flags are mutually exclusive"));
        }
        if key.is_empty() {
            // The empty key is not valid, so the range starts at the smallest valid key.
            let all = self.prefix || self.from_key;
            return Ok((Bytes::from_static(b"\0"), if all { Bytes::from_static(b"\0") } else { Bytes::new() }));
        }
        match (end, self.prefix, self.from_key) {
            (Some(_), true, _) => Err(CliError::usage("unexpected endkey argument with --prefix flag")),
            (Some(_), _, true) => Err(CliError::usage("unexpected endkey argument with --from-key flag")),
            (Some(end), false, false) => Ok((key, end)),
            (None, true, _) => Ok(Span::Prefix.bounds(key)),
            (None, false, true) => Ok((key, Bytes::from_static(b"\0"))),
            (None, false, false) => Ok((key, Bytes::new())),
        }
    }
}
