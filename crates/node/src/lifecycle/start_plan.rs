//! Decides what a start has to do, from the flags, the markers, the state of the data and what the peers know.
//!
//! `--force-new-cluster` tends to be left in unit files, where every restart would evict the members that have joined
//! since. It therefore takes effect once, and not again until the member has been started without it.

use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::data_dir::generation::Generation;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::retired;
use crate::data_dir::text_file::{read_text, remove_file};
use crate::env::Env;
use crate::integrity::rebuild::{self, RebuildMarker};
use crate::recovery::rollback;
use quorate_crypto::Keyring;
use quorate_proto::peer::DiskMark;

/// This file exists if the flag has been applied and the member has not since been started without it.
const FORCED_FILE: &str = "FORCED-NEW-CLUSTER";

/// What earlier runs have left in the data directory, and the flag that can overrule it.
#[derive(Default)]
pub(super) struct Markers {
    has_force_flag: bool,
    was_forced: bool,
    is_rolled_back: bool,
    rebuild: Option<RebuildMarker>,
    /// Whether this start has done the rebuild that the markers ask for.
    pub is_rebuilt: bool,
    pub peer_urls: Vec<String>,
}

/// The default keyspace's stored state, which `S` gives access to.
pub(super) enum Data<S> {
    Intact(S),
    Corrupt(String),
    /// It was not opened, because the markers call for a rebuild.
    Condemned,
}

/// What a start has found out besides the markers.
pub(super) struct Facts<'a, S> {
    pub data: Data<S>,
    /// The configured keys, if the directory is not encrypted yet.
    pub encrypt_with: Option<&'a Keyring>,
    /// A peer's evidence that this disk went back in time.
    pub rollback: Option<DiskMark>,
}

pub(super) enum StartPlan<'a, S> {
    /// Serve the local data.
    Resume(S),
    /// Replace it with a peer's.
    Rebuild {
        marker: RebuildMarker,
        is_rolled_back: bool,
    },
    /// Serve it on a new timeline, even after a `rollback`. The peers may be lost for good.
    Force {
        store: S,
        rollback: Option<DiskMark>,
    },
    /// Replace it with an encrypted copy. There is a `rollback` only if the next round forces.
    Encrypt {
        store: S,
        keyring: &'a Keyring,
        rollback: Option<DiskMark>,
    },
    /// These two end the attempt. They leave a marker for the next one if the member may rebuild itself.
    ReportCorruption(String),
    ReportRollback(DiskMark),
}

impl<'a, S> Facts<'a, S> {
    pub fn decide(self, markers: &Markers) -> StartPlan<'a, S> {
        let Self { data, encrypt_with, rollback } = self;
        // Before corruption, because an ordinary rebuild would keep the old disk's votes.
        if let Some(known) = rollback.filter(|_| !markers.is_forced()) {
            return StartPlan::ReportRollback(known);
        }
        let store = match data {
            Data::Intact(store) => store,
            Data::Corrupt(corruption) => return StartPlan::ReportCorruption(corruption),
            Data::Condemned => {
                return StartPlan::Rebuild { marker: markers.rebuild_marker(), is_rolled_back: markers.is_rolled_back };
            }
        };
        if let Some(keyring) = encrypt_with {
            return StartPlan::Encrypt { store, keyring, rollback };
        }
        if markers.is_forced() { StartPlan::Force { store, rollback } } else { StartPlan::Resume(store) }
    }
}

impl Markers {
    pub fn read(config: &Config, env: &dyn Env, identity: &DataIdentity) -> Result<Self, Error> {
        Ok(Self {
            has_force_flag: config.force_new_cluster,
            is_rebuilt: false,
            was_forced: read_text(env.disk().as_ref(), &config.data_dir.join(FORCED_FILE))?.is_some(),
            is_rolled_back: Generation::read(&config.data_dir, env)?.is_rolled_back,
            rebuild: RebuildMarker::read(&config.data_dir, env)?,
            peer_urls: rebuild::others(config, env, identity),
        })
    }

    /// Whether this start applies `--force-new-cluster`.
    pub fn is_forced(&self) -> bool {
        self.has_force_flag && !self.was_forced
    }

    pub fn is_rebuild_due(&self) -> bool {
        !self.is_forced() && !self.is_rebuilt && self.rebuild_marker().due.is_some()
    }

    /// The URLs of the peers that could replace damaged data.
    pub fn rebuild_sources(&self) -> &[String] {
        if self.is_forced() { &[] } else { &self.peer_urls }
    }

    /// The number of consecutive rebuilds so far.
    pub fn rebuilds(&self) -> u32 {
        if self.is_forced() { 0 } else { self.rebuild_marker().attempts }
    }

    fn rebuild_marker(&self) -> RebuildMarker {
        let marker = self.rebuild.clone().unwrap_or_default();
        if !self.is_rolled_back {
            return marker;
        }
        RebuildMarker { due: Some(rollback::REASON.into()), peer_urls: self.peer_urls.clone(), ..marker }
    }

    /// Call it once the plan has been carried out. After an earlier crash, the next start only repeats the plan.
    pub fn update(&self, config: &Config, env: &dyn Env) -> Result<(), Error> {
        let disk = env.disk();
        let dir = &config.data_dir;
        let path = dir.join(FORCED_FILE);
        match (self.has_force_flag, self.was_forced) {
            (false, false) => {}
            (false, true) => remove_file(disk.as_ref(), dir, &path)?,
            (true, true) => tracing::warn!(
                "--force-new-cluster was applied at an earlier start and is IGNORED now, so members that have joined \
                 since remain. Remove it from the command line. (To use it again, start the member once without it.)"
            ),
            (true, false) => {
                if self.rebuild.is_some() {
                    // There are no peers left to rebuild from.
                    RebuildMarker::remove(dir, env)?;
                }
                // A removed member that forces a new cluster is a member again.
                retired::withdraw(dir, env)?;
                disk.create(&path)
                    .and_then(|file| file.sync_data())
                    .and_then(|()| disk.sync_dir(dir))
                    .context(path.display())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_overrides_a_rebuild_but_only_once() {
        for (has_force_flag, was_forced, is_forced) in [(true, false, true), (false, false, false), (true, true, false)]
        {
            let markers = Markers { has_force_flag, was_forced, is_rolled_back: true, ..Markers::default() };
            assert_eq!((markers.is_forced(), markers.is_rebuild_due()), (is_forced, !is_forced));
        }
    }

    #[test]
    fn only_a_forced_start_goes_on_after_a_rollback() {
        let decide = |data, has_force_flag, is_rolled_back: bool| {
            Facts { data, encrypt_with: None, rollback: is_rolled_back.then(DiskMark::default) }
                .decide(&Markers { has_force_flag, ..Markers::default() })
        };
        let corrupt = || Data::Corrupt(String::new());
        assert!(matches!(decide(Data::Intact(()), false, false), StartPlan::Resume(())));
        assert!(matches!(decide(Data::Intact(()), false, true), StartPlan::ReportRollback(_)));
        assert!(matches!(decide(corrupt(), false, true), StartPlan::ReportRollback(_)));
        assert!(matches!(decide(Data::Intact(()), true, true), StartPlan::Force { rollback: Some(_), .. }));
        assert!(matches!(decide(corrupt(), true, false), StartPlan::ReportCorruption(_)));
    }
}
