//! What a row of the sweep consists of, and the words in which the tables are written.

use anyhow::Result;
use futures::future::LocalBoxFuture;
use quorate_client::store::Db;
use serde_json::Value;

use super::site::{At, Site};

/// The number of small keys at which a step runs as often as its row says.
pub const USUAL_KEYS: u64 = 10_000;

/// Builds a request in the gateway's JSON, which also serves for gRPC.
pub type Request = fn(At<'_>) -> Value;
pub type DbCall = for<'a> fn(&'a Db, At<'a>) -> LocalBoxFuture<'a, Result<()>>;
/// Gets the number that [`Step::times`] has set, scaled to the size.
pub type Script = for<'a> fn(&'a mut Site, u64) -> LocalBoxFuture<'a, Result<()>>;

#[derive(Clone, Copy)]
pub enum Action {
    /// A method such as `KV/Put`.
    Grpc(&'static str, Request),
    /// A path under `/v3`, and its method.
    Gateway(&'static str, &'static str, Request),
    /// See [`command::run`](super::command::run).
    Command(&'static str),
    Db(DbCall),
    Script(Script),
}

/// An action, and how often it runs.
#[derive(Clone, Copy)]
pub struct Step {
    pub action: Action,
    usual_count: Option<u64>,
}

pub const fn rpc(method: &'static str, request: Request) -> Step {
    Step { action: Action::Grpc(method, request), usual_count: None }
}

pub const fn command(line: &'static str) -> Step {
    Step { action: Action::Command(line), usual_count: None }
}

pub const fn db(call: DbCall) -> Step {
    Step { action: Action::Db(call), usual_count: None }
}

pub const fn script(script: Script) -> Step {
    Step { action: Action::Script(script), usual_count: None }
}

impl Step {
    /// Repeats the step this often at the usual size, and in proportion at others. Without this, it runs once.
    pub const fn times(self, usual_count: u64) -> Step {
        Step { usual_count: Some(usual_count), ..self }
    }

    pub fn count(&self, size: u64) -> u64 {
        self.usual_count.map_or(1, |count| (count * size).div_ceil(USUAL_KEYS))
    }

    /// A row that times this step on one member with data, beside etcd. `detail` follows the method or the command in
    /// the row's name, or is the whole name.
    pub fn row(self, detail: &str) -> Row {
        let name = match self.action {
            Action::Grpc(method, _) | Action::Gateway(_, method, _) => format!("rpc {method} {detail}"),
            Action::Command(line) => format!("cli {} {detail}", line.split(" | ").next().unwrap_or(line)),
            Action::Db(_) => format!("db {detail}"),
            Action::Script(_) => detail.to_owned(),
        };
        Row {
            name: name.trim_end().to_owned(),
            preparation: Vec::new(),
            timed: self,
            peer: Peer::Etcd,
            members: 1,
            has_data: true,
            has_backup: false,
            route: None,
        }
    }
}

/// What Quorate is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    Etcd,
    /// Quorate runs with sled, and is compared with its default engine.
    Redb,
    None,
}

/// An operation to time. Its job is at most ten times as large at ten times the size.
#[derive(Clone)]
pub struct Row {
    pub name: String,
    /// These run first, and are not timed.
    pub preparation: Vec<Step>,
    pub timed: Step,
    pub peer: Peer,
    pub members: usize,
    pub has_data: bool,
    pub has_backup: bool,
    route: Option<&'static str>,
}

impl Row {
    pub fn after(mut self, steps: &[Step]) -> Row {
        self.preparation.extend(steps);
        self
    }

    pub fn quorate_only(self) -> Row {
        Row { peer: Peer::None, ..self }
    }

    pub fn with_sled(self) -> Row {
        Row { peer: Peer::Redb, ..self }
    }

    /// Calls go to the leader.
    pub fn on_three_members(self) -> Row {
        Row { members: 3, ..self }
    }

    /// For an operation that does not concern keys. It starts on an empty cluster, and is not repeated with pods.
    pub fn without_data(self) -> Row {
        Row { has_data: false, ..self }
    }

    /// Turns on the continuous backup, to the URL in `{archive}`.
    pub fn with_backup(self) -> Row {
        Row { has_backup: true, peer: Peer::None, ..self }
    }

    /// Also times the same calls through this path of the gateway.
    pub fn and_route(self, route: &'static str) -> Row {
        Row { route: Some(route), ..self }
    }

    /// The row that [`Row::and_route`] asked for.
    pub fn gateway_twin(&self) -> Option<Row> {
        let (Some(route), Action::Grpc(method, request)) = (self.route, self.timed.action) else { return None };
        let name = self.name.replacen(&format!("rpc {method}"), &format!("http {route}"), 1);
        let timed = Step { action: Action::Gateway(route, method, request), ..self.timed };
        Some(Row { name, timed, route: None, ..self.clone() })
    }
}
