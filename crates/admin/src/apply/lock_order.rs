//! Plans what turning authentication on in the default keyspace needs of the keyspaces that are open. Does no I/O.
//!
//! The server refuses that step while one is open and not declared so. Each must first be locked, declared or deleted.

use quorate_client::KeyspaceStatus;

use super::desired::Scope;
use super::step::{AuthOperation, Operation, Step, Steps};
use super::{DEFAULT_KEYSPACE, Error, ROOT};

/// Whether the keyspace keeps authentication from being turned on in the default one.
pub(super) fn is_obstacle(status: &KeyspaceStatus) -> bool {
    status.name != DEFAULT_KEYSPACE && status.is_open() && !status.is_declared_open()
}

/// The switch of an obstacle. One that only declares its root is locked, as it would be if the same file created it.
pub(super) fn auth_of_obstacle(scope: &Scope) -> Option<bool> {
    scope.auth.or(scope.user(ROOT).map(|_| true))
}

/// The position of the step that turns authentication on in the default keyspace.
pub(super) fn enabling_step(steps: &Steps<'_>) -> Option<usize> {
    steps.list.iter().position(|step| step.change.keyspace == DEFAULT_KEYSPACE && enables(step))
}

/// Moves the steps of the obstacles before that step, or refuses if they would leave one in place.
pub(super) fn clear_obstacles_first(existing: &[KeyspaceStatus], steps: &mut Steps<'_>) -> Result<(), Error> {
    let Some(position) = enabling_step(steps) else { return Ok(()) };
    let obstacles: Vec<_> = existing.iter().filter(|status| is_obstacle(status)).map(|status| &status.name).collect();
    let is_cleared = |name: &str| steps.list.iter().any(|step| step.change.keyspace == name && clears(step));
    let refusal = |name| {
        format!(
            "keyspace {name} would stay open after authentication is turned on; declare it with `auth: true` and its \
             user root, or with `auth: false` to leave it open"
        )
    };
    let refusals: Vec<_> = obstacles.iter().filter(|name| !is_cleared(name)).map(refusal).collect();
    if !refusals.is_empty() {
        return Err(Error::Refused(refusals.join("\n")));
    }
    // The sort is stable.
    steps.list[position..].sort_by_key(|step| !obstacles.contains(&&step.change.keyspace));
    Ok(())
}

fn enables(step: &Step<'_>) -> bool {
    use AuthOperation::{Enable, EnableForCertificate};
    matches!(step.operation, Operation::Auth { operation: Enable | EnableForCertificate, .. })
}

fn clears(step: &Step<'_>) -> bool {
    match &step.operation {
        Operation::UpdateKeyspace { settings, .. } => settings.open(),
        Operation::DeleteKeyspace { .. } => true,
        Operation::Auth { .. } => enables(step),
        Operation::CreateKeyspace { .. } => false,
    }
}
