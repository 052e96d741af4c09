//! Finds out why a StatefulSet or a Job has no pod.
//!
//! If Pod Security, a quota or a webhook refuses a pod, no object records that. The cause is only in an event of the
//! controller that tried to create it.

use k8s_openapi::api::core::v1::Event;
use kube::ResourceExt as _;
use kube::api::ListParams;

use crate::error::Error;
use crate::owner::{Kind, Owner};

const REFUSED: &str = "FailedCreate";

/// Fails with the cause if the latest attempt to create a pod or a claim for `workload` was refused.
pub async fn check<K: Kind>(owner: &Owner, workload: &K) -> Result<(), Error> {
    let selector = format!("involvedObject.uid={}", workload.uid().unwrap_or_default());
    let events = match owner.api::<Event>().list(&ListParams::default().fields(&selector)).await {
        Ok(events) => events.items,
        // The caller's own message is then the best that there is.
        Err(error) => {
            tracing::warn!(%error, "cannot read the events that say why a pod is missing");
            return Ok(());
        }
    };
    let Some(cause) = refusal(&events) else { return Ok(()) };
    let message = format!("{} {} cannot create a pod: {cause}", K::kind(&()), workload.name_any());
    Err(Error::blocked("PodRefused", message))
}

/// Timestamps have whole seconds, in which a controller may first create a claim and then fail to create its pod.
fn refusal(events: &[Event]) -> Option<&str> {
    let is_refusal = |event: &Event| event.reason.as_deref() == Some(REFUSED);
    let latest = events.iter().max_by_key(|event| (event.last_timestamp.as_ref(), is_refusal(event)))?;
    latest.message.as_deref().filter(|_| is_refusal(latest))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_counts_until_a_later_attempt_succeeds() {
        let event = |reason: &str, second: u32| -> Event {
            let event = json!({
                "metadata": {},
                "involvedObject": {},
                "reason": reason,
                "message": "violates PodSecurity",
                "lastTimestamp": format!("2026-01-01T00:00:0{second}Z"),
            });
            serde_json::from_value(event).unwrap()
        };
        assert_eq!(refusal(&[]), None);
        assert_eq!(refusal(&[event(REFUSED, 1), event("SuccessfulCreate", 1)]), Some("violates PodSecurity"));
        assert_eq!(refusal(&[event("SuccessfulCreate", 2), event(REFUSED, 1)]), None);
    }
}
