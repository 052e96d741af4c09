//! Seeds a member's data directory from a snapshot of the source, keeping its revision and history.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_admin::migrate::{self, Error, Migrator};
use quorate_cli::context::Context;
use quorate_cli::error::CliError;
use quorate_cli::options::GlobalOptions;
use quorate_cli::output::print_line;
use quorate_cli::output::progress::{Progress, Unit};
use quorate_crypto::Keyring;
use quorate_server::ServerConfig;
use quorate_server::offline::{self, RestoreRequest};

use crate::keys::KeyArgs;

/// How long to look for a cluster at the target's endpoints before seeding.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The options that select and configure seeding from a snapshot.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Seeding from a snapshot", mut_group("KeyArgs", |keys| keys.requires("data_dir")))]
pub struct SeedOptions {
    /// Restore a snapshot of the source into this directory, then wait for the target to start
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// File to keep the snapshot in, for the other members to restore
    #[arg(long, default_value = "migration.db", value_name = "FILE", requires = "data_dir")]
    snapshot_file: PathBuf,

    /// Write-ahead log directory, if it is not under --data-dir
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    wal_dir: Option<PathBuf>,

    /// Name of the member
    #[arg(long, default_value = "default", value_name = "NAME", requires = "data_dir")]
    name: String,

    /// Comma-separated name=peer-url pairs for all members of the target
    #[arg(long, default_value = "default=http://localhost:2380", value_name = "MEMBERS", requires = "data_dir")]
    initial_cluster: String,

    /// Token that distinguishes the target from other clusters
    #[arg(long, default_value = "etcd-cluster", value_name = "TEXT", requires = "data_dir")]
    initial_cluster_token: String,

    /// Peer URLs of the member, as in --initial-cluster
    #[arg(long, default_value = "http://localhost:2380", value_name = "URLS", requires = "data_dir")]
    initial_advertise_peer_urls: String,

    /// Storage engine of the member: redb or sled
    #[arg(long, default_value = "redb", value_name = "ENGINE", requires = "data_dir")]
    storage_engine: String,

    #[command(flatten)]
    keys: KeyArgs,
}

impl SeedOptions {
    /// Whether the target is seeded from a snapshot, and so may not be running yet.
    pub fn is_requested(&self) -> bool {
        self.data_dir.is_some()
    }

    /// Restores the data directory, if one is given and an earlier run has not.
    pub async fn run(&self, migrator: &Migrator, context: &Context) -> Result<(), CliError> {
        let Some(data_dir) = &self.data_dir else { return Ok(()) };
        let flags = self.flags(data_dir);
        ServerConfig::parse(flags.clone(), []).and_then(|config| config.check_bootstrap()).map_err(CliError::usage)?;
        let keyring = self.keys.keyring()?;
        let has_data = ["IDENTITY", "member"].iter().any(|name| data_dir.join(name).exists());
        match (has_data, is_running(context).await?) {
            (true, true) => return Ok(()),
            (true, false) if self.snapshot_file.exists() => {}
            (true, false) => return Err(Error::Unsuitable(format!("{} already holds data", data_dir.display())).into()),
            (false, true) => {
                return Err(Error::Unsuitable(
                    "a cluster is already running at --endpoints. Give the endpoints that the new cluster will have, \
                     or omit --data-dir to migrate into the running one"
                        .to_owned(),
                )
                .into());
            }
            (false, false) => {
                migrator.save_snapshot(&self.snapshot_file, keyring.as_ref()).await?;
                print_line(format_args!("Snapshot saved at {}", self.snapshot_file.display()))?;
                self.restore(flags.clone(), keyring.as_ref()).await?;
            }
        }
        self.print_next_steps(&flags, keyring.is_some(), &context.endpoints().await?)
    }

    async fn restore(&self, flags: Vec<OsString>, keyring: Option<&Keyring>) -> Result<(), CliError> {
        let request =
            RestoreRequest { snapshot: self.snapshot_file.clone(), check_hash: true, revision_bump: 0, flags };
        let progress = Progress::new("restoring", Unit::Bytes);
        let restored = offline::restore_with(request, keyring, |done, total| progress.update(done, total)).await;
        drop(progress);
        let (restored, data_dir) = restored.map_err(CliError::failed)?;
        if restored.alarms > 0 {
            eprintln!("Warning: the target keeps the source's alarms; clear them with `quorate alarm disarm`");
        }
        print_line(format_args!("Restored revision {} in {}", restored.revision, data_dir.display()))
    }

    /// The server flags that identify the member.
    fn flags(&self, data_dir: &Path) -> Vec<OsString> {
        let values = [
            ("--name=", Some(self.name.as_ref())),
            ("--data-dir=", Some(data_dir.as_os_str())),
            ("--wal-dir=", self.wal_dir.as_deref().map(Path::as_os_str)),
            ("--storage-engine=", Some(self.storage_engine.as_ref())),
            ("--initial-cluster=", Some(self.initial_cluster.as_ref())),
            ("--initial-cluster-token=", Some(self.initial_cluster_token.as_ref())),
            ("--initial-advertise-peer-urls=", Some(self.initial_advertise_peer_urls.as_ref())),
        ];
        values.into_iter().filter_map(|(flag, value)| Some(OsString::from_iter([flag.as_ref(), value?]))).collect()
    }

    fn print_next_steps(&self, flags: &[OsString], is_encrypted: bool, endpoints: &[String]) -> Result<(), CliError> {
        let members: Vec<_> = self.initial_cluster.split(',').filter_map(|member| member.split_once('=')).collect();
        let position = members.iter().position(|(name, _)| *name == self.name);
        let endpoint = position.and_then(|position| endpoints.get(position)).unwrap_or(&endpoints[0]);
        let url = if endpoint.contains("://") { endpoint.clone() } else { format!("http://{endpoint}") };
        let flags: Vec<_> = flags.iter().map(|flag| flag.to_string_lossy()).collect();
        print_line(format_args!(
            "\nStart this member, adding any TLS and tuning options:\n  quorate server {} --listen-peer-urls={} \
             --listen-client-urls={url} --advertise-client-urls={url}\n",
            flags.join(" "),
            self.initial_advertise_peer_urls,
        ))?;
        for (name, peer_url) in members.into_iter().filter(|(name, _)| *name != self.name) {
            print_line(format_args!(
                "Copy the snapshot to {name}, restore it and start that member likewise:\n  quorate snapshot restore \
                 {} --keyspace=default --bump-revision=0 --name={name} --data-dir=DIR --initial-cluster={} \
                 --initial-cluster-token={} --initial-advertise-peer-urls={peer_url}\n",
                self.snapshot_file.display(),
                self.initial_cluster,
                self.initial_cluster_token,
            ))?;
        }
        if is_encrypted {
            // Not repeated here, because a key command may contain credentials.
            print_line("The data is encrypted: add the same --encryption-* options to each command above\n")?;
        }
        print_line(format_args!("Waiting for the target at {}", endpoints.join(",")))
    }
}

/// Whether a cluster responds at the target's endpoints, even if only with a rejection.
async fn is_running(context: &Context) -> Result<bool, CliError> {
    let options = GlobalOptions { command_timeout: PROBE_TIMEOUT, user: None, ..context.options.clone() };
    let target = super::connect("target", &Context::new(options, true)).await?;
    Ok(migrate::is_running(&target).await)
}
