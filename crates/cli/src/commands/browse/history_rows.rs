//! The lines of `history`.

use std::time::SystemTime;

use quorate_client::{KeyValue, KeyVersion};
use quorate_proto::quorate_v1::RevisionChanges;
use quorate_proto::unix_time::time_from_seconds;
use serde_json::{Value, json};

use super::listing::{Row, Style, base64, lease};
use crate::output::decoded::indent_under;

fn rfc3339(time: Option<SystemTime>) -> Option<String> {
    time.map(|time| humantime::format_rfc3339_seconds(time).to_string())
}

/// One write to a key.
pub struct Version {
    revision: i64,
    /// `None` for a deletion.
    kv: Option<KeyValue>,
    time: Option<String>,
}

impl Version {
    pub fn new(revision: i64, kv: Option<KeyValue>, time: Option<SystemTime>) -> Self {
        Self { revision, kv, time: rfc3339(time) }
    }
}

impl From<KeyVersion> for Version {
    fn from(version: KeyVersion) -> Self {
        Self::new(version.revision, version.kv, version.time)
    }
}

/// The time comes last, so that the other columns are in the same place whether it is known or not.
impl Row<6> for Version {
    fn line(&self, style: Style) -> String {
        let revision = self.revision;
        let time = self.time.as_ref().map(|time| format!("\t{time}")).unwrap_or_default();
        let Some(kv) = &self.kv else { return format!("{revision}\tDELETE\t{time}").trim_end().to_owned() };
        match style.object(kv) {
            Some(object) => {
                indent_under(format!("{revision}\tPUT\t{}{time}", object.summary()), object.to_yaml().lines())
            }
            None => format!("{revision}\tPUT\t{}{time}", style.text(&kv.value)),
        }
    }

    fn cells(&self, style: Style) -> [String; 6] {
        let revision = self.revision.to_string();
        let time = self.time.clone().unwrap_or_default();
        match &self.kv {
            Some(kv) => [revision, "PUT".into(), kv.version.to_string(), lease(kv.lease), style.text(&kv.value), time],
            None => [revision, "DELETE".into(), String::new(), String::new(), String::new(), time],
        }
    }

    fn json(&self, style: Style) -> Value {
        let mut json = match &self.kv {
            Some(kv) => json!({ "revision": self.revision, "type": "PUT", "kv": style.json(kv) }),
            None => json!({ "revision": self.revision, "type": "DELETE" }),
        };
        if let Some(time) = &self.time {
            json["time"] = time.as_str().into();
        }
        json
    }
}

/// What one revision did under a prefix.
pub struct Summary(pub RevisionChanges);

/// What all keys of a revision begin with, up to a slash if it has one.
pub fn common_prefix(change: &RevisionChanges) -> &[u8] {
    let length = change.first_key.iter().zip(&change.last_key).take_while(|(first, last)| first == last).count();
    let common = &change.first_key[..length];
    common.iter().rposition(|byte| *byte == b'/').map_or(common, |slash| &common[..=slash])
}

impl Summary {
    fn time(&self) -> Option<String> {
        rfc3339(time_from_seconds(self.0.time_seconds))
    }

    fn keys(&self, style: Style) -> String {
        let Self(change) = self;
        let [first, last] = [&change.first_key, &change.last_key].map(|key| style.text(key));
        match (change.puts + change.deletions, common_prefix(change)) {
            (1, _) => first,
            (2, _) => format!("{first} and {last}"),
            (count, []) => format!("{count} keys, from {first} to {last}"),
            (count, prefix) => format!("{count} keys under {}", style.text(prefix)),
        }
    }
}

impl Row<5> for Summary {
    fn line(&self, style: Style) -> String {
        let kind = match (self.0.puts, self.0.deletions) {
            (_, 0) => "PUT".to_owned(),
            (0, _) => "DELETE".to_owned(),
            (puts, deletions) => format!("PUT {puts}, DELETE {deletions}"),
        };
        let time = self.time().map(|time| format!("\t{time}")).unwrap_or_default();
        format!("{}\t{kind}\t{}{time}", self.0.revision, self.keys(style))
    }

    fn cells(&self, style: Style) -> [String; 5] {
        let RevisionChanges { revision, puts, deletions, .. } = &self.0;
        let time = self.time().unwrap_or_default();
        [revision.to_string(), time, puts.to_string(), deletions.to_string(), self.keys(style)]
    }

    fn json(&self, _: Style) -> Value {
        let RevisionChanges { revision, puts, deletions, first_key, last_key, .. } = &self.0;
        json!({
            "revision": revision,
            "time": self.time(),
            "puts": puts,
            "deletions": deletions,
            "first_key": base64(first_key),
            "last_key": base64(last_key),
        })
    }
}
