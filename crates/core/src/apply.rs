//! The state machine's entry point. Computes the effects of a command without writing anything.

use crate::{
    Caller, Command, Delta, Effects, Rejection, Reply, Revision, SystemChange, View, alarm, auth, lease, txn, versions,
};
use alloc::vec;

/// Why a command stopped early.
pub(crate) enum Abort<E> {
    /// A client error, identical on every replica.
    Rejected(Rejection),
    /// The view could not be read.
    View(E),
}

impl<E> From<Rejection> for Abort<E> {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// The result of one step of a command.
pub(crate) type Outcome<T, V> = Result<T, Abort<<V as View>::Error>>;

/// Computes the effects of executing `command` as `caller` against `view`. Every replica gets the same result.
///
/// A command adds at most one revision. A rejected command has an empty delta.
///
/// # Errors
/// The view's error if a record could not be read. The command's outcome is then unknown and the node must stop.
pub fn apply<V: View>(view: &V, caller: &Caller, command: &Command) -> Result<Effects, V::Error> {
    match execute(view, caller, command, ReplyMode::Full) {
        Ok((reply, delta)) => Ok(Effects { reply: Ok(reply), delta }),
        Err(Abort::Rejected(rejection)) => Ok(Effects { reply: Err(rejection), delta: Delta::default() }),
        Err(Abort::View(error)) => Err(error),
    }
}

/// Computes only the delta of [`apply`], skipping reads that just the reply needs. For replicas on which no client is
/// waiting for the command.
///
/// # Errors
/// As [`apply`].
pub fn changes<V: View>(view: &V, caller: &Caller, command: &Command) -> Result<Delta, V::Error> {
    Ok(try_changes(view, caller, command)?.unwrap_or_default())
}

/// Like [`changes`], but returns the rejection of a rejected command instead of an empty delta.
///
/// # Errors
/// As [`apply`].
pub fn try_changes<V: View>(
    view: &V,
    caller: &Caller,
    command: &Command,
) -> Result<Result<Delta, Rejection>, V::Error> {
    match execute(view, caller, command, ReplyMode::DeltaOnly) {
        Ok((_, delta)) => Ok(Ok(delta)),
        Err(Abort::Rejected(rejection)) => Ok(Err(rejection)),
        Err(Abort::View(error)) => Err(error),
    }
}

/// Whether to build the full reply. The delta is the same in both modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    Full,
    DeltaOnly,
}

fn execute<V: View>(view: &V, caller: &Caller, command: &Command, mode: ReplyMode) -> Outcome<(Reply, Delta), V> {
    auth::authorize(view, caller, command)?;
    alarm::enforce(&view.alarms(), command)?;
    match command {
        Command::Txn(txn) => txn::apply(view, txn, mode),
        Command::Compact { revision } => Ok(compact(view, *revision)?),
        Command::LeaseGrant { id, ttl_seconds } => Ok(lease::grant(view, *id, *ttl_seconds)?),
        Command::LeaseRevoke { id } => lease::revoke(view, *id),
        Command::LeaseCheckpoint { remaining } => Ok(lease::checkpoint(view, remaining)),
        Command::MemberPublish { member, attributes } => {
            Ok((Reply::Member, system(SystemChange::MemberSet(*member, attributes.clone()))))
        }
        Command::MemberForget { member } => Ok((Reply::Member, system(SystemChange::MemberRemove(*member)))),
        Command::AlarmActivate(alarm) => Ok(alarm::activate(view, *alarm)),
        Command::AlarmDeactivate(alarm) => Ok(alarm::deactivate(view, *alarm)),
        Command::ClusterVersionSet(version) => Ok(versions::set(view, *version)),
        Command::DowngradeEnable(target) => Ok(versions::enable(view, *target)?),
        Command::DowngradeCancel => Ok(versions::cancel(view)?),
        Command::Auth(command) => Ok(auth::apply(view, command)?),
    }
}

fn compact<V: View>(view: &V, revision: Revision) -> Result<(Reply, Delta), Rejection> {
    // Like etcd, accept revision 0 on a store that has never been compacted. It is a no-op.
    if revision == Revision::ZERO && view.compacted() == Revision::ZERO {
        return Ok((Reply::Compact, Delta::default()));
    }
    if revision <= view.compacted() {
        return Err(Rejection::Compacted);
    }
    if revision > view.revision() {
        return Err(Rejection::FutureRevision);
    }
    // The compacted revision must be readable.
    let revision = view.jump_over(revision).unwrap_or(revision);
    Ok((Reply::Compact, Delta { compacted: Some(revision), ..Delta::default() }))
}

/// A delta with a single system table change.
pub(crate) fn system(change: SystemChange) -> Delta {
    Delta { system: vec![change], ..Delta::default() }
}
