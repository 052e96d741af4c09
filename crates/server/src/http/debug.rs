//! The `/debug` endpoints, which report the process's memory and CPU usage.
//!
//! As in etcd, `/debug/vars` is always served. The others need `--enable-pprof`, because profiling adds overhead and
//! exposes internals.

use super::middleware::get_only;
use crate::config::masked_arguments;
use crate::grpc::SharedState;
use crate::request::limits::open_calls;
use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use http::{StatusCode, Uri, header};
use pprof::ProfilerGuardBuilder;
use quorate_node::budget::Use;
use serde_json::json;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The path of the CPU profile, which runs for as long as the client specifies.
pub const PROFILE_PATH: &str = "/debug/pprof/profile";

/// The sampling rate, chosen to avoid running in lockstep with periodic timers.
const FREQUENCY_HERTZ: i32 = 99;
/// The default profile duration, as in Go.
const SECONDS_DEFAULT: u64 = 30;
const SECONDS_MAX: u64 = 300;

const INDEX: &str = "\
/debug/pprof/profile?seconds=30  CPU profile as collapsed stacks, one per line with its sample count,
                                 for flamegraph.pl, inferno-flamegraph or speedscope
/debug/pprof/heap                memory usage according to the kernel and internal counters
/debug/pprof/tasks               threads, tasks and queue depth of the API and node runtimes,
                                 and CPU time by thread name
";

/// The `/debug` routes of a member. `pprof` enables those under `/debug/pprof`.
pub fn routes(pprof: bool) -> Router<Arc<SharedState>> {
    let router = Router::new().route("/debug/vars", get_only(vars));
    if !pprof {
        return router;
    }
    router
        .route("/debug/pprof", get_only(INDEX))
        .route("/debug/pprof/", get_only(INDEX))
        .route(PROFILE_PATH, get_only(member_profile))
        .route("/debug/pprof/heap", get_only(heap))
        .route("/debug/pprof/tasks", get_only(tasks))
}

/// Renders `/debug/vars`, with those of Go's expvar fields that apply here.
async fn vars(State(shared): State<Arc<SharedState>>) -> impl IntoResponse {
    let process = quorate_os::process_stats().unwrap_or_default();
    let api = tokio::runtime::Handle::current().metrics();
    let cmdline = masked_arguments(std::env::args());
    let status = shared.system.status();
    let value = json!({
        "cmdline": cmdline,
        "file_descriptor_limit": process.max_fds,
        "memstats": { "Sys": process.virtual_bytes, "HeapInuse": process.resident_bytes },
        "raft.status": {
            "id": format!("{:x}", shared.system.member_id().get()),
            "term": status.term.get(),
            "commit": status.committed_index.get(),
            "applied": status.applied_index.get(),
            "lead": status.leader.map_or_else(|| "0".to_owned(), |leader| format!("{:x}", leader.get())),
        },
        "tasks": api.num_alive_tasks() + shared.system.runtime_metrics().num_alive_tasks(),
        "requests": open_calls(&shared.budgets.total),
        "inflight_bytes": shared.budgets.total.used(Use::Requests),
    });
    ([(header::CONTENT_TYPE, "application/json; charset=utf-8")], format!("{value:#}\n"))
}

async fn member_profile(State(shared): State<Arc<SharedState>>, uri: Uri) -> (StatusCode, String) {
    profile(&uri, &shared.stopping).await
}

/// Serves `/debug/pprof/profile`. Sampling ends early if `stopping` is cancelled.
pub async fn profile(uri: &Uri, stopping: &CancellationToken) -> (StatusCode, String) {
    let query = uri.query().unwrap_or_default();
    let seconds = match query.split('&').find_map(|part| part.strip_prefix("seconds=")).map(str::parse) {
        None => SECONDS_DEFAULT,
        Some(Ok(seconds)) if (1..=SECONDS_MAX).contains(&seconds) => seconds,
        Some(_) => return (StatusCode::BAD_REQUEST, format!("seconds must be from 1 to {SECONDS_MAX}\n")),
    };
    // The profiler is process-wide, so only one profile can run at a time.
    static PROFILING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let Ok(_profiling) = PROFILING.try_lock() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "a profile is already in progress\n".to_owned());
    };
    let failed = |error: pprof::Error| (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot profile: {error}\n"));
    let builder = ProfilerGuardBuilder::default().frequency(FREQUENCY_HERTZ);
    // Unwinding inside these libraries could deadlock on a lock that the interrupted code holds.
    let guard = match builder.blocklist(&["libc", "libgcc", "pthread", "vdso"]).build() {
        Ok(guard) => guard,
        Err(error) => return failed(error),
    };
    tokio::select! {
        () = tokio::time::sleep(Duration::from_secs(seconds)) => {}
        () = stopping.cancelled() => {}
    }
    // Symbolization is slow.
    match tokio::task::spawn_blocking(move || guard.report().build().map(|report| collapse(&report))).await {
        Ok(Ok(text)) => (StatusCode::OK, text),
        Ok(Err(error)) => failed(error),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot profile: {error}\n")),
    }
}

/// Formats each stack as one line: `thread;outermost;...;innermost samples`.
fn collapse(report: &pprof::Report) -> String {
    let mut lines: Vec<String> = Vec::with_capacity(report.data.len());
    for (frames, samples) in &report.data {
        let mut line = frames.thread_name_or_id();
        for frame in frames.frames.iter().rev() {
            for symbol in frame.iter().rev() {
                let _ = write!(line, ";{symbol}");
            }
        }
        let _ = writeln!(line, " {samples}");
        lines.push(line);
    }
    lines.sort_unstable();
    lines.concat()
}

async fn heap(State(shared): State<Arc<SharedState>>) -> String {
    let mut text = quorate_os::memory_report();
    let _ = writeln!(text, "requests in flight: {}", open_calls(&shared.budgets.total));
    let _ = writeln!(text, "request bytes in flight: {}", shared.budgets.total.used(Use::Requests));
    // The node's byte metrics: key index, write buffer, caches and queues.
    for line in shared.system.metrics_text().lines().filter(|line| !line.starts_with('#') && line.contains("bytes")) {
        let _ = writeln!(text, "{line}");
    }
    text
}

async fn tasks(State(shared): State<Arc<SharedState>>) -> String {
    let mut text = String::new();
    let api = tokio::runtime::Handle::current().metrics();
    for (name, runtime) in [("api", api), ("node", shared.system.runtime_metrics())] {
        let _ = writeln!(text, "{name}: worker threads: {}", runtime.num_workers());
        let _ = writeln!(text, "{name}: tasks alive: {}", runtime.num_alive_tasks());
        let _ = writeln!(text, "{name}: tasks queued: {}", runtime.global_queue_depth());
    }
    for (name, (count, ticks)) in quorate_os::thread_stats() {
        // USER_HZ is 100 on every architecture that Linux still builds for.
        let _ = writeln!(text, "threads {name}: {count}, {}.{:02} s of CPU time", ticks / 100, ticks % 100);
    }
    text
}
