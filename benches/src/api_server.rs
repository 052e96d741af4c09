//! Passes generated pods through a real kube-apiserver, to get the bytes that Kubernetes stores for them.
//!
//! The server adds its own defaults, IDs and managed fields. The names, images and variables are still generated.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::poll_fn;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_testkit::{Process, free_port, program};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tower::Service;

use crate::cluster::{Cluster, Network, System};
use crate::connection::{Connection, wait_until_serving};
use crate::pods::pod;
use crate::space::{VERSIONS, Versions};
use crate::tls;

const START_TIMEOUT: Duration = Duration::from_secs(120);
const TOKEN: &str = "bench";

/// How the API server stores a pod.
#[derive(Clone, Copy, Debug)]
pub enum Encoding {
    /// As a built-in pod.
    Protobuf,
    /// As JSON, in a custom resource with the same fields.
    CustomResource,
}

/// A running API server and its store.
pub struct ApiServer {
    connection: Connection,
    _process: Process,
    store: Cluster,
}

impl ApiServer {
    /// Starts `binary` on one member of `system`, with their files in `dir`.
    pub async fn start(binary: &Path, system: &System, dir: &Path) -> Result<Self> {
        let store = Cluster::start_with(system, dir, 1, Network::Plain)?;
        wait_until_serving(&store, START_TIMEOUT).await?;
        let (credentials, _) = tls::generate(dir)?;
        std::fs::write(dir.join("tokens.csv"), format!("{TOKEN},admin,1,system:masters\n"))?;
        let port = free_port()?;
        let mut command = program(&std::path::absolute(binary)?);
        command.current_dir(dir).args([
            &format!("--etcd-servers=http://127.0.0.1:{}", store.client_ports()[0]),
            &format!("--secure-port={port}"),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--tls-cert-file=cert.pem",
            "--tls-private-key-file=key.pem",
            "--token-auth-file=tokens.csv",
            "--disable-admission-plugins=ServiceAccount",
            "--service-account-issuer=https://kubernetes.example",
            "--service-account-key-file=cert.pem",
            "--service-account-signing-key-file=key.pem",
        ]);
        let process = Process::start(command, dir.join("kube-apiserver.log"))?;
        let get = async |path: &str| {
            let connection = Connection::open_with(port, Some(&credentials)).await?;
            send(&connection, "GET", path, &Value::Null).await.map(|()| connection)
        };
        let wait_for = async |path: &str| loop {
            process.check_running()?;
            match get(path).await {
                Ok(connection) => return anyhow::Ok(connection),
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        };
        let connection = timeout(START_TIMEOUT, wait_for("/api/v1/namespaces/default")).await??;
        send(&connection, "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition()).await?;
        timeout(START_TIMEOUT, wait_for("/apis/bench.example/v1/pods")).await??;
        Ok(Self { connection, _process: process, store })
    }

    /// Creates `count` pods and updates their status, and returns each stored version.
    pub async fn stored_pods(&self, count: u64, encoding: Encoding) -> Result<Versions> {
        let (root, api_version, prefix) = match encoding {
            Encoding::Protobuf => ("api", "v1", "/registry/pods"),
            Encoding::CustomResource => ("apis", "bench.example/v1", "/registry/bench.example/pods"),
        };
        let collection = format!("/{root}/{api_version}/namespaces/default/pods");
        let mut kv = Connection::open(self.store.client_ports()[0]).await?.kv();
        let mut versions = vec![Vec::<(Bytes, Bytes)>::new(); VERSIONS as usize];
        for number in 0..count {
            for (updates, version) in (0..).zip(&mut versions) {
                let mut object: Value = serde_json::from_slice(&pod(number, updates).1)?;
                let name = object["metadata"]["name"].as_str().context("no name")?.to_owned();
                if updates == 0 {
                    object["apiVersion"] = api_version.into();
                    let metadata = object["metadata"].as_object_mut().context("no metadata")?;
                    metadata.retain(|field, _| !["namespace", "uid", "managedFields"].contains(&field.as_str()));
                    let path = format!("{collection}?fieldManager=kube-controller-manager");
                    send(&self.connection, "POST", &path, &object).await?;
                } else {
                    let path = format!("{collection}/{name}/status?fieldManager=kubelet");
                    send(&self.connection, "PATCH", &path, &json!({ "status": object["status"] })).await?;
                }
                let request = RangeRequest { key: format!("{prefix}/default/{name}").into(), ..Default::default() };
                let stored = kv.range(request).await?.into_inner().kvs.pop().context("the pod was not stored")?;
                version.push((stored.key, stored.value));
            }
        }
        Ok(Versions(versions))
    }
}

fn definition() -> Value {
    json!({
        "metadata": { "name": "pods.bench.example" },
        "spec": {
            "group": "bench.example",
            "names": { "kind": "Pod", "plural": "pods" },
            "scope": "Namespaced",
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": { "status": {} },
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            }],
        },
    })
}

async fn send(connection: &Connection, method: &str, path: &str, body: &Value) -> Result<()> {
    let request = http::Request::builder()
        .method(method)
        .uri(format!("{}{}", connection.origin(), path.trim_start_matches('/')))
        .header("authorization", format!("Bearer {TOKEN}"))
        .header("content-type", if method == "PATCH" { "application/merge-patch+json" } else { "application/json" })
        .body(tonic::body::Body::new(if body.is_null() { String::new() } else { body.to_string() }))?;
    let mut connection = connection.clone();
    poll_fn(|context| connection.poll_ready(context)).await?;
    let (head, body) = connection.call(request).await?.into_parts();
    let body = http_body_util::BodyExt::collect(body).await?.to_bytes();
    ensure!(head.status.is_success(), "{method} {path}: {}", String::from_utf8_lossy(&body));
    Ok(())
}
