//! The cost of holding a data set, and of saving, reopening and copying it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, RangeRequest};
use quorate_testkit::{Member, Process};
use tokio::time::{Instant, sleep};

use super::fixture::Fixture;
use crate::connection::Connection;
use crate::figure::Figure;
use crate::{cluster, timed_command};

pub async fn memory(fixture: &Fixture) -> Result<Vec<Figure>> {
    sleep(fixture.options.settle).await;
    let mut figures = vec![Figure::size("RSS empty", fixture.empty_rss_bytes)];
    figures.extend(fixture.usage("loaded")?);
    figures.push(Figure::size("peak RSS", fixture.cluster.peak_rss_bytes()?));
    Ok(figures)
}

pub async fn restart(fixture: &mut Fixture) -> Result<Vec<Figure>> {
    let start = Instant::now();
    fixture.restart().await?;
    let figures =
        vec![Figure::time("until the first read", start.elapsed()), Figure::size("RSS", fixture.rss_bytes()?)];
    let (count, _) = fixture.count(&fixture.connect(0).await?).await?;
    ensure!(count == fixture.data.keys, "{count} keys remain after the restart");
    Ok(figures)
}

/// Adds an empty learner to a single member, and times it from its start until it serves the last key that was loaded.
pub async fn catch_up(fixture: &Fixture) -> Result<Vec<Figure>> {
    let connection = fixture.connect(0).await?;
    let mut cluster = ClusterClient::with_origin(connection.clone(), connection.origin());
    let (_, revision) = fixture.count(&connection).await?;
    let learner = Member::new(&fixture.dir.0, "learner")?;
    let add = MemberAddRequest { peer_urls: vec![learner.peer_url()], is_learner: true };
    let added = cluster.member_add(add).await?.into_inner();
    let id = added.member.context("the response names no member")?.id;
    let peers = added.members.iter().map(|member| {
        format!("{}={}", if member.id == id { &learner.name } else { &member.name }, member.peer_urls.concat())
    });
    let peers = format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(","));

    let start = Instant::now();
    let mut command = fixture.system.command(&learner.flags());
    command.args([&peers, "--initial-cluster-state=existing"]);
    let process = Process::start(command, learner.log_path())?;
    // A learner serves only serializable reads, and rejects one at a revision that it has not applied.
    let key = fixture.data.key(fixture.data.keys - 1);
    let request = RangeRequest { key, revision, serializable: true, ..Default::default() };
    let read = async || anyhow::Ok(Connection::open(learner.client.port()).await?.kv().range(request.clone()).await?);
    while !read().await.is_ok_and(|response| response.get_ref().count == 1) {
        process.check_running()?;
        fixture.cluster.check_alive()?;
        sleep(Duration::from_millis(10)).await;
    }
    let time = start.elapsed();
    let peak_bytes = cluster::peak_rss_bytes(&process)?.max(fixture.cluster.peak_rss_bytes()?);
    cluster.member_remove(MemberRemoveRequest { id }).await?;
    Ok(vec![Figure::time("duration", time), Figure::size("peak RSS", peak_bytes)])
}

/// etcd has no figures, because another program restores its snapshots.
pub fn restore(fixture: &Fixture) -> Result<Vec<Figure>> {
    if !fixture.system.is_quorate() {
        return Ok(Vec::new());
    }
    let dir = tempfile::tempdir_in(&fixture.dir.0)?;
    let run = |line: &str| timed_command::measure(&fixture.system.binary, dir.path(), line);
    let (saving, _) = run(&format!("--endpoints 127.0.0.1:{} snapshot save file", fixture.cluster.client_ports()[0]))?;
    let (restoring, peak_kib) = run("snapshot restore file --data-dir restored")?;
    Ok(vec![Figure::time("save", saving), Figure::time("restore", restoring), Figure::size("peak RSS", peak_kib << 10)])
}
