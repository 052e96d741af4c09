//! `demo`: runs a real cluster on this machine for experimenting.
//!
//! Starts each member as a child process, reports cluster events, restarts members that exit, and stops them all on
//! exit. Ports and data are kept in one directory, so the next run resumes the same cluster.

mod layout;
mod member;
mod narrator;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_cli::error::CliError;
use quorate_cli::output::print_line;
use quorate_cli::signals::Signals;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use layout::Layout;
use member::Supervisor;
pub use member::exit_with_parent;
use narrator::{Event, Narrator, Tone};

/// Capacity of the event channel. Senders wait when it is full.
const EVENTS_MAX: usize = 64;
/// How long to wait for the first leader before pointing the user to the logs.
const LEADER_HINT_DELAY: Duration = Duration::from_secs(20);

/// The demo has no authentication, so other web pages must not be able to reach it.
const CONSOLE_FLAGS: [&str; 3] = ["--enable-ui=true", "--cors=self", "--host-whitelist=self"];

/// Arguments of `demo`.
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// Directory for data, logs and port assignments
    #[arg(long, default_value = "quorate-demo", value_name = "DIRECTORY")]
    dir: PathBuf,

    /// Number of members [default: 3, or that of the existing cluster]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,

    /// First port to use; each member takes two [default: 2379 if free, otherwise random ports]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    base_port: Option<u16>,

    /// Storage engine, as for `quorate server`
    #[arg(long, value_name = "ENGINE")]
    storage_engine: Option<String>,

    /// etcd-compatible program to run for each member instead of `quorate server`
    #[arg(long, value_name = "PATH", hide = true)]
    program: Option<PathBuf>,
}

impl DemoArgs {
    /// Runs the cluster until SIGINT or SIGTERM.
    pub async fn run(self) -> Result<(), CliError> {
        let failed = |message: String| CliError::failed(message);
        let layout = Layout::open(&self.dir, self.nodes, self.base_port).map_err(failed)?;
        let command = match &self.program {
            Some(program) => vec![program.clone().into_os_string()],
            None => {
                let binary = std::env::current_exe()
                    .map_err(|error| failed(format!("cannot locate the quorate binary: {error}")))?;
                vec![binary.into_os_string(), "server".into()]
            }
        };
        Demo::start(layout, command, self.storage_engine, self.program.is_none())?.run().await
    }
}

/// The running cluster: a supervisor and a poller per member, and the narrator that consumes their events.
struct Demo {
    layout: Layout,
    tasks: JoinSet<()>,
    events: mpsc::Receiver<Event>,
    stop: watch::Sender<bool>,
    narrator: Narrator,
    start: Instant,
    colour: bool,
    /// Whether the members are Quorate, which has the console.
    has_console: bool,
    introduced: bool,
}

impl Demo {
    fn start(
        layout: Layout,
        command: Vec<std::ffi::OsString>,
        engine: Option<String>,
        has_console: bool,
    ) -> Result<Self, CliError> {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let (stop, stopping) = watch::channel(false);
        let mut tasks = JoinSet::new();
        for index in 0..layout.members.len() {
            let mut arguments = layout.server_arguments(index, engine.as_deref());
            if has_console {
                arguments.extend(CONSOLE_FLAGS.map(Into::into));
            }
            let supervisor = Supervisor {
                index,
                command: command.clone(),
                arguments,
                log: layout.log(index),
                events: sender.clone(),
                stopping: stopping.clone(),
            };
            tasks.spawn(supervisor.run());
            tasks.spawn(member::poll(index, layout.members[index].client_url(), sender.clone(), stopping.clone()));
        }
        let narrator = Narrator::new(layout.members.iter().map(|member| member.name.clone()).collect());
        let colour = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Ok(Demo {
            layout,
            tasks,
            events,
            stop,
            narrator,
            start: Instant::now(),
            colour,
            has_console,
            introduced: false,
        })
    }

    async fn run(mut self) -> Result<(), CliError> {
        let mut signals = Signals::new()?;
        print_line(format_args!("Starting {} members in {}", self.layout.members.len(), self.layout.dir.display()))?;
        let leader_hint = tokio::time::sleep(LEADER_HINT_DELAY);
        tokio::pin!(leader_hint);
        let outcome = loop {
            tokio::select! {
                Some(event) = self.events.recv() => if let Err(error) = self.narrate(event) { break Err(error) },
                () = signals.next() => break Ok(()),
                () = &mut leader_hint, if !self.introduced && !leader_hint.is_elapsed() => {
                    let logs = self.layout.dir.join("*.log");
                    print_line(format_args!("No leader has been elected yet. Check the logs: {}", logs.display()))?;
                }
            }
        };
        let stopped = self.stop(&mut signals).await;
        outcome.and(stopped)
    }

    /// Prints the narration for an event.
    fn narrate(&mut self, event: Event) -> Result<(), CliError> {
        if let Event::GaveUp { member, reason } = &event {
            let log = self.layout.log(*member);
            let name = &self.layout.members[*member].name;
            return Err(CliError::failed(format!(
                "{name} failed to start ({reason}). Last lines of {}:\n{}",
                log.display(),
                last_lines(&log)
            )));
        }
        for (tone, text) in self.narrator.narrate(event) {
            let time = format!("{:8.1}s", self.start.elapsed().as_secs_f64());
            let (open, close) = match (self.colour, tone) {
                (false, _) | (true, Tone::Plain) => ("", ""),
                (true, Tone::Good) => ("\x1b[32m", "\x1b[0m"),
                (true, Tone::Bad) => ("\x1b[31m", "\x1b[0m"),
            };
            print_line(format_args!("{time}  {open}{text}{close}"))?;
        }
        if !self.introduced && self.narrator.has_leader() {
            self.introduced = true;
            self.introduce()?;
        }
        Ok(())
    }

    /// Prints the members and some commands to try.
    fn introduce(&self) -> Result<(), CliError> {
        let members = &self.layout.members;
        let endpoints: Vec<String> = members.iter().map(|member| format!("127.0.0.1:{}", member.client_port)).collect();
        print_line("")?;
        for (index, member) in members.iter().enumerate() {
            let pid = self.narrator.pid(index).map_or("-".to_owned(), |pid| pid.to_string());
            let name = &member.name;
            let url = member.client_url();
            let log = self.layout.log(index);
            print_line(format_args!("  {name}  {url}  pid {pid:<7}  log {}", log.display()))?;
        }
        if self.has_console {
            // A follower's console stays up when the leader is killed.
            let follower = (0..members.len()).find(|index| self.narrator.pid(*index) != self.narrator.leader_pid());
            print_line(format_args!("\nOpen the console: {}/ui/", members[follower.unwrap_or(0)].client_url()))?;
        }
        let quorate = program_name();
        let kill = match self.narrator.leader_pid() {
            Some(pid) => format!("  kill -9 {pid}    # kill the leader and watch the failover here\n"),
            None => String::new(),
        };
        print_line(format_args!(
            "\nTry in another terminal:\n  export ETCDCTL_API=3 ETCDCTL_ENDPOINTS={}\n  \
             {quorate} put greeting hello\n  {quorate} get greeting\n  {quorate} watch --prefix ''\n  \
             {quorate} endpoint status -w table\n{kill}or with \
             etcd's own client:\n  etcdctl put greeting hello\n  etcdctl get greeting\n  etcdctl endpoint status -w \
             table\n\nCtrl-C stops the cluster; its data stays in {}.\n",
            endpoints.join(","),
            self.layout.dir.display()
        ))
    }

    /// Stops the members and waits for them. A second signal kills them.
    async fn stop(mut self, signals: &mut Signals) -> Result<(), CliError> {
        print_line("Stopping")?;
        self.stop.send_replace(true);
        loop {
            tokio::select! {
                exit = self.tasks.join_next() => if exit.is_none() { return print_line("Stopped") },
                // Drain events so that exiting tasks do not block on a full channel.
                Some(_) = self.events.recv() => {}
                // Dropping a supervisor kills its process.
                () = signals.next() => self.tasks.abort_all(),
            }
        }
    }
}

/// The last lines of a log.
fn last_lines(path: &Path) -> String {
    const LINES: usize = 10;
    let text = String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

/// The shortest command that invokes this binary.
fn program_name() -> String {
    const NAME: &str = "quorate";
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let binary = std::env::current_exe().unwrap_or_else(|_| NAME.into());
    if std::env::split_paths(&paths).any(|path| path.join(NAME) == binary) {
        return NAME.to_owned();
    }
    let here = std::env::current_dir().unwrap_or_default();
    binary.trim_prefix(here).display().to_string()
}
