//! Finds out whether kube-controller-manager is running. No order of writes wins every race with its controllers.
//!
//! Its clock may differ from ours. So this does what its own replicas do: it ignores the times in the lease, and looks
//! for a change.

use std::time::Duration;

use quorate_client::Error;

use super::decode::{Lease, decode};
use super::present::Present;
use crate::report::{Reporter, Unit};

const LEASE: &str = "leases/kube-system/kube-controller-manager";
/// The default duration of that lease. A leader that steps down shortens it, but another replica then takes over.
const LEASE_SECONDS_MIN: u32 = 15;
/// A longer lease is not waited for.
const LEASE_SECONDS_MAX: u32 = 180;

pub const WARNING: &str = "kube-controller-manager's lease does not show that it has stopped. Its controllers can delete \
    or replace objects while they return, and its garbage collector still takes the restored owners for deleted. Stop \
    it and any operators before the revert; otherwise restart it right after the revert";

/// Without leader election there is no lease, so a missing one proves nothing.
pub async fn have_stopped(present: &impl Present, reporter: &dyn Reporter) -> Result<bool, Error> {
    let Some(first) = present.get(LEASE).await? else { return Ok(false) };
    let lease = decode::<Lease>(&first.value).map(|lease| lease.spec.lease_duration_seconds.max(LEASE_SECONDS_MIN));
    let Some(lease_seconds) = lease.filter(|seconds| *seconds <= LEASE_SECONDS_MAX) else { return Ok(false) };
    // Another replica takes over only at its next attempt after the lease has expired.
    let wait_seconds = u64::from(lease_seconds + lease_seconds / 3);
    let progress = reporter.progress("checking that kube-controller-manager has stopped", Unit::Seconds);
    let mut is_unchanged = true;
    for second in 0..wait_seconds {
        progress.update(second, wait_seconds);
        // A silent watch would prove nothing, because its member may be cut off.
        tokio::time::sleep(Duration::from_secs(1)).await;
        is_unchanged = present.get(LEASE).await?.is_some_and(|lease| lease.mod_revision == first.mod_revision);
        if !is_unchanged {
            break;
        }
    }
    progress.clear();
    Ok(is_unchanged)
}
