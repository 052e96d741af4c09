//! Finds a point in the past of a running keyspace, for a revert.
//!
//! Unlike a restore, it follows the keyspace's ID, so it never reaches an earlier keyspace of the same name. Nor does it
//! settle for the last point before a gap.

use super::listing::Archive;
use super::plan::{last_point_before_wrong_clock, trim};
use super::summary::Window;
use super::target::Target;
use crate::catalog::Catalog;
use quorate_core::GroupId;
use quorate_crypto::Keyring;
use quorate_node::archive::ArchivedLog;

/// The most windows that an error lists.
const WINDOWS_SHOWN: usize = 3;

/// Why the archive lacks a point.
pub(crate) struct Missed {
    /// It names neither the store nor another keyspace.
    pub reason: String,
    /// Whether the point is after the archive's end.
    pub may_arrive: bool,
}

impl Missed {
    pub fn no_backup() -> Self {
        Self { reason: "the backup has nothing of this keyspace; see `quorate status`".into(), may_arrive: true }
    }
}

impl Archive {
    /// `timeline` is the one that the cluster writes. Without `named`, this reads the keyspace that owns the archive.
    pub(crate) fn log_until(
        &self,
        timeline: &str,
        named: Option<(GroupId, &str)>,
        target: Target,
        keyring: Option<&Keyring>,
    ) -> Result<Box<dyn ArchivedLog>, Missed> {
        let chain = self.chain(self.position(timeline).map_err(|_| Missed::no_backup())?);
        let tracks = match named {
            Some((id, name)) => self.tracks(&chain, id, name),
            None => chain.iter().map(|at| &self.catalogs[*at]).collect(),
        };
        let mut windows = Vec::new();
        for track in tracks {
            for span in track.spans().into_iter().rev() {
                let window = Window::new(&span);
                if !target.is_in(window) {
                    windows.push(window);
                } else if last_point_before_wrong_clock(&span, target).is_some() {
                    let reason = "the leader's clock was wrong around that time; give a revision instead".into();
                    return Err(Missed { reason, may_arrive: false });
                } else {
                    return Ok(self.log(track, trim(span, target), target, keyring));
                }
            }
        }
        let end = windows.first().ok_or_else(Missed::no_backup)?.end;
        let end_ms = Target::Time(end.time).time_ms().unwrap_or_default();
        let shown: Vec<_> = windows.iter().take(WINDOWS_SHOWN).rev().map(Window::to_string).collect();
        Err(Missed {
            reason: format!(
                "the backup does not have it either; since this keyspace was created or restored, it covers {}",
                shown.join(" and ")
            ),
            may_arrive: !target.precedes(end_ms, end.revision),
        })
    }

    /// The histories of a named keyspace in these timelines, newest first.
    fn tracks(&self, chain: &[usize], id: GroupId, name: &str) -> Vec<&Catalog> {
        let mut tracks = Vec::new();
        for keyspaces in chain.iter().map(|at| &self.keyspaces[*at]) {
            let Some(known) = keyspaces.known.get(&id).filter(|known| known.listed.name == name) else { break };
            tracks.extend(known.tracks.iter().rev());
            // It was created in this timeline. A forced cluster may have given out the same ID in an earlier one.
            if known.first_version > 0 {
                break;
            }
        }
        tracks
    }
}
