//! The production profile: mutual TLS, authentication, autopilot, encryption and continuous backup, with named
//! keyspaces.
//!
//! Besides all other checks, an episode passes only if `quorate check health` ends without a critical finding, no
//! value is readable on any disk or in the archive, and a cluster restored from the archive has every keyspace's last
//! write.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, try_eventually};

use super::keyspaces::containing;
use super::timeline::Timeline;
use super::workload::END_KEY;
use crate::client::{Client, Target};
use crate::cluster::{Cluster, ClusterSpec};
use crate::engines::Engines;
use crate::pki;
use crate::quorate::Quorate;

fn key_file(dir: &Path) -> PathBuf {
    dir.join("master.key")
}

fn key_flag(dir: &Path) -> String {
    format!("--encryption-key-file={}", key_file(dir).display())
}

fn archive_url(dir: &Path) -> String {
    format!("file://{}/archive", dir.display())
}

/// Starts a cluster with everything on. Keyspaces that are created in it start with authentication too.
///
/// # Errors
/// When authentication cannot be enabled.
pub async fn start(spec: ClusterSpec) -> Result<Option<Cluster>> {
    start_secured(spec, |dir| {
        let key: String = rand::random::<[u8; 32]>().iter().map(|byte| format!("{byte:02x}")).collect();
        std::fs::write(key_file(dir), key).expect("a key file");
        std::fs::create_dir(dir.join("archive")).expect("a directory");
        vec![key_flag(dir), format!("--backup-url={}", archive_url(dir))]
    })
    .await
}

/// Like [`start`], but the flags for encryption and the backup come from `flags`, which gets the cluster's directory.
///
/// # Errors
/// When authentication cannot be enabled.
pub async fn start_secured(mut spec: ClusterSpec, flags: impl Fn(&Path) -> Vec<String>) -> Result<Option<Cluster>> {
    spec.tls = true;
    let configure = |spec: &mut ClusterSpec, dir: &Path, peers: &[String]| {
        spec.discovery_flags = vec![format!("--join={}", peers.join(",")), format!("--cluster-size={}", peers.len())];
        spec.quorate_flags.extend(flags(dir));
    };
    let Some(cluster) = Cluster::start_configured(spec, configure).await else { return Ok(None) };
    enable_auth(&Client::new(&cluster.endpoint(0), WAIT_TIMEOUT)).await.context("cannot enable authentication")?;
    Ok(Some(cluster))
}

/// Creates a keyspace, waits until it takes a write, and returns its root's client of the first member.
///
/// # Errors
/// When either fails.
pub async fn create_keyspace(quorate: &Quorate, cluster: &Cluster, name: &str) -> Result<Client> {
    let replicas = format!("--replicas={}", cluster.len());
    let timeout = format!("--command-timeout={}s", WAIT_TIMEOUT.as_secs());
    let output = as_root(quorate, cluster, 0)
        .args(["keyspace", "create", name, "--reuse-name", &replicas, &timeout])
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let client = Target::new(&cluster.endpoints()).named(name).client(0, WAIT_TIMEOUT);
    try_eventually("a first write", async || client.put("first", "1").await).await?;
    Ok(client)
}

pub(crate) async fn enable_auth(client: &Client) -> Result<()> {
    let options = Some(UserAddOptions { no_password: true });
    let root = AuthUserAddRequest { name: "root".into(), options, ..AuthUserAddRequest::default() };
    client.with_deadline(client.auth().user_add(root)).await?;
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    client.with_deadline(client.auth().user_grant_role(grant)).await?;
    client.with_deadline(client.auth().auth_enable(AuthEnableRequest {})).await?;
    Ok(())
}

/// Runs the profile's final checks, once the workloads have stopped. `archived` are the keyspaces that the archive
/// covers.
pub(super) async fn check(cluster: &Cluster, archived: &[Target], timeline: &Timeline) -> Result<()> {
    let quorate = Quorate::find().context("the production profile needs Quorate as the server")?;
    try_eventually("`check health` to pass", async || check_health(&quorate, cluster)).await?;
    try_eventually("the archive to hold the last writes", async || check_restore(&quorate, cluster, archived).await)
        .await?;
    quorate.run(&["backup", "verify", &archive_url(cluster.dir()), &key_flag(cluster.dir())])?;
    timeline.log("the archive verifies, and a restore has the last write of each of its keyspaces");

    // Compression would hide the values of an object that is not encrypted, but not its header.
    for object in containing(&cluster.dir().join("archive"), "QUORATE-BACKUP")? {
        // A head may have been replaced since.
        let content = std::fs::read(&object).unwrap_or_default();
        ensure!(!content.windows(16).any(|it| it == b"QUORATE-BACKUP\n\x02"), "{object} is not encrypted");
    }
    let stores = (0..cluster.len()).map(|member| cluster.data_dir(member)).chain([cluster.dir().join("archive")]);
    for store in stores {
        for target in archived.iter().filter(|target| target.keyspace.is_some()) {
            let found = containing(&store, &target.value_prefix())?;
            ensure!(found.is_empty(), "values of {} are not encrypted in {found:?}", target.name());
        }
    }
    Ok(())
}

/// The command line, with root's certificate and one member as its endpoint.
pub fn as_root(quorate: &Quorate, cluster: &Cluster, member: usize) -> Command {
    let mut command = quorate.command();
    command.envs(
        ["QUORATE_CACERT", "QUORATE_CERT", "QUORATE_KEY"].into_iter().zip(pki::client_files(cluster.dir(), None)),
    );
    command.args(["--endpoints", &cluster.endpoint(member)]);
    command
}

pub(super) fn check_health(quorate: &Quorate, cluster: &Cluster) -> Result<()> {
    let output = as_root(quorate, cluster, 0).args(["check", "health"]).output()?;
    // Status 1 is a warning, which the keyspaces without a backup cause.
    ensure!(matches!(output.status.code(), Some(0 | 1)), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

/// Restores the archive into a new cluster of one member, and compares each keyspace's last write.
async fn check_restore(quorate: &Quorate, cluster: &Cluster, archived: &[Target]) -> Result<()> {
    let dir = cluster.dir();
    let mut spec = ClusterSpec::new(1).on(Engines::Redb).quorate_flag(&key_flag(dir));
    spec.tls = true;
    let restore = |restored: &Cluster, member: usize| {
        let mut args = vec!["backup".to_owned(), "restore".to_owned(), archive_url(dir), key_flag(dir)];
        // The keyspaces that must be there are compared below.
        args.push("--skip-keyspace=*".to_owned());
        args.extend(restored.identity_flags(member));
        quorate.run(&args.iter().map(String::as_str).collect::<Vec<_>>()).expect("a restore");
    };
    let restored = Cluster::start_on(spec, restore).await.context("cannot start the restored cluster")?;
    for target in archived {
        let copy = Target { endpoints: restored.endpoints(), ..target.clone() };
        let (_, expected) = target.client(0, WAIT_TIMEOUT).get(END_KEY, false).await?;
        let (_, found) = copy.client(0, WAIT_TIMEOUT).get(END_KEY, false).await?;
        ensure!(expected.is_some() && found == expected, "the restored {} has {found:?}", target.name());
    }
    Ok(())
}
