//! Vault, Traefik and SeaweedFS run on a three-member cluster with TLS and auth, through a leader failure.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use quorate_client::GetOptions;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_testkit::{Process, free_address, free_port};
use quorate_tests::http;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::conda_program;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Starts a program in the cluster's directory with a clean environment, so that proxy settings do not leak in.
fn start(binary: &Path, cluster: &SecureCluster, name: &str, arguments: &[String]) -> Process {
    let dir = cluster.dir();
    let mut command = Command::new(binary);
    command.env_clear().env("HOME", dir).env("TMPDIR", dir).current_dir(dir).args(arguments);
    Process::start(command, dir.join(format!("{name}.log"))).expect(name)
}

/// Retries a request, in the format of [`http::request`], until it succeeds with `expected` in the body. Returns the
/// body.
async fn expect(address: &str, request: &str, expected: &str) -> String {
    eventually(&format!("{expected:?} from {request}"), async || match http::request(address, request).await {
        Ok(response) if response.status.starts_with("HTTP/1.1 2") && response.body.contains(expected) => {
            Ok(response.body)
        }
        response => Err(response),
    })
    .await
}

async fn kill_leader(cluster: &mut SecureCluster) {
    let leader = cluster.wait_leader().await;
    cluster.kill9(leader);
}

/// Starts Vault and returns its address and process.
fn start_vault(binary: &Path, cluster: &SecureCluster, name: &str) -> (String, Process) {
    let [address, peer_address] = [(); 2].map(|()| free_address());
    let text = format!(
        r#"
storage "etcd" {{
  etcd_api = "v3"
  ha_enabled = "true"
  address = "{endpoints}"
  username = "root"
  password = "secret"
  tls_ca_file = "{ca}"
  tls_cert_file = "{cert}"
  tls_key_file = "{key}"
}}
listener "tcp" {{
  address = "{address}"
  cluster_address = "{peer_address}"
  tls_disable = true
}}
api_addr = "http://{address}"
cluster_addr = "https://{peer_address}"
disable_mlock = true
"#,
        endpoints = cluster.endpoints().join(","),
        ca = cluster.file("ca.pem"),
        cert = cluster.file("client.pem"),
        key = cluster.file("client.key"),
    );
    let config = cluster.file(&format!("{name}.hcl"));
    std::fs::write(&config, text).expect("a file");
    let process = start(binary, cluster, name, &["server".to_owned(), format!("-config={config}")]);
    (address, process)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vaults_standby_takes_over_with_all_secrets() {
    let Some(binary) = conda_program("vault") else { return };
    let mut cluster = SecureCluster::with_users().await;
    let [one, two] = ["one", "two"].map(|name| start_vault(&binary, &cluster, name));

    // As `vault operator init` and `vault operator unseal` do.
    let init = r#"PUT /v1/sys/init {"secret_shares":1,"secret_threshold":1}"#;
    let init: serde_json::Value = serde_json::from_str(&expect(&one.0, init, "root_token").await).expect("JSON");
    let [key, token] = [&init["keys"][0], &init["root_token"]].map(|value| value.as_str().expect("a string"));
    for (address, _) in [&one, &two] {
        expect(address, &format!(r#"PUT /v1/sys/unseal {{"key":"{key}"}}"#), r#""sealed":false"#).await;
    }

    let request = |method: &str, path: &str, body: &str| format!("{method} /v1/{path} @X-Vault-Token={token} {body}");
    let engine = r#"{"type":"kv","options":{"version":"2"}}"#;
    expect(&one.0, &request("POST", "sys/mounts/secret", engine), "").await;
    for number in 0..20 {
        if number == 10 {
            kill_leader(&mut cluster).await;
        }
        let body = format!(r#"{{"data":{{"value":"secret {number}"}}}}"#);
        expect(&one.0, &request("POST", &format!("secret/data/{number}"), &body), "").await;
    }

    let health = http::request(&one.0, "GET /v1/sys/health").await.expect("a response");
    let is_active = health.status.contains("200");
    let (active, (standby, _process)) = if is_active { (one, two) } else { (two, one) };
    drop(active);
    for number in 0..20 {
        let read = request("GET", &format!("secret/data/{number}"), "");
        expect(&standby, &read, &format!(r#""secret {number}""#)).await;
    }
}

/// Starts an HTTP server that responds with `backend` to every request.
async fn start_backend() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nConnection: close\r\n\r\nbackend";
            // Errors are ignored, because the test retries its requests.
            if stream.read_buf(&mut Vec::<u8>::with_capacity(4096)).await.is_ok() {
                let _ = stream.write_all(response).await;
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traefik_follows_the_routes_in_the_store() {
    let Some(binary) = conda_program("traefik") else { return };
    let mut cluster = SecureCluster::with_users().await;
    let client = cluster.connect(cluster.endpoints(), Some(("root", "secret"))).await.with_timeout(WAIT_TIMEOUT);
    let rule = "traefik/http/routers/r/rule";
    let backend = format!("http://{}", start_backend().await);
    for (key, value) in [
        (rule, "Path(`/one`)"),
        ("traefik/http/routers/r/entryPoints/0", "web"),
        ("traefik/http/routers/r/service", "s"),
        ("traefik/http/services/s/loadBalancer/servers/0/url", backend.as_str()),
    ] {
        client.put(key, value, None).await.expect("a setting");
    }

    let address = free_address();
    let endpoints: Vec<_> = (0..cluster.len()).map(|member| cluster.client_address(member)).collect();
    let arguments = [
        "--global.checknewversion=false".to_owned(),
        format!("--entrypoints.web.address={address}"),
        format!("--providers.etcd.endpoints={}", endpoints.join(",")),
        "--providers.etcd.username=root".to_owned(),
        "--providers.etcd.password=secret".to_owned(),
        format!("--providers.etcd.tls.ca={}", cluster.file("ca.pem")),
        format!("--providers.etcd.tls.cert={}", cluster.file("client.pem")),
        format!("--providers.etcd.tls.key={}", cluster.file("client.key")),
    ];
    let _process = start(&binary, &cluster, "traefik", &arguments);
    expect(&address, "GET /one", "backend").await;

    client.put(rule, "Path(`/two`)", None).await.expect("a rule");
    expect(&address, "GET /two", "backend").await;
    let old = http::request(&address, "GET /one").await.expect("a response");
    assert!(old.status.contains("404"), "{old:?}");

    kill_leader(&mut cluster).await;
    let client = cluster.connect_to_survivor().await.with_timeout(WAIT_TIMEOUT);
    client.put(rule, "Path(`/three`)", None).await.expect("a rule");
    expect(&address, "GET /three", "backend").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seaweedfs_keeps_its_directories_in_the_store() {
    let Some(binary) = conda_program("weed") else { return };
    let mut cluster = SecureCluster::with_users().await;
    let client = cluster.connect(cluster.endpoints(), Some(("root", "secret"))).await.with_timeout(WAIT_TIMEOUT);
    let endpoints: Vec<_> = (0..cluster.len()).map(|member| cluster.client_address(member)).collect();
    let text = format!(
        r#"
[etcd]
enabled = true
servers = "{servers}"
key_prefix = "seaweedfs."
timeout = "3s"
username = "root"
password = "secret"
tls_ca_file = "{ca}"
tls_client_crt_file = "{cert}"
tls_client_key_file = "{key}"
"#,
        servers = endpoints.join(","),
        ca = cluster.file("ca.pem"),
        cert = cluster.file("client.pem"),
        key = cluster.file("client.key"),
    );
    std::fs::write(cluster.dir().join("filer.toml"), text).expect("a file");

    let [port, master_port] = [(); 2].map(|()| free_port().expect("a port"));
    let mut arguments = vec![
        "server".to_owned(),
        "-filer".to_owned(),
        "-master.telemetry=false".to_owned(),
        "-ip=127.0.0.1".to_owned(),
        format!("-dir={}", cluster.dir().display()),
        format!("-filer.port={port}"),
        format!("-master.port={master_port}"),
        // By default the socket would be left behind in `/tmp`.
        "-filer.localSocket=filer.sock".to_owned(),
    ];
    for option in ["filer.port.grpc", "master.port.grpc", "volume.port", "volume.port.grpc"] {
        arguments.push(format!("-{option}={}", free_port().expect("a port")));
    }
    let _process = start(&binary, &cluster, "weed", &arguments);
    let filer = format!("127.0.0.1:{port}");
    // Uploads time out until the filer has found its master, and it may complete them much later. They must not land
    // in the directory that is deleted below.
    expect(&filer, "PUT /probe first", "").await;
    for number in 0..20 {
        expect(&filer, &format!("PUT /files/{number} file {number}"), "").await;
    }
    let list = expect(&filer, "GET /files/ @Accept=application/json", "").await;
    assert_eq!(list.matches(r#""FullPath""#).count(), 20, "{list}");
    let stored = async || client.get("seaweedfs./files", GetOptions::new().prefix()).await.expect("a read");
    assert_eq!(stored().await.count, 20);

    kill_leader(&mut cluster).await;
    expect(&filer, "GET /files/7", "file 7").await;
    expect(&filer, "DELETE /files?recursive=true", "").await;
    let left = stored().await;
    assert_eq!(left.count, 0, "{left:?}");
}
