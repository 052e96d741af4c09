//! Process logging, as JSON lines or text, to the standard streams and to files.

mod etcd_json;
mod keyspace;

use crate::config::{LogFormat, LogOutput, ServerConfig};
use crate::error::StartError;
use crate::telemetry::rotating_file::RotatingFile;
use keyspace::WithKeyspace;
use parking_lot::Mutex;
use std::io::{self, Write};
use std::sync::{Arc, Once};
use tracing::Level;
use tracing_subscriber::fmt::format::JsonFields;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// Initializes logging, unless the process already has a global subscriber.
///
/// # Errors
/// [`StartError::Config`] if a log file cannot be opened.
pub fn start(config: &ServerConfig) -> Result<(), StartError> {
    let format = match config.log_format {
        LogFormat::Json => Format::Json,
        LogFormat::Text => Format::Text,
    };
    start_with(open(config)?, config.log_level, format);
    Ok(())
}

/// Like [`start`], but writes etcd's JSON keys instead of `config.log_format`.
pub fn start_in_etcd_format(config: &ServerConfig) -> Result<(), StartError> {
    start_with(open(config)?, config.log_level, Format::EtcdJson);
    Ok(())
}

/// Initializes logging as JSON lines on standard error, for commands that have no log options.
pub fn start_on_stderr(debug: bool) {
    start_with(vec![Output::Stderr], if debug { Level::DEBUG } else { Level::INFO }, Format::Json);
}

/// Separate from [`LogFormat`], which is public and exhaustive and so cannot gain a variant.
enum Format {
    Json,
    Text,
    EtcdJson,
}

fn start_with(outputs: Vec<Output>, level: Level, format: Format) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| install(outputs, level, format));
}

fn install(outputs: Vec<Output>, level: Level, format: Format) {
    let outputs = Arc::new(outputs);
    let writer = BoxMakeWriter::new(move || FanOut(Arc::clone(&outputs)));
    // Dependencies stay at `warn` because the network stack is very verbose at debug level. openraft's warnings are
    // aimed at its developers; the node itself logs what an operator needs to know.
    let level = level.as_str().to_ascii_lowercase();
    let filter = EnvFilter::new(format!(
        "warn,openraft=error,quorate={level},quorate_server={level},quorate_node={level},\
         quorate_storage={level},quorate_wal={level},quorate_tls={level}"
    ));
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false);
    let lines = match format {
        Format::Json => {
            let json = lines.json().flatten_event(true).with_current_span(false).with_span_list(false);
            json.map_event_format(WithKeyspace).boxed()
        }
        Format::Text => lines.boxed(),
        Format::EtcdJson => lines.fmt_fields(JsonFields::new()).event_format(WithKeyspace(etcd_json::EtcdJson)).boxed(),
    };
    let registry = tracing_subscriber::registry().with(lines.with_filter(filter));
    #[cfg(feature = "tokio-console")]
    let registry = registry.with(console_subscriber::spawn());
    // An embedding program may have installed its own subscriber.
    drop(registry.try_init());
}

enum Output {
    Stderr,
    Stdout,
    File(Mutex<RotatingFile>),
}

fn open(config: &ServerConfig) -> Result<Vec<Output>, StartError> {
    let open = |output: &LogOutput| match output {
        LogOutput::Stderr => Ok(Output::Stderr),
        LogOutput::Stdout => Ok(Output::Stdout),
        LogOutput::File(path) => RotatingFile::open(path, config.log_rotation)
            .map(|file| Output::File(Mutex::new(file)))
            .map_err(|error| StartError::config(format!("--log-outputs: cannot open {}: {error}", path.display()))),
    };
    config.log_outputs.iter().map(open).collect()
}

/// Writes a line to all outputs.
struct FanOut(Arc<Vec<Output>>);

impl Write for FanOut {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut outcome = Ok(line.len());
        for output in self.0.iter() {
            let written = match output {
                Output::Stderr => io::stderr().write_all(line),
                Output::Stdout => io::stdout().write_all(line),
                Output::File(file) => file.lock().append(line),
            };
            // Keep writing to the remaining outputs.
            if let Err(error) = written {
                outcome = Err(error);
            }
        }
        outcome
    }

    fn flush(&mut self) -> io::Result<()> {
        // Writes are unbuffered.
        Ok(())
    }
}
