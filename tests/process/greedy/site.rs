//! The clusters that greedy clients run against: one for each kind of port, with default limits in a cgroup.

use std::time::Duration;

use anyhow::Result;
use http::Uri;
use quorate_client::{Client, ConnectOptions, KeyspaceOptions, TlsOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::free_address;
use quorate_testkit::wait::{WAIT_TIMEOUT, try_eventually};
use quorate_tests::chaos::production;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::pki;
use quorate_tests::quorate::Quorate;

use super::clients::random_bytes;

// What the clients find in their keyspace.
pub const SMALL_KEY: &str = "small";
pub const SMALL_BYTES: usize = 50_000;
/// The prefix of four values of 1 MiB.
pub const LARGE_PREFIX: &str = "large/";
pub const LEASE: i64 = 7;
/// The bystander holds this lock.
pub const LOCK: &str = "lock";
pub const USER: &str = "app";
pub const PASSWORD: &str = "password";
pub const ROLE: &str = "role";

const TENANT: &str = "tenant";
/// sled exceeds its cache, so a smaller member cannot use it.
const SLED_MIB_MIN: u32 = 512;

/// Where the greedy clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Plain,
    /// With encryption and the backup too.
    Tls,
    Json,
    /// A named keyspace's own port, with all that `Tls` has.
    Keyspace,
    Metrics,
    /// A keyspace's port on a member without a replica.
    Forwarder,
    /// The leader of three members, which have both engines if their memory allows it.
    Leader,
}

/// Who the greedy clients are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Authentication is off.
    Anyone,
    Root,
    /// Has no token, and a certificate that names no user.
    Anonymous,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Json,
    Metrics,
}

/// What a greedy client needs to reach its member.
#[derive(Clone, Debug)]
pub struct Entrance {
    pub url: Uri,
    pub protocol: Protocol,
    /// The keyspace whose root the client's certificate names.
    pub certificate_keyspace: Option<&'static str>,
    pub token: Option<String>,
}

impl Entrance {
    pub fn has_tls(&self) -> bool {
        self.url.scheme_str() == Some("https")
    }

    /// The head of a request to the JSON gateway.
    pub fn json_head(&self, path: &str, body_bytes: usize, connection: &str) -> Vec<u8> {
        let token = self.token.as_ref().map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let headers = format!("Host: x\r\nConnection: {connection}\r\n{token}Content-Length: {body_bytes}\r\n");
        format!("POST /v3{path} HTTP/1.1\r\n{headers}\r\n").into_bytes()
    }
}

/// A running cluster.
pub struct Site {
    pub cluster: Cluster,
    pub entrance: Entrance,
    /// The member that the clients connect to.
    member: usize,
    /// The keyspace that they use, unless it is the default one.
    keyspace: Option<&'static str>,
    caller: Caller,
}

impl Site {
    /// Returns `None` if this machine cannot run the cluster.
    pub async fn start(port: Port, caller: Caller, memory_mib: u32) -> Result<Option<Site>> {
        let Some(quorate) = Quorate::find() else { return Ok(None) };
        let metrics_url = format!("http://{}", free_address());
        let keyspace = matches!(port, Port::Keyspace | Port::Forwarder).then_some(TENANT);
        let mut spec = match port {
            Port::Plain | Port::Tls | Port::Json | Port::Keyspace => ClusterSpec::new(1),
            Port::Metrics => ClusterSpec::new(1).flag(&format!("--listen-metrics-urls={metrics_url}")),
            Port::Forwarder => ClusterSpec { zones: vec!["front".into(), "back".into()], ..ClusterSpec::new(2) },
            Port::Leader => ClusterSpec::new(3),
        };
        spec.memory_mib = Some(memory_mib);
        spec.engines = if port == Port::Leader && memory_mib >= SLED_MIB_MIN { Engines::Mixed } else { Engines::Redb };
        spec.keyspace_listeners.extend(keyspace.map(str::to_owned));
        let has_tls = matches!(port, Port::Tls | Port::Keyspace);
        let cluster = if has_tls { production::start(spec).await? } else { Cluster::start(spec).await };
        let Some(cluster) = cluster else { return Ok(None) };

        let member = if port == Port::Leader { cluster.wait_leader().await } else { 0 };
        let (url, protocol) = match port {
            Port::Plain | Port::Tls | Port::Leader => (cluster.endpoint(member), Protocol::Grpc),
            Port::Keyspace | Port::Forwarder => (cluster.keyspace_endpoint(member, TENANT), Protocol::Grpc),
            Port::Json => (cluster.endpoint(member), Protocol::Json),
            Port::Metrics => (metrics_url, Protocol::Metrics),
        };
        let certificate_keyspace = if caller == Caller::Anonymous { Some("unknown") } else { keyspace };
        let entrance = Entrance { url: url.parse()?, protocol, certificate_keyspace, token: None };
        let mut site = Site { cluster, entrance, member, keyspace, caller };

        if site.uses_passwords() {
            site.enable_auth().await?;
        }
        if port == Port::Keyspace {
            production::create_keyspace(&quorate, &site.cluster, TENANT).await?;
        } else if port == Port::Forwarder {
            let options = KeyspaceOptions::new().zones(["back"]).replicas(1);
            site.root_of(None).await?.keyspace_create(TENANT, options, Some(PASSWORD)).await?;
        }
        let root = site.root().await?;
        populate(&root).await?;
        if site.uses_passwords() && caller == Caller::Root {
            let login = pb::AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
            site.entrance.token = Some(root.auth().authenticate(login).await?.token);
        }
        Ok(Some(site))
    }

    fn uses_passwords(&self) -> bool {
        self.caller != Caller::Anyone && !self.entrance.has_tls()
    }

    async fn enable_auth(&self) -> Result<()> {
        let mut auth = self.cluster.client(self.member).auth();
        auth.user_add(user("root")).await?;
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await?;
        auth.auth_enable(pb::AuthEnableRequest {}).await?;
        Ok(())
    }

    /// A new client of the greedy clients' keyspace and member.
    pub async fn root(&self) -> Result<Client> {
        self.root_of(self.keyspace).await
    }

    /// The same, for a call that goes through all that a member can hold, with almost no page cache.
    pub async fn patient_root(&self) -> Result<Client> {
        self.connect(self.keyspace, 5 * WAIT_TIMEOUT).await
    }

    /// A new client of each keyspace on that member.
    pub async fn roots(&self) -> Result<Vec<Client>> {
        let mut roots = vec![self.root().await?];
        if self.keyspace.is_some() {
            roots.push(self.root_of(None).await?);
        }
        Ok(roots)
    }

    async fn root_of(&self, keyspace: Option<&str>) -> Result<Client> {
        self.connect(keyspace, WAIT_TIMEOUT).await
    }

    async fn connect(&self, keyspace: Option<&str>, timeout: Duration) -> Result<Client> {
        let mut options = ConnectOptions::new().timeout(timeout);
        if self.entrance.has_tls() {
            let [ca, certificate, key] = pki::client_files(self.cluster.dir(), keyspace);
            options = options.tls(TlsOptions::new().ca_file(ca).identity(certificate, key));
        }
        if self.uses_passwords() {
            options = options.user("root", PASSWORD);
        }
        let endpoint = match keyspace {
            Some(name) => self.cluster.keyspace_endpoint(self.member, name),
            None => self.cluster.endpoint(self.member),
        };
        try_eventually("a new client to be served", async || {
            let client = Client::connect([&endpoint], options.clone()).await?;
            client.get("probe", None).await.map(|_| client)
        })
        .await
    }

    /// The default keyspace's term.
    pub async fn term(&self) -> Result<u64> {
        Ok(self.root_of(None).await?.status(&self.cluster.endpoint(self.member)).await?.raft_term)
    }
}

fn user(name: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() }
}

async fn populate(root: &Client) -> Result<()> {
    root.put(SMALL_KEY, random_bytes(SMALL_BYTES), None).await?;
    for number in 0..4 {
        root.put(format!("{LARGE_PREFIX}{number}"), random_bytes(1 << 20), None).await?;
    }
    root.lease().lease_grant(pb::LeaseGrantRequest { ttl: 86_400, id: LEASE }).await?;
    root.auth().user_add(user(USER)).await?;
    root.auth().role_add(pb::AuthRoleAddRequest { name: ROLE.into() }).await?;
    Ok(())
}
