//! `make-mirror`: copies keys to another cluster, then streams their changes as one transaction per revision.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgAction, Args};
use quorate_admin::mirror::{Error, Mirroring};

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat;
use crate::options::{GlobalOptions, bytes};
use crate::output::print_line;
use crate::output::progress::TerminalReporter;

/// Interval between prints of the copied key count, as in etcdctl.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Arguments of `make-mirror`.
#[derive(Debug, Clone, Args)]
pub struct MirrorArgs {
    /// Client address of the destination cluster
    #[arg(value_name = "DESTINATION")]
    destination: Option<String>,

    #[arg(hide = true)]
    more: Vec<String>,

    /// Mirror only keys with this prefix
    #[arg(long, default_value = "")]
    prefix: OsString,

    /// Prefix that replaces --prefix in the destination
    #[arg(long, default_value = "")]
    dest_prefix: OsString,

    /// Strip --prefix from keys in the destination
    #[arg(long)]
    no_dest_prefix: bool,

    /// Skip the initial copy and mirror changes starting at this revision
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "REVISION")]
    rev: i64,

    /// After the initial copy, delete the keys under the destination's prefix that the source lacks
    #[arg(long, conflicts_with = "rev")]
    prune: bool,

    /// Maximum operations per transaction in the destination
    #[arg(long, default_value_t = 128, value_name = "NUMBER")]
    max_txn_ops: usize,

    /// Keyspace in the destination; --keyspace applies only to the source
    #[arg(long, value_name = "NAME")]
    dest_keyspace: Option<String>,

    /// User to authenticate as in the destination
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<String>,

    /// Password for --dest-user
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<String>,

    /// Client certificate (PEM) for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<String>,

    /// Private key (PEM) for --dest-cert
    #[arg(long, value_name = "FILE")]
    dest_key: Option<String>,

    /// CA bundle (PEM) for verifying the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<String>,

    /// Connect to the destination without TLS
    #[arg(long, action = ArgAction::Set, default_value = "true", default_missing_value = "true", num_args = 0..=1,
          require_equals = true, value_parser = go_compat::parse_bool, value_name = "BOOL")]
    dest_insecure_transport: bool,
}

impl MirrorArgs {
    /// Runs until interrupted or an error occurs.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let Some(destination) = self.destination.clone().filter(|_| self.more.is_empty()) else {
            return Err(CliError::usage("make-mirror takes one destination argument"));
        };
        if self.no_dest_prefix && !self.dest_prefix.is_empty() {
            return Err(CliError::usage(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        let to = self.destination_context(destination, context);
        let mut mirroring = Mirroring::new(context.client().await?, to.client().await?)
            .prefix(bytes(&self.prefix))
            .start_revision(self.rev)
            .prune(self.prune)
            .reporter(TerminalReporter)
            .max_txn_ops(self.max_txn_ops);
        if self.no_dest_prefix || !self.dest_prefix.is_empty() {
            mirroring = mirroring.destination_prefix(bytes(&self.dest_prefix));
        }
        tokio::select! {
            Err(error) = mirroring.run() => Err(match error {
                Error::Request(error) => error.into(),
                other => CliError::new(Exit::Interrupted, other),
            }),
            never = report_count(&mirroring) => never,
            _ = tokio::signal::ctrl_c() => Ok(()),
        }
    }

    /// The context for the destination. The source's keyspace, discovery, TLS and credential options do not apply.
    fn destination_context(&self, address: String, context: &Context) -> Context {
        let options = GlobalOptions {
            endpoints: vec![address],
            keyspace: self.dest_keyspace.clone(),
            discovery_srv: None,
            user: self.dest_user.clone(),
            password: self.dest_password.clone(),
            cert: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            cacert: self.dest_cacert.clone(),
            insecure_transport: self.dest_insecure_transport,
            insecure_skip_tls_verify: false,
            ..context.options.clone()
        };
        Context::new(options, context.has_explicit_timeout)
    }
}

async fn report_count(mirroring: &Mirroring) -> Result<(), CliError> {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        print_line(mirroring.copied())?;
    }
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    fn parsed<T: Args>(line: &str) -> T {
        let matches = T::augment_args(Command::new("test")).try_get_matches_from(line.split(' '));
        T::from_arg_matches(&matches.unwrap()).unwrap()
    }

    #[test]
    fn the_destination_does_not_inherit_source_options() {
        let source = "test --discovery-srv source.test --user root:pw --cacert ca.pem --insecure-skip-tls-verify";
        let args: MirrorArgs = parsed("test --dest-user app there:1");
        let to = args.destination_context("there:1".to_owned(), &Context::new(parsed(source), false)).options;
        assert_eq!((to.discovery_srv, to.endpoints), (None, vec!["there:1".to_owned()]));
        assert_eq!((to.user.as_deref(), to.cacert, to.insecure_skip_tls_verify), (Some("app"), None, false));
    }
}
