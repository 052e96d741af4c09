//! A member beside one of a release older than 0.4.0, which a stand-in plays.

use crate::cluster::{configs, start};
use prost::Message;
use quorate_node::{Config, EngineKind, Error, InitialClusterState, Node};
use quorate_proto::peer as pb;
use std::io;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// How 0.2.0 and 0.3.0 reject an unknown request about keyspaces, and how 0.1.0 rejects any unknown request.
const OLD_REJECTIONS: [&str; 2] = ["etcdserver: not capable", "request type is not supported by this version"];

const ADVICE: &str = "runs a release older than 0.4.0, and the upgrade goes through 0.4.0";

async fn read_frame<M: Message + Default>(stream: &mut TcpStream) -> io::Result<M> {
    let mut body = vec![0; stream.read_u32_le().await? as usize];
    let _checksum = stream.read_u32_le().await?;
    stream.read_exact(&mut body).await?;
    Ok(M::decode(&body[..])?)
}

async fn write_frame(stream: &mut TcpStream, message: impl Message) -> io::Result<()> {
    let body = message.encode_to_vec();
    let header = [body.len() as u32, crc32c::crc32c(&body)].map(u32::to_le_bytes).concat();
    stream.write_all(&[header, body].concat()).await
}

/// Describes the cluster with `info`, and fails every other request with `rejection`.
async fn serve(mut stream: TcpStream, info: pb::ClusterInfoReply, rejection: &str) -> io::Result<()> {
    let mut preface = [0; 8];
    stream.read_exact(&mut preface).await?;
    let hello: pb::Hello = read_frame(&mut stream).await?;
    stream.write_all(&preface).await?;
    write_frame(&mut stream, pb::HelloReply { cluster_id: hello.cluster_id, ..Default::default() }).await?;
    loop {
        let request: pb::Request = read_frame(&mut stream).await?;
        let kind = match request.kind {
            Some(pb::request::Kind::ClusterInfo(_)) => pb::response::Kind::ClusterInfo(info.clone()),
            _ => pb::response::Kind::Failure(pb::Failure { code: 0, text: rejection.into() }),
        };
        write_frame(&mut stream, pb::Response { id: request.id, kind: Some(kind), ..Default::default() }).await?;
    }
}

/// Starts `config` while the stand-in listens at `url`.
async fn start_beside(
    config: &Config,
    url: &str,
    info: pb::ClusterInfoReply,
    rejection: &'static str,
) -> Result<Node, Error> {
    let listener = TcpListener::bind(url.trim_start_matches("http://")).await.unwrap();
    let mut connections = JoinSet::new();
    let mut starting = Box::pin(Node::start(config.clone()));
    loop {
        tokio::select! {
            outcome = &mut starting => return outcome,
            accepted = listener.accept() => connections.spawn(serve(accepted.unwrap().0, info.clone(), rejection)),
        };
    }
}

/// Two members with the key `k`, both stopped.
async fn stopped_cluster(dir: &Path) -> Vec<Config> {
    let configs = configs(dir, &[EngineKind::Redb; 2]);
    let nodes = start(&configs).await;
    nodes[0].db().put("k", "v").await.unwrap();
    futures::future::join_all(nodes.iter().map(Node::shutdown)).await;
    configs
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_does_not_start_beside_an_old_one_and_keeps_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let configs = stopped_cluster(dir.path()).await;
        let url = &configs[1].listen_peer_urls[0];
        let forced = Config { force_new_cluster: true, ..configs[0].clone() };
        for config in [&configs[0], &forced] {
            for rejection in OLD_REJECTIONS {
                let error =
                    start_beside(config, url, Default::default(), rejection).await.map(drop).unwrap_err().to_string();
                assert!(error.contains(&format!("at {url} {ADVICE}")), "{error}");
            }
        }

        let nodes = start(&configs).await;
        assert_eq!(nodes[0].members(true).await.unwrap().body.len(), 2);
        assert_eq!(nodes[0].db().get("k").await.unwrap().unwrap().value, "v");
        futures::future::join_all(nodes.iter().map(Node::shutdown)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_that_is_down_starting_failing_or_current_is_not_taken_for_old() {
        let dir = tempfile::tempdir().unwrap();
        let configs = stopped_cluster(dir.path()).await;
        let url = &configs[1].listen_peer_urls[0];
        start_beside(&configs[0], url, Default::default(), "the disk has failed").await.unwrap().shutdown().await;

        let silent = TcpListener::bind(url.trim_start_matches("http://")).await.unwrap();
        let hurried = Config { election_timeout: Config::default().election_timeout, ..configs[0].clone() };
        Node::start(hurried).await.unwrap().shutdown().await;
        drop(silent);

        let beside_stopped = Node::start(configs[0].clone()).await.unwrap();
        let beside_running = Node::start(configs[1].clone()).await.unwrap();
        tokio::join!(beside_stopped.shutdown(), beside_running.shutdown());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_does_not_join_an_old_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = configs(dir.path(), &[EngineKind::Redb; 2]).remove(0);
    let url = config.initial_cluster[1].1.clone();
    config.initial_cluster_state = InitialClusterState::Existing;
    let members = vec![
        pb::ClusterMember { id: 1, peer_urls: config.listen_peer_urls.clone(), ..Default::default() },
        pb::ClusterMember { id: 2, peer_urls: vec![url.clone()], started: true, ..Default::default() },
    ];
    let info = pb::ClusterInfoReply { cluster_id: 7, members, confirmed: true, ..Default::default() };
    let error = start_beside(&config, &url, info, OLD_REJECTIONS[0]).await.map(drop).unwrap_err().to_string();
    assert!(error.contains(ADVICE), "{error}");
    assert!(!config.data_dir.join("IDENTITY").exists());
}
