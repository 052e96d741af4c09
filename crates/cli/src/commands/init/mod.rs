//! `quorate init`: writes everything that the members, the administrator and Prometheus of a secure cluster need.
//!
//! It contacts no host. A run that fails removes what it has written.

mod environment;
mod layout;
mod plan;
mod renewal;
mod templates;

pub(super) use renewal::{renew_everywhere, unlinked_certificates};

use std::path::PathBuf;

use clap::Args;
use layout::{Layout, random_hex};
use plan::{Address, Plan};

use super::contexts::check_name;
use crate::error::CliError;
use crate::output::{print_line, shell_word};

/// Arguments of `init`.
#[derive(Debug, Clone, Args)]
pub struct InitArgs {
    /// Comma-separated members, each HOST or HOST:PORT; peers use the next port
    #[arg(long, value_delimiter = ',', required_unless_present = "add")]
    hosts: Vec<String>,

    /// The backup's s3://, gs://, az:// or file:// URL, or `none` for no backup
    #[arg(long, value_name = "URL", required_unless_present = "add")]
    backup_url: Option<String>,

    /// NAME=VALUE lines with the credentials for that URL
    #[arg(long, value_name = "FILE")]
    backup_env: Option<PathBuf>,

    /// Directory to write
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,

    /// The cluster's name in Prometheus
    #[arg(long, default_value = "main")]
    name: String,

    /// Number of voters [default: the hosts, rounded down to an odd number, up to 7; with --add, unchanged]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=15))]
    cluster_size: Option<u8>,

    /// Add these members to an existing directory
    #[arg(long, value_name = "HOSTS", value_delimiter = ',',
          conflicts_with_all = ["hosts", "backup_url", "backup_env", "name"])]
    add: Vec<String>,
}

/// A valid `--backup-url`.
pub struct BackupDestination {
    /// The URL in its normal form.
    pub url: String,
    /// Whether it names a directory instead of an object store.
    pub is_local: bool,
}

/// Parses `--backup-url`. The binary supplies it, because this crate does not depend on `quorate-backup`.
type ParseBackupUrl = fn(&str) -> Result<BackupDestination, String>;

impl InitArgs {
    /// Runs the command.
    pub fn run(self, parse_backup_url: ParseBackupUrl) -> Result<(), CliError> {
        if self.add.is_empty() { self.create(parse_backup_url) } else { self.extend() }
    }

    fn create(&self, parse_backup_url: ParseBackupUrl) -> Result<(), CliError> {
        check_name(&self.name)?;
        let hosts = parse_hosts(&self.hosts)?;
        let backup = self.backup_url.as_deref().filter(|url| *url != "none").map(parse_backup_url).transpose();
        let backup = backup.map_err(|error| CliError::usage(format!("--backup-url: {error}")))?;
        let plan = Plan {
            name: self.name.clone(),
            token: format!("{}-{}", self.name, random_hex::<8>()?),
            cluster_size: self.cluster_size.map_or(Plan::default_size(hosts.len()), usize::from),
            backup_url: backup.as_ref().map(|backup| backup.url.clone()).unwrap_or_default(),
            hosts,
        };
        plan.check().map_err(CliError::usage)?;
        let environment = self.backup_env.as_deref().map(environment::read).transpose()?;

        let mut layout = Layout::create(&self.dir, &plan, environment.as_deref().map(str::as_bytes))?;
        plan.hosts.iter().try_for_each(|member| layout.add_member(&plan, member, false))?;
        layout.commit(&plan)?;

        if plan.cluster_size < 3 {
            eprintln!("Warning: with fewer than three voters, the cluster stops when one fails");
        }
        if backup.is_none() {
            eprintln!("Warning: the cluster has no backup, so save snapshots or set backup-url later");
        }
        if let Some(BackupDestination { url, is_local: true }) = backup
            && !plan.hosts.iter().all(|member| plan.shares_machine(member))
        {
            eprintln!("Warning: {url} must be a file system that all hosts share, and writable for the service");
        }
        let [dir, admin, key, ca_key] = ["", "admin", "encryption.key", "pki/ca.key"].map(|path| self.word(path));
        print_line(format_args!(
            "Wrote {dir}. Members: {}, voters: {}.\n\n{}\n\nThen connect:\n  quorate context add {} --from {admin} \
             --use\n  quorate status --wait 1m\n\nKeep a copy of {key} and {ca_key} in a safe place.\nWithout the \
             first, neither the data nor the backup can be read.",
            plan.hosts.len(),
            plan.cluster_size,
            self.start_commands(&plan, &plan.hosts),
            plan.name,
        ))
    }

    fn extend(&self) -> Result<(), CliError> {
        let added = parse_hosts(&self.add)?;
        let (mut layout, mut plan) = Layout::open(&self.dir)?;
        if let Some(known) = added.iter().find(|new| plan.hosts.iter().any(|old| old.name() == new.name())) {
            let directory = self.word(&format!("members/{}", known.name()));
            return Err(CliError::failed(format!("{} is already a member; start it from {directory}", known.name())));
        }
        plan.hosts.extend(added.iter().cloned());
        let old_size = plan.cluster_size;
        plan.cluster_size = self.cluster_size.map_or(old_size, usize::from);
        plan.check().map_err(CliError::usage)?;
        added.iter().try_for_each(|member| layout.add_member(&plan, member, true))?;
        layout.commit(&plan)?;
        if plan.cluster_size < old_size {
            eprintln!("Warning: a lower --cluster-size demotes no voter; `quorate member scale-down` does");
        }
        print_line(format_args!(
            "Updated {}. Members: {}, voters: {}.\n\n{}\n\nThen copy {} to Prometheus again, and update your \
             context:\n  quorate context add {} --from {} --replace",
            self.word(""),
            plan.hosts.len(),
            plan.cluster_size,
            self.start_commands(&plan, &added),
            self.word("prometheus/targets"),
            plan.name,
            self.word("admin"),
        ))
    }

    /// A path below the directory, as a word for the shell.
    fn word(&self, relative: &str) -> String {
        shell_word(self.dir.join(relative))
    }

    fn start_commands(&self, plan: &Plan, members: &[Address]) -> String {
        let mut text = "Start the members:".to_owned();
        for member in members {
            let host = member.host.as_str();
            let directory = format!("members/{}", member.name());
            text += &if plan.shares_machine(member) {
                format!("\n  quorate server --config-file {} &", self.word(&format!("{directory}/quorate.yaml")))
            } else {
                let scp_host = if host.contains(':') { format!("'[{host}]'") } else { host.to_owned() };
                format!(
                    "\n  scp -rp {} {scp_host}:quorate-member\n  ssh {host} 'sudo quorate-member/install.sh; rm -r \
                     quorate-member'",
                    self.word(&directory)
                )
            };
        }
        text
    }
}

fn parse_hosts(hosts: &[String]) -> Result<Vec<Address>, CliError> {
    hosts.iter().map(|host| Address::try_from(host.clone()).map_err(CliError::usage)).collect()
}
