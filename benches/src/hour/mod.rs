//! Runs the load of a large Kubernetes cluster for a long time, beside the work that a real store also has to do.
//!
//! The run has twelve periods. Each begins with a compaction of what is older than the previous one, and some have an
//! [`Event`] in their first half. A lost watch or a stopped member fails the run.

mod chart;
mod record;

use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, StatusRequest};
use quorate_proto::quorate_v1::MemberReportRequest;
use quorate_proto::quorate_v1::diagnostics_client::DiagnosticsClient;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};

use crate::cluster::{Cluster, MEMBERS};
use crate::connection::{Connection, open_if_serving};
use crate::control_plane::{ControlPlane, list_all_pods};
use crate::scenarios::files::allocated_bytes;
pub use chart::svg;
use record::{Event, Record, Sample};

const PERIODS: u32 = 12;
const SAMPLES_PER_PERIOD: u32 = 30;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Each event, with the period that has it.
const EVENTS: [(u32, Event); 5] = [
    (1, Event::FullList),
    (3, Event::KilledLeader),
    (5, Event::ReplacedMember),
    (8, Event::FullList),
    (10, Event::FullList),
];

struct Run<'a> {
    cluster: RefCell<&'a mut Cluster>,
    plane: &'a ControlPlane,
    start: Instant,
    period: Duration,
    record: RefCell<Record>,
}

/// Runs the load of `nodes` for `length`.
pub async fn run(cluster: &mut Cluster, plane: &ControlPlane, nodes: u64, length: Duration) -> Result<Record> {
    plane.add_nodes(nodes).await?;
    let start = Instant::now();
    let record = RefCell::new(Record::new(length));
    let run = Run { cluster: RefCell::new(cluster), plane, start, period: length / PERIODS, record };
    let work = async {
        let write =
            plane.write_on_schedule(nodes, length, |due| run.record.borrow_mut().add_write(due - start, due.elapsed()));
        tokio::try_join!(write, run.compact_each_period(), run.cause_events()).map(drop)
    };
    let watch_lag = tokio::select! {
        lag = plane.beside_readers(work) => lag?,
        Err(error) = run.sample() => return Err(error),
    };
    let mut record = run.record.into_inner();
    record.watch_lag = watch_lag;
    record.failed_calls = plane.endpoints.failed_calls();
    Ok(record)
}

impl Run<'_> {
    async fn note(&self, event: Event, work: impl Future<Output = Result<()>>) -> Result<()> {
        let began = self.start.elapsed();
        work.await.context(event.name())?;
        self.add_event(event, began..self.start.elapsed());
        Ok(())
    }

    fn add_event(&self, event: Event, span: Range<Duration>) {
        eprintln!("{:.0?}: {} took {:.1?}", span.start, event.name(), span.end - span.start);
        self.record.borrow_mut().events.push((event, span));
    }

    async fn compact_each_period(&self) -> Result<()> {
        let mut previous = self.plane.revision();
        for period in 1..PERIODS {
            sleep_until(self.start + self.period * period).await;
            // Read before the compaction, so that a slow one does not shorten the history that the next one leaves.
            let revision = std::mem::replace(&mut previous, self.plane.revision());
            self.note(Event::Compaction, self.plane.compact_to(revision)).await?;
        }
        Ok(())
    }

    async fn cause_events(&self) -> Result<()> {
        for (period, event) in EVENTS {
            sleep_until(self.start + self.period * period + self.period / 3).await;
            match event {
                Event::FullList => self.note(event, self.list()).await?,
                Event::KilledLeader => self.note(event, self.kill_leader()).await?,
                Event::ReplacedMember => self.note(event, self.replace_follower()).await?,
                Event::Compaction | Event::Base => unreachable!("not in EVENTS"),
            }
        }
        Ok(())
    }

    /// Decodes on a thread with a low priority, because a real client would not take the members' cores.
    async fn list(&self) -> Result<()> {
        let port = self.cluster.borrow().client_ports()[0];
        let credentials = self.cluster.borrow().credentials.clone();
        let list = async move { list_all_pods(&Connection::open_with(port, credentials.as_ref()).await?).await };
        let on_thread = || {
            rustix::process::nice(19)?;
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(list)
        };
        spawn_blocking(on_thread).await?
    }

    /// The leader's position, and each member's ID.
    async fn roles(&self) -> Result<(usize, Vec<u64>)> {
        let mut ids = Vec::new();
        let mut leader = 0;
        for position in 0..MEMBERS {
            let connection = self.wait_until_serving(position).await?;
            let status = connection.maintenance().status(StatusRequest {}).await?.into_inner();
            ids.push(status.header.context("no header")?.member_id);
            leader = status.leader;
        }
        Ok((ids.iter().position(|id| *id == leader).context("no leader")?, ids))
    }

    async fn wait_until_serving(&self, position: usize) -> Result<Connection> {
        let port = self.cluster.borrow().client_ports()[position];
        let credentials = self.cluster.borrow().credentials.clone();
        let deadline = Instant::now() + self.patience();
        loop {
            match open_if_serving(port, credentials.as_ref()).await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    /// How long a member may take to catch up.
    fn patience(&self) -> Duration {
        (self.period * 3).max(Duration::from_secs(120))
    }

    /// It starts again after a tenth of a period.
    async fn kill_leader(&self) -> Result<()> {
        let (leader, _) = self.roles().await?;
        self.cluster.borrow_mut().members.kill9(leader);
        sleep(self.period / 10).await;
        self.cluster.borrow_mut().members.run_again(leader);
        self.wait_until_serving(leader).await.map(drop)
    }

    async fn replace_follower(&self) -> Result<()> {
        let (leader, ids) = self.roles().await?;
        let follower = (leader + 1) % MEMBERS;
        let connection = self.wait_until_serving(leader).await?;
        let admin = || ClusterClient::with_origin(connection.clone(), connection.origin());

        self.cluster.borrow_mut().members.kill9(follower);
        self.change(async || admin().member_remove(MemberRemoveRequest { id: ids[follower] }).await).await?;
        // Deleting it would burden the disk of the other members.
        let old_dir = self.cluster.borrow().members.data_dir(follower);
        std::fs::rename(&old_dir, old_dir.with_extension("removed"))?;

        let peer_urls = vec![self.cluster.borrow().members.peer_url(follower)];
        let add = MemberAddRequest { peer_urls, is_learner: true };
        let added = self.change(async || admin().member_add(add.clone()).await).await?;
        let id = added.into_inner().member.context("the response names no member")?.id;
        self.cluster.borrow_mut().join(follower)?;
        self.change(async || admin().member_promote(MemberPromoteRequest { id }).await).await?;
        self.wait_until_serving(follower).await.map(drop)
    }

    /// Repeats a change of the membership until the cluster is ready for it.
    async fn change<T>(&self, call: impl AsyncFn() -> Result<T, Status>) -> Result<T> {
        let deadline = Instant::now() + self.patience();
        let is_early = |status: &Status| matches!(status.code(), Code::FailedPrecondition | Code::Unavailable);
        loop {
            match call().await {
                Err(status) if is_early(&status) && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Notes a base that was begun at this Unix time, and has just been completed.
    fn note_base(&self, began: i64) -> Result<()> {
        let ended = self.start.elapsed();
        let length = (UNIX_EPOCH + Duration::from_secs(began.try_into()?)).elapsed()?;
        self.add_event(Event::Base, ended.saturating_sub(length)..ended);
        Ok(())
    }

    async fn sample(&self) -> Result<!> {
        let mut newest_base = None;
        loop {
            let mut sample = Sample { at: self.start.elapsed(), ..Sample::default() };
            for connection in self.plane.endpoints.connections() {
                let mut diagnostics = DiagnosticsClient::with_origin(connection.clone(), connection.origin());
                // A member may have just been killed.
                let report = diagnostics.member_report(MemberReportRequest::default()).await.ok();
                if let Some(backup) = report.and_then(|report| report.into_inner().backup) {
                    sample.backup_lag = sample.backup_lag.max(Duration::from_millis(backup.lag_millis));
                    sample.has_backup_gap |= backup.last_gap != 0;
                    if backup.is_active && newest_base.is_some_and(|newest| backup.last_base > newest) {
                        self.note_base(backup.last_base)?;
                    }
                    newest_base = newest_base.max(backup.is_active.then_some(backup.last_base));
                }
            }
            self.add_sizes(&mut sample)?;
            self.record.borrow_mut().samples.push(sample);
            sleep(self.period / SAMPLES_PER_PERIOD).await;
        }
    }

    fn add_sizes(&self, sample: &mut Sample) -> Result<()> {
        let cluster = self.cluster.borrow();
        for member in cluster.members.running() {
            cluster.members.process(member).check_running()?;
            sample.memory_bytes = sample.memory_bytes.max(cluster.rss_bytes(member)?);
            sample.disk_bytes = sample.disk_bytes.max(allocated_bytes(&cluster.members.data_dir(member))?);
        }
        Ok(())
    }
}
