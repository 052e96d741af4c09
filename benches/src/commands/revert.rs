//! Measures the time and memory of `quorate revert` and `quorate history`, also from the backup.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Parser;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_proto::Span;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_testkit::{Member, Process, Server, scratch_dir};

use crate::connection::Connection;
use crate::data::ValuePool;
use crate::figure::{self, Figure, QUORATE};
use crate::timed_command::measure;

const CLIENTS: usize = 64;
const NAMESPACES: u64 = 500;
/// The objects that come back with the namespace. Its pods have a controller, so they do not.
const CONFIG_MAPS: u64 = 200;

/// Measure reverts.
///
/// On one member with a file:// backup, delete a prefix and revert it from the history. On another, delete one of 500
/// namespaces with generated pods, compact, and revert it from the backup. On a third, look for that deletion.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    #[arg(env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Numbers of keys under the prefix
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    keys: Vec<u64>,
    /// Size of their values
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Pods of about 10 KB in the backup
    #[arg(long, default_value_t = 100_000)]
    pods: u64,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let values = ValuePool::random(args.value_bytes);
    for &keys in &args.keys {
        let site = Site::start(&args).await?;
        site.put_all((0..keys).map(|number| (format!("k/{number:09}"), values.get(number)))).await?;
        let revision = site.delete("k/").await? - 1;
        site.revert(&format!("{keys} keys from the history"), &format!("k/ --to-revision {revision}"))?;
        ensure!(site.count("k/").await? == keys, "keys are missing");
    }
    revert_namespace(&args).await?;
    find_deletion(&args).await
}

async fn revert_namespace(args: &Args) -> Result<()> {
    let (site, before) = delete_namespace(args).await?;
    let what = format!("a namespace from a backup of {} pods", args.pods);
    site.revert(&what, &format!("--kubernetes-namespace ns0 --to-revision {before}"))?;
    ensure!(site.count("/registry/configmaps/").await? == CONFIG_MAPS, "objects are missing");
    Ok(())
}

/// The first command makes the member replay its backup, and the others use the result.
async fn find_deletion(args: &Args) -> Result<()> {
    let (site, before) = delete_namespace(args).await?;
    let what = format!("deletions from a backup of {} pods", args.pods);
    site.run(&what, "history /registry/ --prefix --deletions --since @1")?;
    site.run("then a list of changes", "history /registry/ --prefix --since @1")?;
    site.run("then a namespace's pods", &format!("get /registry/pods/ns0/ --prefix --rev {before} --from-backup"))
}

/// Returns a member whose history no longer has the namespace, and the last revision with it.
async fn delete_namespace(args: &Args) -> Result<(Site, i64)> {
    // This takes so long that the member would close a connection that had sent nothing yet.
    let pods = ValuePool::pods(u64::MAX);
    let site = Site::start(args).await?;
    let object = |kind: &str| Bytes::from(format!(r#"{{"apiVersion":"v1","kind":"{kind}","metadata":{{}}}}"#));
    let pod = |number| (format!("/registry/pods/ns{}/{number}", number % NAMESPACES), pods.get(number));
    let config_map = |number| (format!("/registry/configmaps/ns0/{number}"), object("ConfigMap"));
    let namespace = ("/registry/namespaces/ns0".to_owned(), object("Namespace"));
    site.put_all((0..args.pods).map(pod).chain((0..CONFIG_MAPS).map(config_map)).chain([namespace])).await?;
    let before = site.delete("/registry/configmaps/ns0/").await? - 1;
    site.delete("/registry/pods/ns0/").await?;
    let revision = site.delete("/registry/namespaces/ns0").await?;
    site.connection.kv().compact(CompactionRequest { revision, physical: true }).await?;
    Ok((site, before))
}

struct Site {
    binary: PathBuf,
    port: u16,
    connection: Connection,
    _server: Process,
    dir: tempfile::TempDir,
}

impl Site {
    async fn start(args: &Args) -> Result<Self> {
        let binary = std::fs::canonicalize(&args.bin)?;
        let dir = scratch_dir()?;
        let member = Member::new(dir.path(), "m0")?;
        let mut command = Server::at(&binary).command();
        command.args(member.flags()).arg("--backup-revert-without-auth");
        command.arg(format!("--backup-url=file://{}/archive", dir.path().display()));
        let server = Process::start(command, member.log_path())?;
        let port = member.client.port();
        while measure(&binary, dir.path(), &format!("--endpoints 127.0.0.1:{port} get k")).is_err() {
            server.check_running()?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(Self { binary, port, connection: Connection::open(port).await?, _server: server, dir })
    }

    async fn put_all(&self, pairs: impl Iterator<Item = (String, Bytes)>) -> Result<()> {
        let put = async |(key, value): (String, Bytes)| {
            self.connection.kv().put(PutRequest { key: key.into(), value, ..PutRequest::default() }).await.map(drop)
        };
        Ok(stream::iter(pairs).map(put).buffer_unordered(CLIENTS).try_collect().await?)
    }

    /// Returns the revision.
    async fn delete(&self, prefix: &'static str) -> Result<i64> {
        let (key, range_end) = Span::Prefix.bounds(prefix);
        let response = self.connection.kv().delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await?;
        Ok(response.into_inner().header.context("no header")?.revision)
    }

    async fn count(&self, prefix: &'static str) -> Result<u64> {
        let (key, range_end) = Span::Prefix.bounds(prefix);
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        Ok(Connection::open(self.port).await?.kv().range(request).await?.into_inner().count.unsigned_abs())
    }

    fn revert(&self, what: &str, arguments: &str) -> Result<()> {
        self.run(what, &format!("revert --yes {arguments}"))
    }

    fn run(&self, what: &str, command: &str) -> Result<()> {
        let line = format!("--endpoints 127.0.0.1:{} {command}", self.port);
        let (elapsed, peak_kib) = measure(&self.binary, self.dir.path(), &line)?;
        figure::report(QUORATE, what, &[Figure::time("duration", elapsed), Figure::size("peak RSS", peak_kib << 10)])
    }
}
