//! Watch clients, which record every event for the oracle.

use super::Worker;
use crate::client::{Rpc, event, key_state, range_of};
use crate::grpc::{self, GrpcClient, watch_options};
use crate::history::{Span, WatchLog};
use crate::oracle::Rule;
use crate::random::Random;
use parking_lot::Mutex;
use quorate_client::{Batch, Error, WatchOptions};
use quorate_core::Revision;
use quorate_node::{Node, WatchControl, WatchCreate, WatchMessage, WatchStream};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How quickly a watcher consumes events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchPace {
    /// Immediately.
    Prompt,
    /// With short pauses and an occasional long one.
    Intermittent,
    /// With long pauses and a minimal flow control window.
    Slow,
    /// Immediately, but it starts late, so its start revision is usually compacted.
    Late,
}

impl WatchPace {
    /// Maximum number of messages in flight to the client.
    fn window(self) -> usize {
        match self {
            WatchPace::Prompt | WatchPace::Intermittent | WatchPace::Late => 8,
            WatchPace::Slow => 1,
        }
    }

    /// Draws the upper limit for the next pause, in milliseconds.
    fn pause_ms(self, random: &mut Random) -> u64 {
        match self {
            WatchPace::Prompt | WatchPace::Late => 0,
            // Occasionally pause long enough for faults and compactions to happen meanwhile.
            WatchPace::Intermittent if random.chance(50) => 2800,
            WatchPace::Intermittent => 300,
            WatchPace::Slow => *random.pick(&[0, 1500, 6000]),
        }
    }
}

/// Maximum start delay of a late watcher.
const LATE_MS_MAX: u64 = 20_000;

/// A watcher that receives nothing for this long tries another member.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// A watch is stalled if an event is overdue at this many consecutive checks. A single long timeout would also fire
/// when the process is suspended.
const STALL_CHECKS: u32 = 5;
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A watch that is open on a member.
struct OpenWatch {
    control: WatchControl,
    messages: mpsc::Receiver<WatchMessage>,
    prev_kv: bool,
}

impl Worker {
    fn any_machine(&mut self) -> usize {
        self.any_of(self.machines)
    }

    async fn delay_consumption(&mut self, pace: WatchPace) {
        if matches!(pace, WatchPace::Intermittent | WatchPace::Slow) {
            let longest = pace.pause_ms(&mut self.random);
            let pause = self.random.millis(0, longest);
            tokio::time::sleep(pause).await;
        }
    }

    /// Watches the log's span until the run ends, reconnecting as needed.
    pub async fn watch(mut self, watch_log: Arc<Mutex<WatchLog>>, pace: WatchPace) {
        if pace == WatchPace::Late {
            let late = self.random.millis(1000, LATE_MS_MAX);
            tokio::time::sleep(late).await;
        }
        if let Some(grpc) = self.rpc.grpc.clone() {
            return self.watch_over_grpc(&grpc, &watch_log, pace).await;
        }
        let mut member = self.any_machine();
        let mut next = watch_log.lock().from;
        while !self.stop.is_set() {
            let created = self.open(member, &watch_log, next, pace).await;
            if let Some(OpenWatch { control, mut messages, prev_kv }) = created {
                while !self.stop.is_set() {
                    let message = tokio::time::timeout(WATCH_IDLE_TIMEOUT, messages.recv()).await;
                    let Ok(Some(message)) = message else { break };
                    if !record_message(&self.rpc, &watch_log, &mut next, message, prev_kv) {
                        break;
                    }
                    self.delay_consumption(pace).await;
                    if self.random.chance(50) {
                        control.request_progress();
                    }
                    // Occasionally disconnect and resume.
                    if self.random.chance(10) {
                        break;
                    }
                }
            } else {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            member = self.any_machine();
        }
    }

    /// Watches all keys from inside a member's process to detect stalled watches. Other watchers reconnect when idle,
    /// which would hide a stall.
    pub async fn watch_for_stalls(mut self) {
        while !self.stop.is_set() {
            let member = self.any_machine();
            let random = Random::new(self.random.number());
            let rpc = Rpc { deadline: Duration::from_secs(30), ..self.rpc.clone() };
            if let Some(Some(revision)) = rpc.call(member, move |node| find_stall(node, random)).await {
                return rpc.report_violation(
                    Rule::Watch,
                    format!("m{member} reached revision {revision}, but a watch stalled"),
                );
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Like [`Worker::watch`], using the client library, which reconnects by itself.
    async fn watch_over_grpc(mut self, grpc: &GrpcClient, watch_log: &Mutex<WatchLog>, pace: WatchPace) {
        let mut next = watch_log.lock().from;
        while !self.stop.is_set() {
            let prev_kv = self.random.chance(300);
            let options = {
                let watch_log = watch_log.lock();
                let mut options = watch_options(&watch_log.span).start_revision(next);
                for (wanted, with) in [
                    (prev_kv, WatchOptions::prev_kv as fn(WatchOptions) -> WatchOptions),
                    (watch_log.no_put, WatchOptions::no_puts),
                    (watch_log.no_delete, WatchOptions::no_deletes),
                    (self.random.chance(500), WatchOptions::progress_notify),
                ] {
                    options = if wanted { with(options) } else { options };
                }
                options
            };
            // A partially received revision is sent again in full.
            watch_log.lock().discard_from(next);
            let from = watch_log.lock().span.from.clone();
            let Ok(mut watch) = grpc.all().watch(from, options).await else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            if next == 0 {
                next = watch_log.lock().start_after(watch.created_revision());
            }
            while !self.stop.is_set() {
                // The library keeps the watch alive. The timeout only serves to check the stop flag.
                match tokio::time::timeout(WATCH_IDLE_TIMEOUT, watch.next()).await {
                    Err(_) => continue,
                    Ok(None) => break,
                    Ok(Some(batch)) => {
                        if !record_batch(&self.rpc, watch_log, &mut next, batch, prev_kv) {
                            break;
                        }
                    }
                }
                self.delay_consumption(pace).await;
                if self.random.chance(50) {
                    grpc.all().request_watch_progress().await;
                }
                if self.random.chance(10) {
                    break;
                }
            }
        }
    }

    async fn open(
        &mut self,
        member: usize,
        watch_log: &Arc<Mutex<WatchLog>>,
        next: i64,
        pace: WatchPace,
    ) -> Option<OpenWatch> {
        let prev_kv = self.random.chance(300);
        let create = {
            let watch_log = watch_log.lock();
            WatchCreate {
                watch_id: 0,
                range: range_of(&watch_log.span),
                start_revision: Revision::new(next),
                progress_notify: pace == WatchPace::Slow || self.random.chance(500),
                no_put: watch_log.no_put,
                no_delete: watch_log.no_delete,
                prev_kv,
            }
        };
        let network = self.rpc.network.clone();
        let me = self.rpc.me;
        self.rpc
            .call(member, move |node| async move {
                let (control, stream) = node.local().watch_stream();
                control.create(create);
                let (sender, messages) = mpsc::channel(pace.window());
                tokio::spawn(forward(stream, sender, pace.window() as u32, move || {
                    (!network.is_blocked(member, me)).then(|| network.delay(member, me))
                }));
                OpenWatch { control, messages, prev_kv }
            })
            .await
    }
}

/// Returns the revision at which a watch on all keys stalls, or `None` if the watch ends.
async fn find_stall(node: Node, mut random: Random) -> Option<Revision> {
    let (control, mut stream) = node.local().watch_stream();
    let mut next = node.local().header().revision.next();
    control.create(WatchCreate {
        watch_id: 0,
        range: range_of(&Span::all()),
        start_revision: next,
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv: false,
    });
    loop {
        let mut pending = pin!(stream.next());
        let mut checks = 0;
        let message = loop {
            if let Ok(message) = tokio::time::timeout(STALL_CHECK_INTERVAL, &mut pending).await {
                break message?;
            }
            checks += u32::from(node.local().header().revision >= next);
            if checks == STALL_CHECKS {
                return Some(next);
            }
        };
        match message {
            WatchMessage::Events { events, .. } => next = events.last()?.record.rev.main.next(),
            WatchMessage::Created { .. } | WatchMessage::Progress { .. } => {}
            WatchMessage::Canceled { .. } | WatchMessage::Refused { .. } => return None,
        }
        // Fall behind occasionally, to exercise catch-up.
        if random.chance(20) {
            tokio::time::sleep(random.millis(0, 1000)).await;
        }
    }
}

/// Forwards messages to the client in order, blocking while the link is partitioned.
async fn forward(
    mut stream: WatchStream,
    sender: mpsc::Sender<WatchMessage>,
    window: u32,
    delay: impl Fn() -> Option<Duration> + Send + 'static,
) {
    loop {
        let message = tokio::select! {
            biased;
            () = sender.closed() => return,
            message = stream.next() => message,
        };
        let Some(message) = message else { return };
        let mut wait = delay();
        while wait.is_none() && !sender.is_closed() {
            tokio::time::sleep(Duration::from_millis(20)).await;
            wait = delay();
        }
        // Messages are sent one at a time, so divide the delay to simulate `window` of them in flight.
        tokio::time::sleep(wait.unwrap_or_default() / window).await;
        if sender.send(message).await.is_err() {
            return;
        }
    }
}

/// Records a batch from the client library. Returns `false` if the watch has ended.
fn record_batch(
    rpc: &Rpc,
    watch_log: &Mutex<WatchLog>,
    next: &mut i64,
    batch: Result<Batch, Error>,
    prev_kv: bool,
) -> bool {
    let mut watch_log = watch_log.lock();
    let now = rpc.clock.world_now();
    match batch {
        Ok(batch) => {
            for found in &batch.events {
                let before = found.prev_kv.as_ref().map(grpc::key_state);
                watch_log.record_event(now, grpc::event(found), before, *next, prev_kv);
            }
            watch_log.complete_to = watch_log.complete_to.max(batch.revision);
            *next = (*next).max(batch.revision + 1);
            true
        }
        Err(Error::WatchCompacted { compact_revision }) => {
            *next = watch_log.record_compaction(compact_revision, *next);
            false
        }
        Err(error) => {
            watch_log.violations.push(format!("watch failed: {error}"));
            false
        }
    }
}

/// Records a message from a node. Returns `false` if the watch has ended.
fn record_message(
    rpc: &Rpc,
    watch_log: &Mutex<WatchLog>,
    next: &mut i64,
    message: WatchMessage,
    prev_kv: bool,
) -> bool {
    let mut watch_log = watch_log.lock();
    let now = rpc.clock.world_now();
    match message {
        WatchMessage::Created { revision, .. } => {
            if *next == 0 {
                *next = watch_log.start_after(revision.get());
            }
            true
        }
        WatchMessage::Refused { reason, .. } => {
            watch_log.violations.push(format!("watch was rejected: {reason}"));
            false
        }
        WatchMessage::Events { revision, events, .. } => {
            for found in &events {
                let event = event(&found.record);
                if event.revision() > revision.get() {
                    watch_log.violations.push(format!("{event:?} is newer than its header revision {revision}"));
                }
                watch_log.record_event(now, event, found.prev_kv.as_ref().map(key_state), *next, prev_kv);
            }
            // A node never splits a revision across messages, so the last one is complete.
            let last = watch_log.events.last().map_or(0, |(_, event)| event.revision());
            watch_log.complete_to = watch_log.complete_to.max(last);
            *next = (*next).max(last + 1);
            true
        }
        WatchMessage::Progress { revision, .. } => {
            if revision.get() == 0 {
                watch_log.violations.push("progress at revision 0".to_owned());
            }
            watch_log.complete_to = watch_log.complete_to.max(revision.get());
            *next = (*next).max(revision.get() + 1);
            true
        }
        WatchMessage::Canceled { compact_revision, .. } => {
            *next = watch_log.record_compaction(compact_revision.get(), *next);
            false
        }
    }
}
