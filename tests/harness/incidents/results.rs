//! The saved results: a file for each incident, target and application, so that a run can be repeated or resumed.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{Application, CallStats, Harm, Incident, Kind, Target};

/// The harm to one application in one run.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// The version of the server.
    pub server: String,
    /// What was counted.
    pub harm: Harm,
    /// See [`Outcome::new_leader_ms`](super::Outcome::new_leader_ms).
    pub new_leader_ms: Option<u64>,
}

/// A directory of results.
#[derive(Debug)]
pub struct Results(pub PathBuf);

impl Results {
    /// The directory with the results and logs of one run.
    pub fn run_dir(&self, incident: &Incident, target: Target) -> PathBuf {
        self.0.join(incident.name).join(target.name())
    }

    fn path(&self, incident: &Incident, target: Target, application: Application) -> PathBuf {
        self.run_dir(incident, target).join(format!("{}.json", application.name()))
    }

    /// Replaces a result.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, incident: &Incident, target: Target, application: Application, new: &Measurement) -> Result<()> {
        let mut saved =
            json!({ "server": new.server, "pause_ms": new.harm.pause_ms, "new_leader_ms": new.new_leader_ms });
        if let Some(CallStats { sent, failed, write_pause_ms, slowest_ms, late_p99_ms }) = new.harm.calls {
            saved["calls"] = json!({
                "sent": sent,
                "failed": failed,
                "write_pause_ms": write_pause_ms,
                "slowest_ms": slowest_ms,
                "late_p99_ms": late_p99_ms,
            });
        }
        for kind in Kind::ALL {
            saved[kind.name()] = new.harm.count(kind).into();
        }
        let path = self.path(incident, target, application);
        std::fs::write(&path, saved.to_string()).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes a result, if there is one.
    pub fn remove(&self, incident: &Incident, target: Target, application: Application) {
        let _ = std::fs::remove_file(self.path(incident, target, application));
    }

    /// Returns a result, unless it is missing or incomplete.
    pub fn load(&self, incident: &Incident, target: Target, application: Application) -> Option<Measurement> {
        let saved: Value =
            serde_json::from_slice(&std::fs::read(self.path(incident, target, application)).ok()?).ok()?;
        let counts = Kind::ALL.into_iter().map(|kind| Some((kind, saved[kind.name()].as_u64()?)));
        let harm = Harm {
            counts: counts.collect::<Option<_>>()?,
            pause_ms: saved["pause_ms"].as_u64()?,
            calls: call_stats(&saved["calls"]),
        };
        Some(Measurement {
            server: saved["server"].as_str()?.to_owned(),
            harm,
            new_leader_ms: saved["new_leader_ms"].as_u64(),
        })
    }
}

fn call_stats(saved: &Value) -> Option<CallStats> {
    Some(CallStats {
        sent: saved["sent"].as_u64()?,
        failed: saved["failed"].as_u64()?,
        write_pause_ms: saved["write_pause_ms"].as_u64()?,
        slowest_ms: saved["slowest_ms"].as_u64()?,
        late_p99_ms: saved["late_p99_ms"].as_u64(),
    })
}
