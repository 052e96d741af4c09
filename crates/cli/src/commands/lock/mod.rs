//! `lock`: holds a lock while a command runs, or until interrupted.
//!
//! A command that loses its lock is stopped, and `lock` then fails, whatever the command's exit code is.

mod job;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, Error, LockGuard, Session, Txn};
use quorate_proto::etcdserverpb::RangeRequest;
use rustix::process::{Signal, getpgrp};
use rustix::termios::tcgetpgrp;
use tokio::signal::unix::SignalKind;
use tokio::time::timeout;

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat::{self, quote};
use crate::options::bytes;
use crate::output::Reply;
use crate::signals::{Signals, release};
use crate::time_input;
use job::Job;

/// How long a command that has lost its lock may take to exit, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Arguments of `lock`.
#[derive(Debug, Clone, Default, Args)]
pub struct LockArgs {
    /// Name of the lock
    #[arg(value_name = "NAME")]
    name: Option<OsString>,

    /// Command to run while the lock is held
    #[arg(value_name = "COMMAND")]
    command: Vec<OsString>,

    /// Seconds, or a duration such as 2m, until the lock is released if this process or its connection dies
    #[arg(long, default_value_t = 10, value_parser = parse_ttl, value_name = "SECONDS")]
    ttl: i64,
}

fn parse_ttl(text: &str) -> Result<i64, &'static str> {
    go_compat::parse_flag_integer(text).or_else(|_| time_input::seconds(text))
}

impl LockArgs {
    /// Acquires the lock, and releases it before returning.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let name = self
            .name
            .as_ref()
            .ok_or_else(|| CliError::usage("lock takes a lock name argument and an optional command to execute"))?;
        let client = context.client().await?;
        let session = client.session(self.ttl).await?;
        let mut signals = Signals::new()?;
        let (outcome, unlocked) = tokio::select! {
            lock = session.lock(bytes(name)) => match lock {
                Ok(lock) => {
                    let outcome = self.hold(&lock, &session, &client, context, &mut signals).await;
                    (outcome, release(context, lock.unlock()).await)
                }
                Err(error) => (Err(error.into()), Ok(())),
            },
            () = signals.next() => (Err(CliError::failed("context canceled")), Ok(())),
        };
        // The end of the lease releases the lock too. If this fails, the lease expires on its own.
        let is_closed = session.close().await.is_ok();
        if is_closed { outcome } else { outcome.and(unlocked) }
    }

    async fn hold(
        &self,
        lock: &LockGuard,
        session: &Session,
        client: &Client,
        context: &Context,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        if let Some((program, arguments)) = self.command.split_first() {
            let status = supervise(start(program, arguments, lock)?, lock, signals).await?;
            check_still_held(lock, session, client).await?;
            if status.success() {
                return Ok(());
            }
            return Err(CliError::new(Exit::Command(exit_code(status)), go_compat::exit_status(status)));
        }
        let request = RangeRequest { key: lock.key().to_vec().into(), ..RangeRequest::default() };
        let response = client.kv().range(request).await?;
        if response.kvs.is_empty() {
            return Err(CliError::failed("lock lost on init"));
        }
        context.print(Reply::Get(&response))?;
        tokio::select! {
            biased;
            () = signals.next() => Ok(()),
            cause = lock.lost() => Err(CliError::failed(format!("the lock is lost ({cause})"))),
        }
    }
}

/// Starts the command without standard input.
fn start(program: &OsString, arguments: &[OsString], lock: &LockGuard) -> Result<Job, CliError> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ETCD_LOCK_KEY", std::ffi::OsStr::from_bytes(lock.key()))
        .env("ETCD_LOCK_REV", lock.token().to_string())
        .stdin(Stdio::null());
    Job::start(&mut command).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => {
            CliError::failed(format!("exec: {}: executable file not found in $PATH", quote(&bytes(program))))
        }
        _ => CliError::failed(format!("exec: {error}")),
    })
}

/// Waits for the job. After a signal, it may take any time to exit, because the lock is still held.
async fn supervise(mut job: Job, lock: &LockGuard, signals: &mut Signals) -> Result<ExitStatus, CliError> {
    let mut lost = pin!(lock.lost());
    loop {
        tokio::select! {
            biased;
            cause = &mut lost => return Err(stop(job, &cause).await),
            status = job.wait() => return Ok(status),
            kind = signals.next_kind() => {
                // Ctrl-C has reached the command too, and many programs abandon their cleanup at a second signal.
                if kind != SignalKind::interrupt() || !is_in_foreground() {
                    job.signal(Signal::TERM);
                }
            }
        }
    }
}

fn is_in_foreground() -> bool {
    std::fs::File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// Ends a job that has lost its lock, and returns the error to exit with.
async fn stop(mut job: Job, cause: &Error) -> CliError {
    job.signal(Signal::TERM);
    let has_exited = timeout(GRACE_PERIOD, job.wait()).await.is_ok();
    let result = if has_exited || timeout(GRACE_PERIOD, job.kill()).await.is_ok() {
        "so the command was stopped"
    } else {
        "and the command still runs, because it could not be killed"
    };
    CliError::failed(format!("the lock is lost ({cause}), {result}"))
}

/// The command may have ended before the news of a loss arrived, as when this process was paused.
async fn check_still_held(lock: &LockGuard, session: &Session, client: &Client) -> Result<(), CliError> {
    let was_alive = session.is_alive();
    // In an outage, only the time of the last renewal can tell.
    let is_held = client.txn(Txn::new().when([lock.is_held()])).await.map_or(was_alive, |held| held.succeeded);
    if is_held { Ok(()) } else { Err(CliError::failed("the lock is lost, and the command may have run without it")) }
}

/// As in etcdctl, a command killed by a signal yields 255.
fn exit_code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}
