//! A [`ProcessCluster`] that uses TLS with its own CA.
//!
//! Unlike in [`crate::cluster`], each member has its own flags, which a test may change between restarts. Tests connect
//! with etcdctl or `quorate-client`, which handle TLS themselves.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_client::{Client, ConnectOptions, TlsOptions};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, StatusRequest,
};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually, eventually_blocking};
use quorate_testkit::{ProcessCluster, STABLE_LEADER, Server, free_address};
use quorate_tls::testing::{Ca, Identity, IdentityFiles};

use crate::tools::{Etcdctl, scratch_dir};

/// A TLS cluster.
pub struct SecureCluster {
    /// The CA that signs all valid certificates.
    pub ca: Ca,
    server: Server,
    /// Whether the test passes `--listen-client-urls` itself.
    omits_listen_client_urls: bool,
    /// Whether the test passes the bootstrap flags itself.
    omits_initial_cluster: bool,
    ca_is_system_wide: bool,
    /// The extra flags of each member.
    flags: Vec<Vec<String>>,
    metrics_addresses: Vec<String>,
    processes: ProcessCluster,
}

impl SecureCluster {
    /// Creates a cluster without starting it. Clients use TLS, and peers use `peer_scheme`. For `unix` and `unixs`, the
    /// sockets are in the cluster's directory.
    ///
    /// # Panics
    /// When there is no server, port or directory.
    pub fn new(nodes: usize, peer_scheme: &'static str) -> SecureCluster {
        SecureCluster::of(Server::find().expect("a server binary"), nodes, peer_scheme)
    }

    /// Like [`new`](Self::new), with the given server binary.
    ///
    /// # Panics
    /// When there is no port or directory.
    pub fn of(server: Server, nodes: usize, peer_scheme: &'static str) -> SecureCluster {
        let dir = scratch_dir().expect("a directory");
        let ca = Ca::new("test authority");
        ca.write(dir.path(), "ca");
        let mut processes = ProcessCluster::new(dir);
        for index in 0..nodes {
            let socket = processes.dir().join(format!("p{index}"));
            let member = processes.add_on_loopback().expect("free ports");
            member.client.scheme = "https";
            member.peer.scheme = peer_scheme;
            if peer_scheme.starts_with("unix") {
                member.peer.address = socket.display().to_string();
            }
        }
        SecureCluster {
            ca,
            server,
            omits_listen_client_urls: false,
            omits_initial_cluster: false,
            ca_is_system_wide: false,
            flags: vec![Vec::new(); nodes],
            metrics_addresses: (0..nodes).map(|_| free_address()).collect(),
            processes,
        }
    }

    /// Starts three members with mutual TLS for clients and peers, and with auth enabled. The client certificate
    /// (`client.pem`) has a common name that matches no user. The users are `root` (password `secret`) and `app`
    /// (password `plain`), which may read and write the prefix `app/`.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn with_users() -> SecureCluster {
        SecureCluster::with_users_and_flags(&[]).await
    }

    /// Like [`with_users`](Self::with_users), with more flags for every member.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn with_users_and_flags(extra: &[&str]) -> SecureCluster {
        let mut cluster = SecureCluster::new(3, "https");
        cluster.write(&cluster.ca.issue("server", &["127.0.0.1", "localhost"]), "server");
        cluster.write(&cluster.ca.issue("nobody", &[]), "client");
        let flags = [cluster.client_flags("server"), cluster.peer_flags("server")].concat();
        for member in 0..cluster.len() {
            cluster
                .set_flags(member, &flags.iter().map(String::as_str).chain(extra.iter().copied()).collect::<Vec<_>>());
        }
        cluster.spawn_all();
        // Some clients use only one endpoint, so a quorum is not enough.
        (0..cluster.len()).for_each(|member| cluster.wait_healthy(member));
        let client = cluster.connect(cluster.endpoints(), None).await;
        cluster.add_users(&client).await.expect("users");
        cluster
    }

    async fn add_users(&self, client: &Client) -> Result<()> {
        client.get("ready", None).await?;
        let auth = client.auth();
        for (name, password, role) in [("root", "secret", "root"), ("app", "plain", "app")] {
            let user =
                AuthUserAddRequest { name: name.into(), password: password.into(), ..AuthUserAddRequest::default() };
            // As in etcd, auth is unavailable until the cluster version is decided.
            let is_early = |error: &quorate_client::Error| error.to_string().contains("not capable");
            eventually("the cluster version", async || {
                accept_if(auth.user_add(user.clone()).await, |added| !added.as_ref().is_err_and(is_early))
            })
            .await?;
            auth.role_add(AuthRoleAddRequest { name: role.into() }).await?;
            auth.user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: role.into() }).await?;
        }
        let perm = Permission { perm_type: Type::Readwrite.into(), key: "app/".into(), range_end: "app0".into() };
        auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(perm) }).await?;
        auth.auth_enable(AuthEnableRequest {}).await?;
        Ok(())
    }

    /// Connects `quorate-client` with the certificate `client.pem`, and authenticates if `user` is given.
    ///
    /// # Panics
    /// When the certificate files are missing.
    pub async fn connect(&self, endpoints: Vec<String>, user: Option<(&str, &str)>) -> Client {
        let tls =
            TlsOptions::new().ca_file(self.file("ca.pem")).identity(self.file("client.pem"), self.file("client.key"));
        let mut options = ConnectOptions::new().tls(tls).timeout(WAIT_TIMEOUT);
        if let Some((name, password)) = user {
            options = options.user(name, password);
        }
        Client::connect(endpoints, options).await.expect("a client")
    }

    /// Waits for the leader of a cluster [`with_users`](Self::with_users) and returns its index.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_leader(&self) -> usize {
        eventually("a leader", async || {
            for member in self.running() {
                let client = self.connect(vec![self.endpoint(member)], Some(("root", "secret"))).await;
                let status = client.with_timeout(Duration::from_secs(2)).maintenance().status(StatusRequest {}).await;
                if let Ok(status) = status
                    && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    return Some(member);
                }
            }
            None
        })
        .await
    }

    /// Waits for a failover in a cluster [`with_users`](Self::with_users), and connects as root to a survivor. A
    /// write through an older client could use a connection to the killed member, and have an unknown outcome.
    ///
    /// # Panics
    /// On timeout.
    pub async fn connect_to_survivor(&self) -> Client {
        let member = self.running()[0];
        self.wait_healthy(member);
        self.connect(vec![self.endpoint(member)], Some(("root", "secret"))).await
    }

    /// Whether the members run Quorate, not etcd.
    pub fn is_quorate(&self) -> bool {
        self.server.is_quorate()
    }

    /// The path of a file in [`dir`](ProcessCluster::dir), as a string.
    pub fn file(&self, name: &str) -> String {
        self.dir().join(name).display().to_string()
    }

    /// Writes an identity to `<name>.pem` and `<name>.key`.
    pub fn write(&self, identity: &Identity, name: &str) -> IdentityFiles {
        identity.write(self.dir(), name)
    }

    /// Replaces a member's extra flags.
    pub fn set_flags(&mut self, member: usize, flags: &[&str]) {
        self.flags[member] = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Omits the default `--listen-client-urls`, so that the test can pass its own.
    pub fn omit_listen_client_urls(&mut self) {
        self.omits_listen_client_urls = true;
    }

    /// Omits the default `--initial-cluster`, so that the test can pass its own bootstrap flags.
    pub fn omit_initial_cluster(&mut self) {
        self.omits_initial_cluster = true;
    }

    /// Flags that serve clients with `<name>.pem` and require client certificates from the CA.
    pub fn client_flags(&self, name: &str) -> Vec<String> {
        vec![
            format!("--cert-file={}", self.file(&format!("{name}.pem"))),
            format!("--key-file={}", self.file(&format!("{name}.key"))),
            format!("--trusted-ca-file={}", self.file("ca.pem")),
            "--client-cert-auth=true".to_owned(),
        ]
    }

    /// Flags that use `<name>.pem` for peer connections and require peer certificates from the CA.
    pub fn peer_flags(&self, name: &str) -> Vec<String> {
        vec![
            format!("--peer-cert-file={}", self.file(&format!("{name}.pem"))),
            format!("--peer-key-file={}", self.file(&format!("{name}.key"))),
            format!("--peer-trusted-ca-file={}", self.file("ca.pem")),
            "--peer-client-cert-auth=true".to_owned(),
        ]
    }

    /// A member's client address, as `host:port`.
    pub fn client_address(&self, member: usize) -> &str {
        &self.member(member).client.address
    }

    /// A member's peer address: `host:port` or a socket path.
    pub fn peer_address(&self, member: usize) -> &str {
        &self.member(member).peer.address
    }

    /// Changes the scheme of a member's peer URL from its next start.
    pub fn set_peer_scheme(&mut self, member: usize, scheme: &'static str) {
        self.member_mut(member).peer.scheme = scheme;
    }

    /// Starts a member's process.
    ///
    /// # Panics
    /// When the member is already running or cannot be started.
    pub fn spawn(&mut self, member: usize) {
        let mut standard_flags = self.member(member).flags();
        if self.omits_listen_client_urls {
            standard_flags.retain(|flag| !flag.starts_with("--listen-client-urls="));
        }
        let mut command = self.server.command();
        command
            .args(standard_flags)
            .args(["--listen-metrics-urls", &format!("http://{}", self.metrics_addresses[member])])
            .args(["--initial-cluster-token", "secure"])
            .args((self.len() > 1).then_some(STABLE_LEADER))
            .args(&self.flags[member]);
        if self.ca_is_system_wide {
            command.env("SSL_CERT_FILE", self.file("ca.pem")).env_remove("SSL_CERT_DIR");
        }
        if !self.omits_initial_cluster {
            command.arg(self.initial_cluster_flag(0..self.len()));
        }
        self.processes.run(member, command).expect("a process");
    }

    /// Starts all members.
    pub fn spawn_all(&mut self) {
        (0..self.len()).for_each(|member| self.spawn(member));
    }

    /// Waits for a member to exit on its own and returns its log.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_failed_start(&mut self, member: usize) -> String {
        self.expect_exit(member);
        self.log(member)
    }

    /// Repeats a command until it succeeds.
    ///
    /// # Panics
    /// On timeout, with the last error.
    pub fn eventually(&self, ctl: &Etcdctl, args: &[&str]) -> String {
        eventually_blocking(&format!("etcdctl {args:?}"), || ctl.run(args))
    }

    /// Waits until a member can serve a linearizable read.
    ///
    /// # Panics
    /// On timeout, or as soon as the member has exited.
    #[track_caller]
    pub fn wait_healthy(&self, member: usize) {
        let process = self.process(member);
        process.wait_until(&format!("m{member} to be healthy"), || self.http(member, "/health").is_ok());
    }

    /// Makes members use the cluster's CA as the operating system's trust store.
    pub fn trust_ca_system_wide(&mut self) {
        self.ca_is_system_wide = true;
    }

    /// The value of a line of `/metrics` that begins with `name`, labels included; 0 if there is none.
    ///
    /// # Panics
    /// When the request fails.
    pub fn metric(&self, member: usize, name: &str) -> f64 {
        let text = self.http(member, "/metrics").expect("metrics");
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map_or(0.0, |value| value.trim().parse().expect("a number"))
    }

    /// Fetches `path` from a member's metrics port and returns the body.
    ///
    /// # Errors
    /// When the request fails or the status is not 200.
    pub fn http(&self, member: usize, path: &str) -> Result<String> {
        let mut stream = TcpStream::connect(&self.metrics_addresses[member])?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        if !response.starts_with("HTTP/1.1 200") {
            bail!("{path}: {response}");
        }
        response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).context("no body")
    }
}

impl Deref for SecureCluster {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.processes
    }
}

impl DerefMut for SecureCluster {
    fn deref_mut(&mut self) -> &mut ProcessCluster {
        &mut self.processes
    }
}

/// The etcdctl flags for a CA and a client certificate.
pub fn credentials<'a>(ca: &'a str, files: &'a [String; 2]) -> [&'a str; 6] {
    ["--cacert", ca, "--cert", &files[0], "--key", &files[1]]
}
