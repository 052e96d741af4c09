//! Process logging, as JSON lines or text, to the standard streams and to files.
//!
//! Each output has its own [`Queue`], so one that is stuck holds up neither the process nor the other outputs.

mod etcd_json;
mod keyspace;
mod queue;

use crate::config::{LogFormat, LogOutput, ServerConfig};
use crate::error::StartError;
use crate::telemetry::rotating_file::RotatingFile;
use keyspace::WithKeyspace;
use queue::Queue;
use quorate_node::LOG_FILTER;
use std::io::{self, Write};
use std::sync::OnceLock;
use tracing::Level;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::JsonFields;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The limit of each output's queue, which is about 20,000 lines.
const QUEUE_BYTES_MAX: usize = 4 << 20;

static QUEUES: OnceLock<Vec<Queue>> = OnceLock::new();

/// Writes the queued lines when dropped. Keep it until the process has logged its last line.
#[must_use]
pub struct FlushGuard(());

impl Drop for FlushGuard {
    fn drop(&mut self) {
        flush();
    }
}

/// Initializes logging, unless the process already has a global subscriber.
///
/// # Errors
/// [`StartError::Config`] if a log file cannot be opened; [`StartError::Process`] if a thread cannot be started.
pub fn start(config: &ServerConfig) -> Result<FlushGuard, StartError> {
    start_with(open(config)?, config.log_level, config.log_format)
}

/// Initializes logging as JSON lines on standard error, for commands that have no log options.
pub fn start_on_stderr(debug: bool) -> Result<FlushGuard, StartError> {
    start_with(vec![Output::Stderr], if debug { Level::DEBUG } else { Level::INFO }, LogFormat::Json)
}

fn queues() -> &'static [Queue] {
    QUEUES.get().map_or(&[], Vec::as_slice)
}

/// Whether this process logs through queues.
pub fn is_started() -> bool {
    QUEUES.get().is_some()
}

/// Waits for the lines that have been logged so far, except on an output that is stuck.
pub fn flush() {
    queues().iter().for_each(Queue::flush);
}

/// Lines that were lost, summed over the outputs.
pub fn dropped_lines() -> u64 {
    queues().iter().map(Queue::dropped).sum()
}

/// Prints why the process is about to exit on standard error, after all lines of the log. Unlike `eprintln!`, this
/// returns even if standard error is a pipe that is not being read.
pub fn print_exit_reason(reason: &str) {
    flush();
    let line = format!("{reason}\n");
    match Output::Stderr.into_queue() {
        Ok(queue) => {
            queue.push(line.as_bytes());
            queue.flush();
        }
        // A lack of threads may be the very reason, so risk the wait.
        Err(_) => drop(io::stderr().write_all(line.as_bytes())),
    }
}

fn start_with(outputs: Vec<Output>, level: Level, format: LogFormat) -> Result<FlushGuard, StartError> {
    if !is_started() {
        let queues = outputs.into_iter().map(Output::into_queue).collect::<io::Result<_>>();
        if QUEUES.set(queues.map_err(StartError::Process)?).is_ok() {
            install(level, format);
        }
    }
    Ok(FlushGuard(()))
}

fn install(level: Level, format: LogFormat) {
    // Dependencies stay at `warn` because the network stack is very verbose at debug level.
    let level = level.as_str().to_ascii_lowercase();
    let directives = format!(
        "warn,{LOG_FILTER},\
         quorate={level},quorate_server={level},quorate_node={level},\
         quorate_storage={level},quorate_wal={level},quorate_tls={level}"
    );
    let filter: Targets = directives.parse().expect("the directives are valid at every level");
    let lines = tracing_subscriber::fmt::layer().with_writer(|| FanOut).with_ansi(false);
    let lines = match format {
        LogFormat::Json => {
            let json = lines.json().flatten_event(true).with_current_span(false).with_span_list(false);
            json.map_event_format(WithKeyspace).boxed()
        }
        LogFormat::Text => lines.boxed(),
        LogFormat::EtcdJson => {
            lines.fmt_fields(JsonFields::new()).event_format(WithKeyspace(etcd_json::EtcdJson)).boxed()
        }
    };
    // A filter of one layer looks the replica's span up on every poll of its tasks.
    #[cfg(not(feature = "tokio-console"))]
    let registry = tracing_subscriber::registry().with(lines).with(filter);
    #[cfg(feature = "tokio-console")]
    let registry = tracing_subscriber::registry().with(lines.with_filter(filter)).with(console_subscriber::spawn());
    // An embedding program may have installed its own subscriber.
    drop(registry.try_init());
}

enum Output {
    Stderr,
    Stdout,
    File(RotatingFile),
}

impl Output {
    fn into_queue(mut self) -> io::Result<Queue> {
        Queue::start(QUEUE_BYTES_MAX, move |line| match &mut self {
            Self::Stderr => io::stderr().write_all(line),
            Self::Stdout => io::stdout().write_all(line),
            Self::File(file) => file.append(line),
        })
    }
}

fn open(config: &ServerConfig) -> Result<Vec<Output>, StartError> {
    let open = |output: &LogOutput| match output {
        LogOutput::Stderr => Ok(Output::Stderr),
        LogOutput::Stdout => Ok(Output::Stdout),
        LogOutput::File(path) => RotatingFile::open(path, config.log_rotation)
            .map(Output::File)
            .map_err(|error| StartError::config(format!("--log-outputs: cannot open {}: {error}", path.display()))),
    };
    config.log_outputs.iter().map(open).collect()
}

/// Queues a line for all outputs.
struct FanOut;

impl Write for FanOut {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        queues().iter().for_each(|queue| queue.push(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // The caller must not wait for an output.
        Ok(())
    }
}
