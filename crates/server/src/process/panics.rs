//! Aborts the process on a panic, because a member that keeps running without one of its tasks is worse than a stopped
//! one.
//!
//! One exception is a storage engine that panics on corrupt files. Those panics are caught where the engine is called
//! and become errors that give the location. The other is work that the database can do without: the backup,
//! telemetry and the console.

use crate::telemetry::log;
use quorate_node::env::bulkhead;
use std::fs::File;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// How long a server may take to print a panic. Standard error may be a pipe that is not being read.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

static DATA_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Sets the data directory that a storage engine panic marks for checking at the next start.
pub(crate) fn set_data_dir(data_dir: &Path) {
    DATA_DIR.get_or_init(|| data_dir.to_owned());
}

/// Installs the panic hook. Call it once, at startup.
pub fn install() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if quorate_node::is_engine_panic() {
            let at = panic.location().map(ToString::to_string);
            tracing::error!(what = panic_message(panic), at, "the storage engine hit invalid data in its files");
            if let Some(Err(error)) = DATA_DIR.get().map(|dir| File::create(dir.join(quorate_node::SUSPECT_FILE))) {
                tracing::error!(%error, "cannot schedule a storage engine check for the next start");
            }
            return;
        }
        if bulkhead::is_inside() || is_telemetry_thread() {
            let at = panic.location().map(ToString::to_string);
            tracing::error!(at, "the backup, telemetry or the console hit a bug; the database continues");
            return;
        }
        if log::is_started() {
            log::flush();
            abort_after(REPORT_TIMEOUT);
        }
        default_hook(panic);
        eprintln!("quorate: aborting because of a bug. Please report it and include the lines above");
        std::process::abort();
    }));
}

/// Whether this thread only exports traces or compresses a rotated log.
fn is_telemetry_thread() -> bool {
    std::thread::current().name().is_some_and(|name| name.starts_with("OpenTelemetry") || name == "quorate-gzip")
}

fn abort_after(delay: Duration) {
    let abort = move || {
        std::thread::sleep(delay);
        std::process::abort();
    };
    // Without the thread, the caller still aborts once it has printed the panic.
    drop(std::thread::Builder::new().spawn(abort));
}

fn panic_message<'a>(panic: &'a PanicHookInfo<'_>) -> &'a str {
    panic.payload_as_str().unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    /// The hook belongs to the process, so the test runs itself in another.
    #[test]
    fn only_a_panic_outside_a_bulkhead_aborts() {
        const IS_CHILD: &str = "PANIC_TEST_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            install();
            let outcome = futures::FutureExt::now_or_never(bulkhead::run_async(async { panic!("inside") }));
            panic!("outside, after {outcome:?}");
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let dir = tempfile::tempdir().unwrap();
        child.args(["--nocapture", "only_a_panic_outside"]).env(IS_CHILD, "1").current_dir(&dir);
        let output = child.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("outside, after Some(Err(Panicked))"), "{output:?}");
        assert_eq!(output.status.signal(), Some(6));
    }
}
