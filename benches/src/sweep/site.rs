//! The cluster on which one row runs, and the values that its steps can refer to.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_client::{Client, ConnectOptions};
use quorate_proto::etcdserverpb::{AuthenticateResponse, RangeRequest};
use quorate_testkit::scratch_dir;
use tempfile::TempDir;

use super::meter::{Cost, Meter};
use super::row::{Action, DbCall, Row, Step};
use super::{call, command};
use crate::cluster::{Cluster, CpuTime, Network, System};
use crate::connection::{Connection, find_leader, wait_until_serving};
use crate::data::{Data, Layout, ValuePool};

/// Long enough for etcd to open many gigabytes, or to list them.
const PATIENCE: Duration = Duration::from_secs(600);
const SMALL_VALUE_BYTES: usize = 256;
/// Timed calls are made one at a time. Others overlap, to save time.
const PREPARATIONS_IN_FLIGHT: usize = 16;

/// What the keys hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Values {
    /// 256 random bytes
    Small,
    /// About 10 KB of JSON
    Pods,
}

impl Values {
    pub fn name(self) -> &'static str {
        match self {
            Values::Small => "small",
            Values::Pods => "pods",
        }
    }
}

/// A running cluster with a row's data.
pub struct Site {
    pub cluster: Cluster,
    pub system: System,
    pub data: Data,
    /// The index of the leader, to which all calls go.
    pub leader: usize,
    /// The revision after the data was last loaded.
    pub revision: i64,
    /// Sent with every gRPC and gateway call.
    pub token: Option<String>,
    values: ValuePool,
    size: u64,
    /// The first response to each call of the last gRPC step.
    replies: Vec<Bytes>,
    meter: Option<Meter>,
    /// As in [`Meter::start`].
    settles: bool,
    /// After `cluster`, so that the members are killed first.
    dir: TempDir,
}

impl Site {
    /// `size` is the number of small keys. Without `values`, the cluster stays empty.
    pub async fn start(system: &System, row: &Row, values: Option<Values>, size: u64, settles: bool) -> Result<Site> {
        let dir = scratch_dir()?;
        let mut system = system.clone();
        if row.has_backup {
            system.args.push(format!("--backup-url={}", archive_url(dir.path())));
            system.args.push("--backup-revert-without-auth".to_owned());
        }
        let cluster = Cluster::start_with(&system, dir.path(), row.members, Network::Plain)?;
        wait_until_serving(&cluster, PATIENCE).await?;
        let (keys, pool) = match values {
            Some(Values::Pods) => (size.div_ceil(10), ValuePool::pods(size.div_ceil(10))),
            Some(Values::Small) | None => (size, ValuePool::random_for(size, SMALL_VALUE_BYTES)),
        };
        let mut site = Site {
            leader: find_leader(&cluster).await?,
            cluster,
            system,
            data: Data { keys, value_bytes: SMALL_VALUE_BYTES, layout: Layout::Kubernetes },
            revision: 1,
            token: None,
            values: pool,
            size,
            replies: Vec::new(),
            meter: None,
            settles,
            dir,
        };
        if values.is_some() {
            site.load(0).await.context("loading the keys")?;
        }
        Ok(site)
    }

    /// Runs the row's steps, and returns the cost of the timed one.
    pub async fn measure(mut self, row: &Row) -> Result<Cost> {
        for (index, step) in row.preparation.iter().enumerate() {
            self.run(step, false).await.with_context(|| format!("in preparation {}", index + 1))?;
        }
        self.run(&row.timed, true).await?;
        self.meter.take().context("the script did not start the meter")?.finish(&self.cluster).await
    }

    /// Starts to measure. A timed script calls this when it has prepared what it needs.
    pub async fn start_meter(&mut self) -> Result<()> {
        self.meter = Some(Meter::start(&self.cluster, self.settles).await?);
        Ok(())
    }

    async fn run(&mut self, step: &Step, is_timed: bool) -> Result<()> {
        let count = step.count(self.size);
        let requests = |request: fn(At<'_>) -> serde_json::Value| (0..count).map(|n| request(self.at(n))).collect();
        match step.action {
            Action::Grpc(method, request) => {
                let calls = call::Grpc::prepare(self, method, requests(request)).await?;
                self.start_meter_if(is_timed).await?;
                self.replies = calls.run(if is_timed { 1 } else { PREPARATIONS_IN_FLIGHT }).await?;
            }
            Action::Gateway(route, method, request) => {
                let calls = call::Gateway::prepare(self, route, method, requests(request))?;
                self.start_meter_if(is_timed).await?;
                calls.run().await?;
            }
            Action::Command(line) => {
                command::write_inputs(self)?;
                self.start_meter_if(is_timed).await?;
                for n in 0..count {
                    let cpu = command::run(self.at(n), line).await?;
                    self.charge(cpu);
                }
            }
            Action::Db(call) => self.run_db(call, count, is_timed).await?,
            Action::Script(script) => script(self, count).await?,
        }
        Ok(())
    }

    async fn run_db(&mut self, call: DbCall, count: u64, is_timed: bool) -> Result<()> {
        let db = Client::connect([self.endpoint()], ConnectOptions::new().timeout(PATIENCE)).await?.db();
        self.start_meter_if(is_timed).await?;
        let before = CpuTime::of_this_process()?;
        for n in 0..count {
            call(&db, self.at(n)).await?;
        }
        self.charge(CpuTime::of_this_process()?.since(before));
        Ok(())
    }

    async fn start_meter_if(&mut self, is_timed: bool) -> Result<()> {
        if is_timed { self.start_meter().await } else { Ok(()) }
    }

    fn charge(&mut self, client_cpu: Duration) {
        if let Some(meter) = &mut self.meter {
            meter.client_cpu += client_cpu;
        }
    }

    /// Writes every key, with `lease` unless that is 0.
    pub async fn load(&mut self, lease: i64) -> Result<()> {
        let connection = self.connect().await?;
        self.data.load(&connection, &self.values, lease).await?;
        let response = connection.kv().range(RangeRequest { key: "probe".into(), ..Default::default() }).await?;
        self.revision = response.into_inner().header.unwrap_or_default().revision;
        Ok(())
    }

    /// Kills the members, which empties their caches but not the kernel's, and waits until they serve again.
    pub async fn restart(&mut self) -> Result<()> {
        self.cluster.restart();
        wait_until_serving(&self.cluster, PATIENCE).await?;
        self.leader = find_leader(&self.cluster).await?;
        Ok(())
    }

    /// Sends the token from the last step, which was a login, with all later calls.
    pub fn use_token(&mut self) {
        self.token = Some(self.at(0).reply::<AuthenticateResponse>().token);
    }

    pub async fn connect(&self) -> Result<Connection> {
        self.connect_to(self.leader).await
    }

    pub async fn connect_to(&self, member: usize) -> Result<Connection> {
        Connection::open(self.cluster.client_ports()[member]).await
    }

    /// The leader's address.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.cluster.client_ports()[self.leader])
    }

    /// The working directory of commands.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn at(&self, n: u64) -> At<'_> {
        At { site: self, n }
    }
}

pub fn archive_url(dir: &Path) -> String {
    format!("file://{}/archive", dir.display())
}

/// One repetition of a step.
#[derive(Clone, Copy)]
pub struct At<'a> {
    pub site: &'a Site,
    /// Counts from 0.
    pub n: u64,
}

impl At<'_> {
    /// A key of the data.
    pub fn key(self) -> Bytes {
        self.site.data.key(self.n % self.site.data.keys)
    }

    /// A value like those of the data, but not the one that [`At::key`] has.
    pub fn value(self) -> Bytes {
        self.site.values.get(self.n + 1)
    }

    /// The prefix of the data.
    pub fn prefix(self) -> Bytes {
        self.site.data.range().start
    }

    /// A name for a user, a role, a lock or a keyspace.
    pub fn name(self) -> String {
        format!("name-{}", self.n)
    }

    /// The ID of a lease.
    pub fn lease(self) -> i64 {
        self.n as i64 + 1
    }

    /// The response to the same repetition of the last gRPC step.
    pub fn reply<M: prost::Message + Default>(self) -> M {
        let replies = &self.site.replies;
        M::decode(replies[self.n as usize % replies.len()].clone())
            .expect("the row names the type of its last response")
    }
}
