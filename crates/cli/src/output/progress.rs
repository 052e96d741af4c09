//! Progress bars for long-running commands. They are drawn on standard error, and only if it is a terminal.

use std::fmt::Write;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use quorate_admin::report;
pub use quorate_admin::report::Unit;
use quorate_client::Client;
use quorate_proto::etcdserverpb::{StatusRequest, StatusResponse};
use quorate_proto::quorate_v1::{MaintenanceProgressRequest, Work};

use crate::go_compat::human_bytes;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Shows the messages and the progress of `quorate-admin`.
pub struct TerminalReporter;

impl report::Reporter for TerminalReporter {
    fn status(&self, message: &str) -> std::io::Result<()> {
        use std::io::Write as _;
        writeln!(std::io::stdout(), "{message}")
    }

    fn warning(&self, message: &str) {
        eprintln!("Warning: {message}");
    }

    fn progress(&self, step: &str, unit: Unit) -> Box<dyn report::Progress> {
        Box::new(Progress::new(step, unit))
    }
}

/// A progress bar. It appears at the first update and stays on screen when dropped.
pub struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar that starts with `label`.
    pub fn new(label: &str, unit: Unit) -> Self {
        Self(ProgressBar::no_length().with_style(bar_style(unit)).with_prefix(label.to_owned()))
    }

    /// Reports that `done` of `total` units are complete. The total may be an estimate that changes.
    pub fn update(&self, done: u64, total: u64) {
        self.0.update(|state| {
            state.set_pos(done);
            // indicatif would draw a zero total as complete.
            if total > 0 {
                state.set_len(total);
            }
        });
    }

    /// Erases the bar.
    pub fn clear(self) {
        self.0.finish_and_clear();
    }
}

impl report::Progress for Progress {
    fn update(&self, done: u64, total: u64) {
        Progress::update(self, done, total);
    }

    fn clear(self: Box<Self>) {
        Progress::clear(*self);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.0.length().is_some() && !self.0.is_finished() {
            self.0.abandon();
        }
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is valid")
}

fn bar_style(unit: Unit) -> ProgressStyle {
    let amount = move |state: &ProgressState, out: &mut dyn Write| {
        let done = state.pos();
        let total = state.len().unwrap_or_default();
        let _ = match unit {
            Unit::Bytes => write!(out, "{} of {}", human_bytes(done), human_bytes(total)),
            _ if total == 0 => write!(out, "{done} {}", unit.name()),
            _ => write!(out, "{done} of {total} {}", unit.name()),
        };
    };
    style("{prefix} [{bar:30}] {percent:>3} %  {amount}").progress_chars("= ").with_key("amount", amount)
}

/// A long-running maintenance operation whose progress a member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// `defrag`.
    Defragmentation,
    /// `compaction --physical`.
    Compaction,
}

/// Awaits `work` while showing the progress that `member` reports, starting after one second.
///
/// etcd does not report progress, so the fallback shows the elapsed time and the database size.
pub async fn with_progress<T>(label: &str, member: &Client, task: Task, work: impl Future<Output = T>) -> T {
    let progress = Progress(ProgressBar::no_length().with_prefix(label.to_owned()));
    if progress.0.is_hidden() {
        return work.await;
    }
    let result = tokio::select! {
        result = work => result,
        never = poll(&progress, label, member, task) => match never {},
    };
    progress.clear();
    result
}

async fn poll(progress: &Progress, label: &str, member: &Client, task: Task) -> ! {
    let member = member.with_timeout(POLL_INTERVAL);
    let unit = match task {
        Task::Defragmentation => Unit::Bytes,
        Task::Compaction => Unit::Revisions,
    };
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Some(work) = fetch_progress(&member, task).await {
            progress.0.set_style(bar_style(unit));
            progress.update(work.done, work.total);
        } else {
            // A member that is too busy to respond is still working, so errors are ignored.
            let status = member.maintenance().status(StatusRequest {}).await.ok();
            progress.0.set_style(style("{msg}"));
            progress.0.set_message(activity(label, progress.0.elapsed(), status.as_ref()));
        }
    }
}

async fn fetch_progress(member: &Client, task: Task) -> Option<Work> {
    let progress = member.quorate().maintenance_progress(MaintenanceProgressRequest {}).await.ok()?;
    match task {
        Task::Defragmentation => progress.defragmentation,
        Task::Compaction => progress.compaction,
    }
}

fn activity(label: &str, elapsed: Duration, status: Option<&StatusResponse>) -> String {
    let bytes = |bytes: i64| human_bytes(u64::try_from(bytes).unwrap_or_default());
    let storage = status
        .map(|status| format!(": {} on disk, {} of it in use", bytes(status.db_size), bytes(status.db_size_in_use)));
    format!("{label}, {} s{}", elapsed.as_secs(), storage.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use indicatif::{ProgressDrawTarget, TermLike};

    use super::*;

    /// Records everything written to it.
    #[derive(Clone, Debug, Default)]
    struct Terminal(Arc<Mutex<String>>);

    impl TermLike for Terminal {
        fn width(&self) -> u16 {
            100
        }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn write_line(&self, text: &str) -> io::Result<()> {
            self.write_str(text)
        }
        fn write_str(&self, text: &str) -> io::Result<()> {
            self.0.lock().unwrap().push_str(text);
            Ok(())
        }
        fn clear_line(&self) -> io::Result<()> {
            Ok(())
        }
        fn flush(&self) -> io::Result<()> {
            Ok(())
        }
    }

    fn bar(label: &str, done: u64, total: u64, unit: Unit) -> String {
        let progress = Progress::new(label, unit);
        let terminal = Terminal::default();
        progress.0.set_draw_target(ProgressDrawTarget::term_like(Box::new(terminal.clone())));
        progress.update(done, total);
        terminal.0.lock().unwrap().trim().to_owned()
    }

    #[test]
    fn activities() {
        let status = StatusResponse { db_size: 3_000_000, db_size_in_use: 1_000_000, ..StatusResponse::default() };
        let after = Duration::from_millis(2900);
        assert_eq!(
            activity("compacting", after, Some(&status)),
            "compacting, 2 s: 3.0 MB on disk, 1.0 MB of it in use"
        );
        assert_eq!(activity("compacting", after, None), "compacting, 2 s");
    }

    #[test]
    fn bars() {
        assert_eq!(bar("saving", 0, 2000, Unit::Bytes), "saving [                              ]   0 %  0 B of 2.0 kB");
        assert_eq!(
            bar("saving", 1000, 2000, Unit::Bytes),
            "saving [===============               ]  50 %  1.0 kB of 2.0 kB"
        );
        assert_eq!(
            bar("saving", 3000, 2000, Unit::Bytes),
            "saving [==============================] 100 %  3.0 kB of 2.0 kB"
        );
        assert_eq!(bar("saving", 0, 0, Unit::Bytes), "saving [                              ]   0 %  0 B of 0 B");
        assert_eq!(
            bar("compacting", 500, 1000, Unit::Revisions),
            "compacting [===============               ]  50 %  500 of 1000 revisions"
        );
    }
}
