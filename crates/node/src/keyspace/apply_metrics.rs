//! `etcd_server_apply_duration_seconds`: how long the state machine takes for each kind of command.

use crate::common::metrics::Histogram;
#[cfg(feature = "metrics")]
use crate::common::metrics::Scrape;
use quorate_core::request_id::Tag;
use quorate_core::{AuthCommand, Command, Op};
use std::time::Duration;

macro_rules! operations {
    ($($name:ident)*) => {
        /// The `op` label. Names are etcd's wherever etcd has the operation.
        #[derive(Clone, Copy, Debug)]
        enum Operation {
            $($name,)*
        }

        const LABELS: &[&str] = &[$(stringify!($name),)*];
    };
}

operations! {
    Put DeleteRange Txn Compaction LeaseGrant LeaseRevoke LeaseCheckpoint Alarm
    ClusterMemberAttrSet MemberForget ClusterVersionSet DowngradeInfoSet
    Authenticate SignOut AuthEnable AuthDisable
    AuthUserAdd AuthUserDelete AuthUserChangePassword AuthUserGrantRole AuthUserRevokeRole
    AuthRoleAdd AuthRoleDelete AuthRoleGrantPermission AuthRoleRevokePermission
}

impl Operation {
    fn of(command: &Command) -> Self {
        match command {
            // The log stores a put or a delete as a transaction of one operation, and of its request ID if it has one.
            Command::Txn(txn) => match (&txn.compares[..], &txn.success[..], &txn.failure[..]) {
                ([], [Op::Put(_)], []) => Self::Put,
                ([], [Op::DeleteRange(_)], []) => Self::DeleteRange,
                ([], [Op::Put(_), _], []) if Tag::of(txn).is_some() => Self::Put,
                ([], [Op::DeleteRange(_), _], []) if Tag::of(txn).is_some() => Self::DeleteRange,
                _ => Self::Txn,
            },
            Command::Compact { .. } => Self::Compaction,
            Command::LeaseGrant { .. } => Self::LeaseGrant,
            Command::LeaseRevoke { .. } => Self::LeaseRevoke,
            Command::LeaseCheckpoint { .. } => Self::LeaseCheckpoint,
            Command::MemberPublish { .. } => Self::ClusterMemberAttrSet,
            Command::MemberForget { .. } => Self::MemberForget,
            Command::AlarmActivate(_) | Command::AlarmDeactivate(_) => Self::Alarm,
            Command::ClusterVersionSet(_) => Self::ClusterVersionSet,
            Command::DowngradeEnable(_) | Command::DowngradeCancel => Self::DowngradeInfoSet,
            Command::Auth(command) => match command {
                AuthCommand::TokenAssign { .. } => Self::Authenticate,
                AuthCommand::TokenRevoke { .. } => Self::SignOut,
                AuthCommand::Enable => Self::AuthEnable,
                AuthCommand::Disable => Self::AuthDisable,
                AuthCommand::UserAdd { .. } => Self::AuthUserAdd,
                AuthCommand::UserDelete { .. } => Self::AuthUserDelete,
                AuthCommand::UserChangePassword { .. } => Self::AuthUserChangePassword,
                AuthCommand::UserGrantRole { .. } => Self::AuthUserGrantRole,
                AuthCommand::UserRevokeRole { .. } => Self::AuthUserRevokeRole,
                AuthCommand::RoleAdd { .. } => Self::AuthRoleAdd,
                AuthCommand::RoleDelete { .. } => Self::AuthRoleDelete,
                AuthCommand::RoleGrantPermission { .. } => Self::AuthRoleGrantPermission,
                AuthCommand::RoleRevokePermission { .. } => Self::AuthRoleRevokePermission,
            },
        }
    }
}

/// Indexed by operation, then by success.
pub(crate) struct ApplyDurations(Vec<[Histogram; 2]>);

impl Default for ApplyDurations {
    fn default() -> Self {
        Self(LABELS.iter().map(|_| [Histogram::for_requests(), Histogram::for_requests()]).collect())
    }
}

impl ApplyDurations {
    pub(super) fn observe(&self, command: &Command, succeeded: bool, took: Duration) {
        self.0[Operation::of(command) as usize][usize::from(succeeded)].observe(took);
    }

    /// As in etcd, a series appears with its first observation.
    #[cfg(feature = "metrics")]
    pub(crate) fn scrape(&self, out: &mut Scrape) {
        let help = "Time to apply one command; a single-operation transaction counts as that operation.";
        let mut family = out.histogram_vec("etcd_server_apply_duration_seconds", help, &["op", "success", "version"]);
        for (op, outcomes) in LABELS.iter().zip(&self.0) {
            for (success, durations) in ["false", "true"].into_iter().zip(outcomes) {
                if !durations.is_empty() {
                    family.histogram([op, success, "v3"], durations);
                }
            }
        }
    }
}
