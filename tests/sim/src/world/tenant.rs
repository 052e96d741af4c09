//! [`Tenant`]: a keyspace with its own clients, whose history the oracle checks.

use super::restore::RestoredState;
use crate::history::{SharedHistory, Span, WatchLog};
use crate::plan::Load;
use crate::workers::Backup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The default keyspace's index among the tenants.
pub(super) const DEFAULT: usize = 0;

pub(super) struct Tenant {
    pub keyspace: &'static str,
    pub load: Load,
    pub history: SharedHistory,
    pub recorder: Arc<Mutex<WatchLog>>,
    pub backup: Backup,
    /// What the restores of the continuous backup have returned.
    pub restored: Vec<RestoredState>,
    /// Since this time, its replicas have been serving under one leader.
    pub settled: Duration,
    /// When each lease was last listed.
    pub last_seen: BTreeMap<i64, Duration>,
}

impl Tenant {
    pub fn new(keyspace: &'static str, load: Load) -> Tenant {
        let recorder = WatchLog { name: "recorder".into(), span: Span::all(), from: 1, ..WatchLog::default() };
        Tenant {
            keyspace,
            load,
            history: SharedHistory::default(),
            recorder: Arc::new(Mutex::new(recorder)),
            backup: Backup::default(),
            restored: Vec::new(),
            settled: Duration::ZERO,
            last_seen: BTreeMap::new(),
        }
    }
}
