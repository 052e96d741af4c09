//! A kube-apiserver and a controller manager on a named keyspace, with TLS, auth, autopilot, encryption and a backup.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_client::{Client, ConnectOptions, KeyspaceOptions, TlsOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_testkit::{Process, free_address, free_port};
use quorate_tests::kubernetes::kube_apiserver;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::conda_program;
use serde_json::{Value, json};

use crate::encryption::KEY_A;
use crate::slow::alone::kube_apiserver::start_apiserver;

const KEYSPACE: &str = "tenant";

pub struct ControlPlane {
    /// Connected as the keyspace's root.
    pub store: Client,
    url: String,
    quorate: Quorate,
    processes: Vec<Process>,
    cluster: SecureCluster,
}

impl ControlPlane {
    /// Returns `None` if a program is missing.
    pub async fn start() -> Option<Self> {
        let quorate = Quorate::find()?;
        let apiserver = kube_apiserver()?;
        let controller_manager = conda_program("kube-controller-manager")?;
        let endpoints = [(); 3].map(|()| format!("https://{}", free_address()));
        let cluster = start_cluster(&endpoints).await;
        let tls = TlsOptions::new().ca_file(cluster.file("ca.pem"));
        let tls = tls.identity(cluster.file("tenant.pem"), cluster.file("tenant.key"));
        let store =
            Client::connect(endpoints.clone(), ConnectOptions::new().tls(tls).timeout(WAIT_TIMEOUT)).await.unwrap();

        let provider = json!({ "aescbc": { "keys": [{ "name": "key1", "secret": "q".repeat(32) }] } });
        let encryption = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{ "resources": ["secrets"], "providers": [provider] }],
        });
        std::fs::write(cluster.file("encryption.json"), encryption.to_string()).unwrap();
        std::fs::write(cluster.file("tokens.csv"), "admin-token,admin,admin,system:masters\n").unwrap();
        let flags = [
            format!("--encryption-provider-config={}", cluster.file("encryption.json")),
            format!("--tls-cert-file={}", cluster.file("server.pem")),
            format!("--tls-private-key-file={}", cluster.file("server.key")),
            "--feature-gates=CBORServingAndStorage=true".to_owned(),
            "--event-ttl=1h".to_owned(),
        ];
        let port = free_port().unwrap();
        let processes = vec![start_apiserver(&apiserver, &cluster, &endpoints, "tenant", port, &flags)];
        let mut plane = Self { store, url: format!("https://127.0.0.1:{port}"), quorate, processes, cluster };
        plane.wait_for("/readyz", |_| true).await;
        plane.start_controllers(&controller_manager);
        Some(plane)
    }

    fn start_controllers(&mut self, binary: &Path) {
        let file = |name| self.cluster.file(name);
        let cluster = json!({ "server": self.url, "certificate-authority": file("ca.pem") });
        let kubeconfig = json!({
            "current-context": "test",
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
            "users": [{ "name": "admin", "user": { "token": "admin-token" } }],
            "clusters": [{ "name": "test", "cluster": cluster }],
        });
        std::fs::write(file("kubeconfig"), kubeconfig.to_string()).unwrap();
        let mut command = Command::new(binary);
        command.args(["--leader-elect=false", "--secure-port=0"]).args([
            format!("--kubeconfig={}", file("kubeconfig")),
            format!("--flex-volume-plugin-dir={}", file("flex")),
            format!("--service-account-private-key-file={}", file("root.key")),
        ]);
        self.processes.push(Process::start(command, file("controllers.log").into()).unwrap());
    }

    /// A response that is not JSON is returned as a string.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
        self.processes.iter().for_each(|process| process.check_running().unwrap());
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--request", method]);
        curl.args(["--cacert", &self.cluster.file("ca.pem"), "--header", "Authorization: Bearer admin-token"]);
        if let Some(body) = body {
            curl.args(["--header", "Content-Type: application/json", "--data", &body.to_string()]);
        }
        let output = curl.arg(format!("{}{path}", self.url)).output().expect("curl");
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{method} {path}: {}{text}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_str(&text).unwrap_or_else(|_| text.into()))
    }

    pub fn get(&self, path: &str) -> Value {
        self.request("GET", path, None).unwrap()
    }

    /// `path` ends with the new object's name.
    pub fn create(&self, path: &str, mut object: Value) -> Value {
        let (collection, name) = path.rsplit_once('/').unwrap();
        object["metadata"]["name"] = name.into();
        self.request("POST", collection, Some(&object)).unwrap()
    }

    pub fn replace(&self, path: &str, mut object: Value) {
        object["metadata"]["name"] = path.rsplit('/').next().into();
        self.request("PUT", path, Some(&object)).unwrap();
    }

    pub fn delete(&self, path: &str) -> Value {
        self.request("DELETE", path, None).unwrap()
    }

    pub async fn wait_for(&self, path: &str, holds: impl Fn(&Value) -> bool) {
        eventually(path, async || self.request("GET", path, None).is_ok_and(|object| holds(&object))).await;
    }

    pub async fn wait_until_gone(&self, path: &str) {
        let is_gone =
            async || self.request("GET", path, None).is_err_and(|error| error.to_string().contains("NotFound"));
        eventually(&format!("the deletion of {path}"), is_gone).await;
    }

    /// Runs `quorate revert` as the keyspace's root. Both results hold everything that it printed.
    pub fn revert(&self, arguments: &str) -> Result<String, String> {
        let mut command = self.quorate.command();
        command.args(["--endpoints", &self.cluster.endpoints().join(","), "--keyspace", KEYSPACE]);
        for (flag, file) in [("--cacert", "ca.pem"), ("--cert", "tenant.pem"), ("--key", "tenant.key")] {
            command.args([flag, &self.cluster.file(file)]);
        }
        let output = command.args(["--command-timeout=60s", "revert"]).args(arguments.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("$ quorate revert {arguments}\n{text}");
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}

async fn start_cluster(keyspace_urls: &[String]) -> SecureCluster {
    let mut cluster = SecureCluster::new(keyspace_urls.len(), "https");
    cluster.omit_initial_cluster();
    cluster.write(&cluster.ca.issue("server", &["127.0.0.1", "localhost"]), "server");
    for (common_name, file) in [("root", "root"), ("root", "client"), (&format!("root@{KEYSPACE}"), "tenant")] {
        cluster.write(&cluster.ca.issue(common_name, &[]), file);
    }
    let join: Vec<_> = (0..cluster.len()).map(|member| cluster.peer_url(member)).collect();
    for (member, url) in keyspace_urls.iter().enumerate() {
        let own = vec![
            format!("--join={}", join.join(",")),
            format!("--listen-keyspace-urls={KEYSPACE}={url}"),
            format!("--backup-url=file://{}", cluster.file("backup")),
            "--enable-auth".to_owned(),
            KEY_A.to_owned(),
        ];
        let flags = [cluster.client_flags("server"), cluster.peer_flags("server"), own].concat();
        cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    cluster.spawn_all();
    let admin = cluster.connect(cluster.endpoints(), None).await.with_timeout(WAIT_TIMEOUT);
    let is_healthy = async |name| {
        let status = admin.keyspace_status(name).await;
        status.is_ok_and(|status| status.replicas.len() == keyspace_urls.len() && status.state == "healthy")
    };
    eventually("a healthy cluster", async || is_healthy("default").await).await;
    admin.keyspace_create(KEYSPACE, KeyspaceOptions::new(), Some("secret")).await.unwrap();
    eventually("a healthy keyspace", async || is_healthy(KEYSPACE).await).await;
    cluster
}
