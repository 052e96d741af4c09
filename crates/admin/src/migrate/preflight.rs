//! Compares the target's limits with what the source needs, before anything is copied.

use quorate_proto::etcdserverpb::{RangeRequest, StatusRequest, StatusResponse};
use quorate_proto::quorate_v1::MemberReportRequest;

use super::cluster::{Cluster, probe};
use super::error::{Error, Result};
use super::leases::shortest_ttl;

/// etcd receives messages that exceed its `--max-request-bytes` by this much. A read is subject to no other limit.
const MESSAGE_OVERHEAD_BYTES: u64 = 512 << 10;
/// With a higher limit, the probe would be a burden on the source.
const PROBED_BYTES_MAX: u64 = 16 << 20;

/// What the target has yet to receive.
#[derive(Clone, Copy)]
pub enum Transfer {
    Nothing,
    Keys,
    Snapshot,
}

/// `target` may be another keyspace of the same members. A member of an earlier version reports only some limits.
pub async fn check(source: &Cluster, target: &Cluster, transfer: Transfer) -> Result<()> {
    let limits = match target.client.diagnostics().member_report(MemberReportRequest::default()).await {
        Err(error) if error.is_unimplemented() => return Ok(()),
        report => target.tag(report)?,
    };
    let status = source.tag(source.client.maintenance().status(StatusRequest {}).await)?;
    check_quota(&status, transfer, limits.quota_bytes)?;
    if matches!(transfer, Transfer::Keys) && (1..=status.db_size_in_use.unsigned_abs()).contains(&limits.quota_bytes) {
        source.reporter.warning(&format!(
            "the source uses {} bytes, and the target's quota or disk allows {}. If the copy stops, raise that and run \
             this command again",
            status.db_size_in_use, limits.quota_bytes
        ));
    }
    if let Some(ttl) = shortest_ttl(source).await?.filter(|ttl| *ttl < limits.min_lease_ttl_seconds) {
        return Err(Error::Unsuitable(format!(
            "the source has a lease of {ttl} s, but the target grants at least {} s; lower the target's \
             --election-timeout to the source's",
            limits.min_lease_ttl_seconds
        )));
    }
    let request_bytes = limits.max_request_bytes;
    if (1..=PROBED_BYTES_MAX).contains(&request_bytes) && receives(source, request_bytes + MESSAGE_OVERHEAD_BYTES).await
    {
        source.reporter.warning(&format!(
            "the source accepts larger requests than the target's --max-request-bytes of {request_bytes}. Raise that, \
             or such a write will stop the migration, and fail after the cutover"
        ));
    }
    Ok(())
}

/// A quota of 0 is not known.
fn check_quota(source: &StatusResponse, transfer: Transfer, quota_bytes: u64) -> Result<()> {
    let (needed_bytes, alternative) = match transfer {
        Transfer::Nothing => return Ok(()),
        // etcd's pages may be half empty.
        Transfer::Keys => (source.db_size_in_use.unsigned_abs() / 2, "compact"),
        Transfer::Snapshot => (source.db_size.unsigned_abs(), "compact and defragment"),
    };
    if quota_bytes == 0 || needed_bytes < quota_bytes {
        return Ok(());
    }
    Err(Error::Unsuitable(format!(
        "the source needs at least {needed_bytes} bytes, but the target's quota or disk allows {quota_bytes}; raise \
         that, or {alternative} the source"
    )))
}

/// Whether a read of a key of this length gets through.
async fn receives(source: &Cluster, key_bytes: u64) -> bool {
    let request = RangeRequest { key: vec![0; key_bytes as usize].into(), serializable: true, ..probe(0) };
    source.client.kv().range(request).await.is_ok()
}
