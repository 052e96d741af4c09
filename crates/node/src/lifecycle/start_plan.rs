//! Reads the markers in a data directory, and decides from them and the flags what this start has to do.
//!
//! `--force-new-cluster` tends to be left in unit files, where every restart would evict the members that have joined
//! since. It therefore takes effect once, and not again until the member has been started without it.

use crate::common::error::Context;
use crate::data_dir::generation::Generation;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::text_file::{read_text, remove_file};
use crate::env::Env;
use crate::integrity::rebuild::{self, RebuildMarker};
use crate::recovery::rollback;
use crate::{Config, Error};

/// This file exists if the flag has been applied and the member has not since been started without it.
const FORCED_FILE: &str = "FORCED-NEW-CLUSTER";

/// What earlier runs have left in the data directory.
#[derive(Default)]
pub(super) struct Markers {
    was_forced: bool,
    is_rolled_back: bool,
    rebuild: Option<RebuildMarker>,
    pub peer_urls: Vec<String>,
}

/// Where the default keyspace's state comes from.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StartPlan {
    /// The local data. `rebuilds` counts the consecutive rebuilds so far.
    Resume { rebuilds: u32 },
    /// A peer's data.
    Rebuild { marker: RebuildMarker, is_rolled_back: bool },
    /// The local data, on a new timeline. The peers may be lost for good.
    Force,
}

impl Markers {
    pub fn read(config: &Config, env: &dyn Env, identity: &DataIdentity) -> Result<Self, Error> {
        Ok(Self {
            was_forced: read_text(env.disk().as_ref(), &config.data_dir.join(FORCED_FILE))?.is_some(),
            is_rolled_back: Generation::read(&config.data_dir, env)?.is_rolled_back,
            rebuild: RebuildMarker::read(&config.data_dir, env)?,
            peer_urls: rebuild::others(config, env, identity),
        })
    }

    pub fn decide(&self, has_force_flag: bool) -> StartPlan {
        let marker = self.rebuild.clone().unwrap_or_default();
        if has_force_flag && !self.was_forced {
            StartPlan::Force
        } else if self.is_rolled_back {
            let marker =
                RebuildMarker { due: Some(rollback::REASON.into()), peer_urls: self.peer_urls.clone(), ..marker };
            StartPlan::Rebuild { marker, is_rolled_back: true }
        } else if marker.due.is_some() {
            StartPlan::Rebuild { marker, is_rolled_back: false }
        } else {
            StartPlan::Resume { rebuilds: marker.attempts }
        }
    }

    /// Call it once the plan has been carried out. After an earlier crash, the next start only repeats the plan.
    pub fn update(&self, config: &Config, env: &dyn Env) -> Result<(), Error> {
        let disk = env.disk();
        let dir = &config.data_dir;
        let path = dir.join(FORCED_FILE);
        match (config.force_new_cluster, self.was_forced) {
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
        let rolled_back = Markers { is_rolled_back: true, ..Markers::default() };
        assert_eq!(rolled_back.decide(true), StartPlan::Force);
        assert!(matches!(rolled_back.decide(false), StartPlan::Rebuild { is_rolled_back: true, .. }));
        assert_eq!(Markers { was_forced: true, ..Markers::default() }.decide(true), StartPlan::Resume { rebuilds: 0 });
    }
}
