//! Starts a node: recovers its data, then starts Raft, the peer listeners and the background tasks.

use super::directory::{Directory, LockedWal};
use super::events::record_unusual_start;
use super::open::{check_data, recover};
use super::removal::accept_removal;
use super::running::{Running, ShutdownGuard};
use super::tasks::start_maintenance;
use super::wal::close_wal;
use crate::cluster::autopilot::{Agent, Rpc};
use crate::cluster::expulsion::Expulsion;
use crate::cluster::old_members;
use crate::cluster::peer_links::{known_directory, on_rejection};
use crate::common::error::{Context, Error};
use crate::common::ids::{KeyspaceId, ReplicaId};
use crate::common::settings::Settings;
use crate::common::start_stage::StartStage;
use crate::env::{BoxFuture, Env, in_real_time};
use crate::fleet::{DEFAULT_KEYSPACE, Fleet};
use crate::integrity::corruption::HashRunner;
use crate::integrity::rebuild::{PullServer, RebuildPermit};
use crate::keyspace::Resources;
use crate::lifecycle::peer_service::Service;
use crate::lifecycle::snapshot_receiver::SnapshotReceiver;
use crate::peer::{self, Compression, Identity, Peers, Witness, open_listeners};
use crate::raft::{MemberNode, Stored};
use crate::recovery::{Recovery, rollback};
use crate::replica::{Launch, StartSequence, keyspace_span};
use futures::TryFutureExt;
use parking_lot::Mutex;
use quorate_wal::LogState;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::Instrument;

/// Opens the data directory and starts all tasks on the runtime that `env` provides. A start that fails or is
/// dropped leaves nothing running, and releases the directory.
///
/// The future is boxed, because an `async fn` is compiled in each crate that awaits it, together with every task that
/// it spawns. Here that would be the whole node, including openraft.
pub(crate) fn start(config: Arc<Settings>, env: Arc<dyn Env>) -> BoxFuture<Result<Arc<Running>, Error>> {
    Box::pin(async move {
        let runtime = env.runtime().context("cannot start the node's threads")?;
        let (caller, _is_waiting) = watch::channel(());
        let starting = start_with_rebuild(config, env.clone(), Caller(caller));
        let Some(runtime) = runtime else { return starting.await };
        // Tasks spawned during startup inherit this runtime.
        let starting = runtime.spawn(starting.map_ok(ShutdownGuard::new));
        in_real_time(env.as_ref(), starting).await.context("node startup failed")?.map(ShutdownGuard::disarm)
    })
}

/// The caller of [`start`], which holds the receiver for as long as it waits.
struct Caller(watch::Sender<()>);

impl Caller {
    /// Runs a step that may wait for other members, and gives up if the caller does.
    async fn waits_for<T>(&self, step: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.0.closed() => Err(Error::Stopped),
            outcome = step => outcome,
        }
    }
}

/// Restarts the startup whenever it schedules a rebuild.
async fn start_with_rebuild(config: Arc<Settings>, env: Arc<dyn Env>, caller: Caller) -> Result<Arc<Running>, Error> {
    loop {
        let mut log = None;
        let outcome = start_once(config.clone(), env.clone(), &mut log, &caller).await;
        if outcome.is_err()
            && let Some(log) = log.take()
        {
            // Stop the WAL writer before the directory is reopened or removed.
            close_wal(&log.wal, &log.ended).await;
        }
        match outcome {
            // The rebuild is already recorded on disk.
            Err(Error::Rebuild(why)) => tracing::error!(why, "restarting to rebuild"),
            // The member was removed while it was rebuilding.
            Err(removed @ Error::Removed(_)) => {
                caller.waits_for(accept_removal(&config, env.as_ref(), Rpc::new(&config, &env).as_deref())).await?;
                return Err(removed);
            }
            outcome => return outcome,
        }
    }
}

async fn start_once(
    config: Arc<Settings>,
    env: Arc<dyn Env>,
    log: &mut Option<LockedWal>,
    caller: &Caller,
) -> Result<Arc<Running>, Error> {
    let rpc = Rpc::new(&config, &env);
    // Encrypting the WAL advances its position, which must not hide a rollback.
    let mut position_before_conversion = None;
    let (Directory { identity, markers, wal, log_ended, log_retries, ciphers, trash, lock }, store) = loop {
        if let Some(recovered) = caller.waits_for(Box::pin(recover(&config, &env, rpc.as_deref(), log))).await? {
            break recovered;
        }
        position_before_conversion = log.take().map(|log| log.wal.durable_end().position());
    };
    let forced = markers.is_forced();
    let log = wal.group(ReplicaId::DEFAULT.get());
    let has_run = log.state() != LogState::default();
    let stopped = watch::Sender::new(None);
    let expulsion = Expulsion::default();
    let generation = rollback::settle(&config, env.as_ref(), &store, forced)?;
    let position = position_before_conversion.unwrap_or(wal.durable_end().position());
    let witness = Witness::new(identity.data_dir_id, env.random_u64(), generation.number, position, wal.durable_end());
    let compression = Arc::new(Compression::new(&config));
    let peers = Peers::new(
        env.clone(),
        Identity { witness: Some(witness.clone()), compression, ..Identity::from(&identity) },
        config.election_timeout,
        on_rejection(identity.member_id, expulsion.clone()),
        known_directory(store.clone()),
    );
    let member = identity.member_id;
    let resources = Resources::new(&config, DEFAULT_KEYSPACE);
    let hashing = HashRunner::new(env.clone(), store.clone(), resources.budget.clone());
    let sequence = StartSequence::new(config.clone());
    if !forced {
        config.start_progress.enter(StartStage::Comparing);
        let stored = Stored { cluster_id: identity.cluster_id.get(), member, store: &store, log: &log };
        let (supported, greeted, checked) = tokio::join!(
            caller.waits_for(old_members::check_stored(&config, env.as_ref(), stored)),
            caller.waits_for(rollback::greet_peers(&peers, &store, identity.member_id)),
            caller.waits_for(check_data(&config, env.as_ref(), &sequence, stored, &hashing, &peers)),
        );
        if let Some(known) = *witness.watch_rollback().borrow() {
            return Err(rollback::record(&config, env.as_ref(), known));
        }
        supported.and(greeted).and(checked)?;
    }
    let launch = Launch {
        keyspace: DEFAULT_KEYSPACE,
        keyspace_id: KeyspaceId::DEFAULT,
        cluster_id: identity.cluster_id,
        member,
        config: &config,
        cluster_store: None,
        env: &env,
        peers,
        wal: &wal,
        log,
        has_run,
        hashing,
        resources,
    };
    let (default, maintenance) = launch.start().instrument(keyspace_span(DEFAULT_KEYSPACE)).await?;
    let group = default.group.clone();
    let wal_writes = group.state.metrics.wal_writes.clone();
    wal.observe_writes(move |took| wal_writes.observe(took));
    group.archive_hold.enable(config.options.archive_log_bytes);
    start_maintenance(&config, env.as_ref(), &group, maintenance);
    sequence.begin(&default, has_run, None);
    let autopilot = rpc.map(|rpc| Agent::new(rpc, config.clone(), &group, identity.clone()));
    let fleet = Fleet::new(config.clone(), wal.clone(), ciphers, generation.first_trusted_id, default, trash, !has_run);
    let recovery = Recovery::new(fleet.clone(), identity.clone(), expulsion.clone(), forced);
    if recovery.is_err() {
        fleet.default.stop().await;
    }
    let recovery = recovery?;
    let service = Arc::new(Service {
        config: config.clone(),
        identity: identity.clone(),
        group: group.clone(),
        fleet: fleet.clone(),
        recovery: recovery.steps.clone(),
        tunnel_handler: Arc::default(),
        rebuild_permit: RebuildPermit::default(),
        pulls: PullServer::new(),
        snapshots: SnapshotReceiver::default(),
        autopilot: autopilot.clone(),
        reporter: Arc::default(),
        witness: witness.clone(),
    });
    let running = Arc::new(Running {
        config,
        autopilot,
        reporter: service.reporter.clone(),
        env,
        identity,
        group,
        wal,
        stopped,
        fleet,
        recovery,
        tunnel_handler: service.tunnel_handler.clone(),
        earlier_cluster: watch::Sender::default(),
        #[cfg(feature = "store")]
        update_queues: Default::default(),
        runtime: Handle::current(),
        log_ended,
        _log_retries: log_retries,
        tasks: Mutex::default(),
        has_shut_down: tokio::sync::Mutex::default(),
        _lock: lock,
    });
    if let Err(error) = caller.waits_for(meet_peers(&running, service)).await {
        running.stopped.send_replace(Some(error.clone()));
        running.shutdown().await;
        return Err(error);
    }
    record_unusual_start(&running.group, forced, markers.is_rebuilt);
    running.start_tasks(markers.rebuilds(), expulsion, witness);
    Ok(running)
}

/// Opens the listeners, lets a new cluster form, and compares timelines.
async fn meet_peers(running: &Running, service: Arc<Service>) -> Result<(), Error> {
    let Running { config, env, identity, group, recovery, .. } = running;
    for listener in open_listeners(config, env.as_ref()).await? {
        running.spawn("peer listener", peer::serve(listener, service.clone()));
    }
    // Do this at every start, because a member that crashed between storing its identity and this point would otherwise
    // never be initialized. It has no effect once there is a log or a vote.
    if !identity.initial_members.is_empty() {
        let members = identity.initial_members.iter();
        let nodes =
            members.map(|(id, urls)| (*id, MemberNode { peer_urls: urls.clone(), ..MemberNode::default() })).collect();
        group.raft.initialize(nodes).await?;
    }
    // After the listeners are open, so that of two members which start together, one sees the other.
    let mut failure = group.state.watch_failure();
    let compared = tokio::select! {
        biased;
        // Raft runs already, and the task that stops a failed member must not wait for unreachable peers.
        _ = failure.wait_for(Option::is_some) => Ok(()),
        compared = recovery.watcher.compare() => compared,
    };
    if let Err(error) = compared {
        tracing::warn!(%error, "cannot compare timelines with the peers yet");
    }
    recovery.strangers.warn_if_member_list_is_ignored()
}
