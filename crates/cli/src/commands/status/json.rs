//! `status -w json`: the document of `check health`, with the keyspaces, the backup and the members' URLs.

use serde_json::{Value, json};

use super::{Backup, Status};
use crate::commands::{check, keyspace};

pub(super) fn render(status: &Status) -> Value {
    let mut document = check::health_document(&status.assessment, &status.observation);
    for (index, member) in status.observation.members.iter().enumerate() {
        document["members"][index]["client_urls"] = json!(member.client_urls);
        document["members"][index]["version"] =
            json!(super::versions::of(member).filter(|version| !version.is_empty()));
    }
    document["context"] = json!(status.context);
    document["keyspace"] = json!(status.keyspace);
    document["auth_enabled"] = json!(status.is_auth_enabled);
    document["since"] = status.since.to_json();
    document["keyspaces"] = status.keyspaces.iter().map(keyspace::to_json).collect();
    document["backup"] = match status.backup() {
        Backup::Unknown => json!({ "state": "unknown" }),
        Backup::Off => json!({ "state": "off" }),
        Backup::NoUploader => json!({ "state": "no_uploader" }),
        Backup::Active(report) => json!({
            "state": if report.error.is_empty() { "on" } else { "failing" },
            "lag_seconds": report.lag_millis as f64 / 1000.0,
            "last_base": (report.last_base > 0).then_some(report.last_base),
            "error": (!report.error.is_empty()).then_some(&report.error),
        }),
    };
    document
}
