//! A running cluster that holds a scenario's data.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, LeaseGrantRequest, RangeRequest,
};

use super::files;
use crate::cluster::{Cluster, Network, System};
use crate::connection::{Connection, find_leader, wait_until_serving};
use crate::data::{Data, Layout, ValuePool};
use crate::figure::Figure;

/// The lease of every key, if [`Setup::leased`] is set.
pub const LEASE: i64 = 1;

/// Long enough for etcd to open many gigabytes.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The settings that all scenarios share.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size of each value.
    pub value_bytes: usize,
    /// Whether the loaded values are pods instead.
    pub pods: bool,
    /// The form of the keys.
    pub layout: Layout,
    /// A cap on the number of clients, for smoke tests.
    pub max_clients: usize,
    /// The number of load generator threads.
    pub threads: usize,
    /// The warm-up before each load.
    pub warm_up: Duration,
    /// How long a load or a repeated request is measured.
    pub measure: Duration,
    /// The idle time before memory and disk usage are read.
    pub settle: Duration,
    /// The delay between members in the wan scenario.
    pub peer_round_trip: Duration,
    /// Whether the wan scenario also measures the floor.
    pub wan_floor: bool,
    /// The duration of the soak.
    pub soak: Duration,
    /// Operations per second in the soak.
    pub soak_rate: f64,
}

/// The cluster that a scenario needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    pub members: usize,
    pub network: Network,
    /// Whether every key is attached to [`LEASE`].
    pub leased: bool,
}

/// A loaded cluster. Dropping it kills the members and deletes their data, but keeps their logs.
pub struct Fixture {
    pub cluster: Cluster,
    pub system: System,
    pub setup: Setup,
    pub data: Data,
    pub options: Options,
    /// The resident memory before loading.
    pub empty_rss_bytes: u64,
    /// After `cluster`, so that the members are killed first.
    pub dir: DataRoot,
}

/// The parent of the data directories.
pub struct DataRoot(pub PathBuf);

impl Drop for DataRoot {
    fn drop(&mut self) {
        for entry in std::fs::read_dir(&self.0).into_iter().flatten().flatten() {
            // This fails for the log files, which stay.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

impl Fixture {
    /// Starts a cluster under `dir` and loads `keys` keys.
    pub async fn start(system: &System, dir: PathBuf, setup: Setup, keys: u64, options: &Options) -> Result<Fixture> {
        let system = system.clone().with_large_quota();
        let dir = DataRoot(dir);
        let cluster = Cluster::start_with(&system, &dir.0, setup.members, setup.network)?;
        let data = Data { keys, value_bytes: options.value_bytes, layout: options.layout };
        let mut fixture = Fixture { cluster, system, setup, data, options: *options, empty_rss_bytes: 0, dir };
        fixture.wait_until_serving().await?;
        fixture.empty_rss_bytes = fixture.rss_bytes()?;
        fixture.load().await.context("loading the keys")?;
        // A linearizable read waits until the member has applied the data.
        fixture.wait_until_serving().await?;
        Ok(fixture)
    }

    async fn wait_until_serving(&self) -> Result<()> {
        wait_until_serving(&self.cluster, START_TIMEOUT).await
    }

    /// Writes the keys in transactions of up to 128 puts and 1 MiB, which is within etcd's default limits.
    async fn load(&self) -> Result<()> {
        let connection = self.connect(0).await?;
        let data = &self.data;
        let lease = if self.setup.leased { LEASE } else { 0 };
        if self.setup.leased {
            connection.lease().lease_grant(LeaseGrantRequest { id: lease, ttl: 86_400 }).await?;
        }
        let values = if self.options.pods { ValuePool::pods(data.keys) } else { ValuePool::random(data.value_bytes) };
        data.load(&connection, &values, lease).await?;
        let (count, _) = self.count(&connection).await?;
        ensure!(count == data.keys, "the cluster has {count} keys instead of {}", data.keys);
        Ok(())
    }

    /// Returns the number of keys in the data's range, and the current revision.
    pub async fn count(&self, connection: &Connection) -> Result<(u64, i64)> {
        let response = connection.kv().range(RangeRequest { count_only: true, ..self.data.list() }).await?.into_inner();
        Ok((response.count as u64, response.header.unwrap_or_default().revision))
    }

    pub async fn connect(&self, member: usize) -> Result<Connection> {
        Connection::open_with(self.cluster.client_ports()[member], self.cluster.credentials.as_ref()).await
    }

    pub async fn connect_to_leader(&self) -> Result<Connection> {
        self.connect(find_leader(&self.cluster).await?).await
    }

    /// Kills the members, and waits until they serve again.
    pub async fn restart(&mut self) -> Result<()> {
        self.cluster.restart();
        self.wait_until_serving().await
    }

    /// The resident memory of the largest member.
    pub fn rss_bytes(&self) -> Result<u64> {
        (0..self.setup.members).try_fold(0, |most, member| Ok(self.cluster.rss_bytes(member)?.max(most)))
    }

    /// The disk usage of the largest member, including its WAL.
    pub fn disk_bytes(&self) -> Result<u64> {
        self.cluster.data_dirs().iter().try_fold(0, |most, dir| Ok(files::allocated_bytes(dir)?.max(most)))
    }

    /// The current memory and disk usage, with `when` in their names.
    pub fn usage(&self, when: &str) -> Result<[Figure; 2]> {
        let rss = Figure::size(format!("RSS {when}"), self.rss_bytes()?);
        Ok([rss, Figure::size(format!("disk {when}"), self.disk_bytes()?)])
    }

    /// Enables auth. Later connections use a user that may access only the data's range, because root skips the checks.
    pub async fn enable_auth(&mut self) -> Result<()> {
        const USER: &str = "bench";
        const PASSWORD: &str = "bench";
        let connection = self.connect(0).await?;
        let mut auth = AuthClient::with_origin(connection.clone(), connection.origin());
        for name in ["root", USER] {
            let user = AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            auth.user_add(user).await?;
            auth.role_add(AuthRoleAddRequest { name: name.into() }).await?;
            auth.user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
        }
        let range = self.data.range();
        let perm = Permission { perm_type: permission::Type::Readwrite.into(), key: range.start, range_end: range.end };
        auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: USER.into(), perm: Some(perm) }).await?;
        auth.auth_enable(AuthEnableRequest {}).await?;
        ensure!(self.count(&connection).await.is_err(), "auth is enabled, but a read without a token succeeded");
        let login = auth.authenticate(AuthenticateRequest { name: USER.into(), password: PASSWORD.into() }).await?;
        let credentials = self.cluster.credentials.as_mut().context("auth needs a cluster with TLS")?;
        credentials.token = Some(login.into_inner().token.parse()?);
        Ok(())
    }
}
