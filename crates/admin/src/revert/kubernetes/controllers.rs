//! Finds out whether kube-controller-manager is running. No order of writes wins every race with its controllers.

use std::time::Duration;

use quorate_client::Error;

use super::decode::{Lease, decode};
use super::present::Present;

const LEASE: &str = "leases/kube-system/kube-controller-manager";
/// The default duration of that lease. A leader that steps down shortens it, but another replica then takes over.
const LEASE_SECONDS_MIN: u32 = 15;

pub const WARNING: &str = "kube-controller-manager's lease does not show that it has stopped. Its controllers can delete \
    or replace objects while they return, and its garbage collector still takes the restored owners for deleted. Stop \
    it and any operators, and revert 15 s later; otherwise restart it right after the revert";

/// Without leader election there is no lease, so a missing one proves nothing.
pub async fn have_stopped(present: &impl Present) -> Result<bool, Error> {
    let Some(Lease { spec }) = present.get(LEASE).await?.and_then(|kv| decode(&kv.value)) else { return Ok(false) };
    let duration = Duration::from_secs(spec.lease_duration_seconds.max(LEASE_SECONDS_MIN).into());
    let silence = spec.renew_time.and_then(|renewed| renewed.time()?.elapsed().ok());
    Ok(silence.is_some_and(|silence| silence > duration))
}
