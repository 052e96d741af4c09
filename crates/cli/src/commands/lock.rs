//! `lock`: holds a lock while a command runs, or until interrupted.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{ExitStatus, Stdio};

use clap::Args;
use quorate_client::{Client, LockGuard, Session};
use quorate_proto::etcdserverpb::RangeRequest;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat::{self, quote};
use crate::options::bytes;
use crate::output::Reply;
use crate::signals::{Signals, release};
use crate::time_input;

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

    /// Send SIGTERM to the command when the lock is lost, or when this process gets SIGINT, SIGTERM or SIGHUP
    #[arg(long, requires = "command")]
    stop_command: bool,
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
        match self.command.split_first() {
            Some((program, arguments)) => self.execute(program, arguments, lock, signals).await,
            None => {
                let request = RangeRequest { key: lock.key().to_vec().into(), ..RangeRequest::default() };
                let response = client.kv().range(request).await?;
                if response.kvs.is_empty() {
                    return Err(CliError::failed("lock lost on init"));
                }
                context.print(Reply::Get(&response))?;
                // As etcdctl does, it keeps running if only its key is deleted.
                let warn = async {
                    eprintln!("Warning: the lock is lost ({})", lock.lost().await);
                    std::future::pending().await
                };
                tokio::select! {
                    biased;
                    () = signals.next() => Ok(()),
                    _ = session.lost() => Err(CliError::failed("session expired")),
                    never = warn => never,
                }
            }
        }
    }

    /// Runs the command without standard input and propagates its exit code.
    async fn execute(
        &self,
        program: &OsString,
        arguments: &[OsString],
        lock: &LockGuard,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        let failed = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::NotFound => {
                CliError::failed(format!("exec: {}: executable file not found in $PATH", quote(&bytes(program))))
            }
            _ => CliError::failed(format!("exec: {error}")),
        };
        let mut child = Command::new(program)
            .args(arguments)
            .env("ETCD_LOCK_KEY", std::ffi::OsStr::from_bytes(lock.key()))
            .env("ETCD_LOCK_REV", lock.token().to_string())
            .stdin(Stdio::null())
            .spawn()
            .map_err(failed)?;
        let mut is_held = true;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.map_err(failed)?,
                error = lock.lost(), if is_held => {
                    is_held = false;
                    eprintln!("Warning: the lock is lost; another client may acquire it while the command runs ({error})");
                }
                () = signals.next() => if !self.stop_command {
                    eprintln!("Warning: waiting for the command to exit; --stop-command passes signals on to it");
                },
            }
            // By default the command continues, as with etcdctl: killing it midway could do harm.
            let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).filter(|_| self.stop_command);
            if let Some(Err(error)) = pid.map(|pid| kill_process(pid, Signal::TERM)) {
                eprintln!("Warning: cannot stop the command: {error}");
            }
        };
        if status.success() {
            return Ok(());
        }
        Err(CliError::new(Exit::Command(exit_code(status)), go_compat::exit_status(status)))
    }
}

/// As in etcdctl, a command killed by a signal yields 255.
fn exit_code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}
