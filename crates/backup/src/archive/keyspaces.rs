//! The named keyspaces of one timeline: the versions of the catalog, and each keyspace's bases and segments.

use super::summary::{KeyspaceBackup, Point, Timeline, Window, system_time};
use super::target::Target;
use crate::Location;
use crate::catalog::{Catalog, Span, list};
use crate::error::{BackupError, Result};
use crate::format::{CatalogVersion, IncludesKeyspaces, Listed, Name, Origin, TimelineId, Track, unseal};
use crate::shared;
use bytes::Bytes;
use quorate_core::{GroupId, Revision};
use quorate_crypto::Keyring;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An idle keyspace extends its window every 30 s. One that is further behind the others was not being archived.
const IDLE_LAG_MAX_MS: u64 = 45_000;

pub(super) struct Keyspaces {
    pub timeline: TimelineId,
    /// The latest time that any keyspace has archived, including the default one.
    end_time_ms: u64,
    /// In the order of the log.
    pub versions: Vec<(CatalogVersion, Vec<Listed>)>,
    version_bytes: BTreeMap<CatalogVersion, u64>,
    /// Every keyspace that any version lists.
    pub known: BTreeMap<GroupId, Known>,
    /// Damage that cannot be attributed to one keyspace.
    pub problems: Vec<String>,
    /// The first of those that concerns the catalog, and so may hide whole keyspaces.
    pub catalog_problem: Option<String>,
    /// The time of the oldest base of a keyspace that no version lists.
    unlisted_since_ms: Option<u64>,
}

/// A keyspace that exists, or has existed.
pub(super) struct Known {
    /// As the last version that has it lists it.
    pub listed: Listed,
    /// The positions in [`Keyspaces::versions`] of the first and the last version that have it.
    pub first_version: usize,
    pub last_version: usize,
    /// Oldest first. Only the newest may lack a base.
    pub tracks: Vec<Catalog>,
    /// That of the timeline which holds the tracks.
    pub origin: Option<Origin>,
}

impl Keyspaces {
    pub(super) async fn load(location: &Location, default: &Catalog) -> Result<Self> {
        let timeline = default.home.timeline();
        // First, because it is uploaded after the catalog.
        let had_catalog = !list::<IncludesKeyspaces>(location, timeline, None).await?.is_empty();
        let (tracks, mut problems) = shared::load_tracks(location, timeline).await?;
        // After the tracks, because a keyspace is listed before it has data.
        let (versions, version_bytes) = shared::catalog_versions(location, timeline).await?;
        let first_of_catalog = problems.len();
        problems.extend(versions.problems);
        // The marker is as old as the catalog, and may have been lost with it.
        if (had_catalog || !tracks.is_empty()) && version_bytes.is_empty() {
            let directory = CatalogVersion::directory(timeline);
            problems.push(format!("{directory}: the cluster had named keyspaces, but their catalog is missing"));
        }
        let is_listed = |track: &Track| versions.found.iter().flat_map(|it| &it.1).any(|it| it.id == track.keyspace);
        let unlisted_bases = tracks.iter().filter(|(track, _)| !is_listed(track)).flat_map(|(_, it)| &it.bases);
        let unlisted_since_ms = unlisted_bases.map(|(base, _)| base.time_ms).min();
        let (known, unlisted) = assign_tracks(default.origin, &versions.found, tracks);
        problems.extend(unlisted.into_iter().map(|keyspace| {
            let directory = CatalogVersion::directory(timeline);
            format!("{directory}: the version that lists the keyspace with ID {} is missing", keyspace.get())
        }));
        let end_time_ms = end_time_ms(default, &known);
        let catalog_problem = problems.get(first_of_catalog).cloned();
        Ok(Self {
            timeline,
            end_time_ms,
            versions: versions.found,
            version_bytes,
            known,
            problems,
            catalog_problem,
            unlisted_since_ms,
        })
    }

    /// Whether the target is from before the timeline began. A repair copies that part of the default keyspace only.
    pub(super) fn began_after(&self, target: Target) -> bool {
        self.version_at(target).is_none() && target.precedes(self.timeline.created_ms(), Revision::ZERO)
    }

    /// The keyspaces of the timeline that was current at `target`. `earlier` are those before this one, newest first.
    pub(super) fn current_at<'a>(&'a self, earlier: &'a [Arc<Self>], target: Target) -> &'a Self {
        let mut timelines = [self].into_iter().chain(earlier.iter().map(Arc::as_ref));
        timelines.find(|keyspaces| !keyspaces.began_after(target)).unwrap_or(self)
    }

    /// The damage that may hide a keyspace which existed at `target`.
    pub(super) fn catalog_problem_at(&self, target: Target) -> Option<String> {
        let has_unlisted = self.unlisted_since_ms.is_some_and(|since_ms| !target.precedes(since_ms, Revision::ZERO));
        let directory = CatalogVersion::directory(self.timeline);
        let lost = (has_unlisted && self.version_at(target).is_none())
            .then(|| format!("{directory}: the version that was current at {target} is missing"));
        self.catalog_problem.clone().or(lost)
    }

    /// Fails if the timeline had a catalog, and no version of it can be read.
    pub(super) fn check_catalog(&self) -> Result<()> {
        let problem = self.catalog_problem.clone().filter(|_| self.versions.is_empty());
        problem.map_or(Ok(()), |problem| Err(BackupError::Missing(problem)))
    }

    /// The end of `span`, if the latest write is wanted and other keyspaces were archived for clearly longer.
    pub(super) fn early_end(&self, span: &Span, target: Target) -> Option<Point> {
        let is_behind = self.end_time_ms.saturating_sub(span.end_time_ms) > IDLE_LAG_MAX_MS;
        (target == Target::Latest && is_behind).then(|| Window::new(span).end)
    }

    /// The position of the version that was current at `target`. It is the last one that is not later, so a version
    /// from a clock that was ahead does not hide those after it.
    pub(super) fn version_at(&self, target: Target) -> Option<usize> {
        self.versions.iter().rposition(|(version, _)| !target.precedes(version.time_ms, Revision::ZERO))
    }

    /// When the catalog dropped the keyspace.
    pub(super) fn deleted_ms(&self, known: &Known) -> Option<u64> {
        self.versions.get(known.last_version + 1).map(|(version, _)| version.time_ms)
    }

    /// Fails if an object of the keyspace is missing.
    pub(super) fn check_objects(known: &Known) -> Result<()> {
        known.tracks.iter().flat_map(Catalog::missing).next().map_or(Ok(()), |it| Err(BackupError::Missing(it)))
    }

    /// Also fails if the keyspace still exists and its newest track has no base.
    pub(super) fn check_complete(&self, known: &Known) -> Result<()> {
        Self::check_objects(known)?;
        let needs_base = known.listed.is_covered && self.deleted_ms(known).is_none();
        if needs_base && known.tracks.last().is_none_or(|track| track.bases.is_empty()) {
            return Err(BackupError::Missing("the base is missing, or is still uploading".into()));
        }
        Ok(())
    }

    /// By name, and then oldest first.
    pub(super) fn summaries(&self) -> Vec<KeyspaceBackup> {
        let summarize = |known: &Known| {
            let tracks: Vec<_> = known.tracks.iter().map(Timeline::new).collect();
            // Where an older track lacks a base, a gap follows, and no upload will come.
            let mut problems: Vec<_> = known.tracks.iter().rev().skip(1).flat_map(Catalog::missing).collect();
            problems.extend(tracks.last().into_iter().flat_map(|newest| newest.problems.clone()));
            if problems.is_empty() {
                problems.extend(self.check_complete(known).err().map(|error| error.to_string()));
            }
            KeyspaceBackup {
                name: known.listed.name.clone(),
                is_covered: known.listed.is_covered,
                deleted: self.deleted_ms(known).map(system_time),
                bytes: tracks.iter().map(|track| track.bytes).sum(),
                windows: tracks.into_iter().flat_map(|track| track.windows).collect(),
                problems,
            }
        };
        let mut summaries: Vec<_> = self.known.values().map(summarize).collect();
        summaries.sort_by(|a, b| a.name.cmp(&b.name));
        summaries
    }

    /// The settings of the keyspaces in the version at `position`.
    pub(super) async fn settings(
        &self,
        location: &Location,
        keyring: Option<&Keyring>,
        position: usize,
    ) -> Result<BTreeMap<GroupId, Bytes>> {
        let (version, table) = &self.versions[position];
        let name = version.path(self.timeline);
        let object = location.get_start(&name, self.version_bytes[version]).await?;
        let object = object.ok_or_else(|| BackupError::Missing(format!("{name} is missing")))?;
        let frames = unseal(&name, keyring, object.get(version.table_bytes as usize..).unwrap_or_default())?;
        let settings = table.iter().zip(&frames).map(|(listed, frame)| {
            let line = listed.settings_frame(&[]);
            frame.starts_with(&line).then(|| (listed.id, frame.slice(line.len()..)))
        });
        let settings = settings.collect::<Option<_>>().filter(|_| frames.len() == table.len());
        settings.ok_or_else(|| BackupError::corrupt(&name, "its table does not match its settings"))
    }
}

fn end_time_ms(default: &Catalog, named: &BTreeMap<GroupId, Known>) -> u64 {
    let tracks = named.values().filter_map(|known| known.tracks.last()).chain([default]);
    tracks.filter_map(|track| track.spans().pop()).map(|span| span.end_time_ms).max().unwrap_or(0)
}

/// Sorts the tracks into the keyspaces that `versions` list. Also returns the keyspaces that have a base but no listing.
fn assign_tracks(
    origin: Option<Origin>,
    versions: &[(CatalogVersion, Vec<Listed>)],
    tracks: BTreeMap<Track, Catalog>,
) -> (BTreeMap<GroupId, Known>, Vec<GroupId>) {
    let mut known: BTreeMap<GroupId, Known> = BTreeMap::new();
    for (position, (_, table)) in versions.iter().enumerate() {
        for listed in table {
            let first_version = known.get(&listed.id).map_or(position, |known| known.first_version);
            let entry =
                Known { listed: listed.clone(), first_version, last_version: position, tracks: Vec::new(), origin };
            known.insert(listed.id, entry);
        }
    }
    let mut unlisted = Vec::new();
    for (track, catalog) in tracks {
        match known.get_mut(&track.keyspace) {
            // Without a base, these are the remains of an expired track in packs that others still need.
            Some(known) if catalog.bases.is_empty() && !known.listed.is_covered => {}
            None if catalog.bases.is_empty() => {}
            // The keyspace was gone by the oldest version that retention has kept, and its last base arrived late.
            None if versions.first().is_some_and(|(oldest, _)| track.timeline.created_ms() < oldest.time_ms) => {}
            Some(known) => {
                known.tracks.retain(|older| !older.bases.is_empty());
                known.tracks.push(catalog);
            }
            None => unlisted.push(track.keyspace),
        }
    }
    // A leader that misses its predecessor's head starts a track, and the next leader may continue the older one.
    for known in known.values_mut() {
        if let [older @ .., newest] = &known.tracks[..]
            && newest.bases.is_empty()
            && older.iter().any(|track| track.restores_all_of(newest))
        {
            known.tracks.pop();
        }
    }
    // Retention removes all bases of a deleted keyspace before the versions that list it, and before the heads that
    // announce those bases.
    for deleted in known.values_mut().filter(|known| known.last_version + 1 < versions.len()) {
        if let [only] = &mut deleted.tracks[..]
            && only.bases.is_empty()
        {
            only.announced_base = None;
        }
    }
    (known, unlisted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::selection::{Choice, choose_span, select};
    use crate::catalog::tests::catalog;
    use quorate_core::ClusterId;

    const ID: GroupId = GroupId::new(7);

    /// The first version lists the keyspace, and the second does not.
    fn versions() -> [(CatalogVersion, Vec<Listed>); 2] {
        let version = |next| CatalogVersion { next, time_ms: next, table_bytes: 0 };
        let listed = Listed { id: ID, name: "scratch".into(), is_covered: true };
        [(version(1), vec![listed]), (version(2), Vec::new())]
    }

    fn origin() -> Origin {
        let zero = "0000000000000000";
        Origin::parse(&format!("created-1-{zero}-{zero}-0-{zero}-0-{zero}")).unwrap()
    }

    fn track(created_ms: u64) -> Track {
        Track { keyspace: ID, timeline: TimelineId::new(ClusterId::new(1), created_ms, None) }
    }

    #[test]
    fn a_reused_name_without_a_base_is_reported_as_not_archived_yet() {
        let mut versions = versions();
        versions[1].1.push(Listed { id: GroupId::new(8), name: "scratch".into(), is_covered: true });
        let (known, _) = assign_tracks(None, &versions, [(track(1), catalog("b0 !0-1"))].into());
        let mut default = catalog("b0 !0-3");
        default.origin = Some(origin());
        let keyspaces = Keyspaces {
            timeline: default.home.timeline(),
            end_time_ms: 3,
            versions: versions.into(),
            version_bytes: BTreeMap::new(),
            known,
            problems: Vec::new(),
            catalog_problem: None,
            unlisted_since_ms: None,
        };
        let dir = tempfile::tempdir().unwrap();
        let location = Location::open(&format!("file://{}", dir.path().display()).parse().unwrap()).unwrap();
        let archive = crate::Archive { location, catalogs: vec![default], keyspaces: vec![keyspaces.into()] };
        let error = archive.plan_keyspace("scratch", Target::Latest).err().unwrap().to_string();
        assert!(error.contains("of keyspace scratch is not archived yet:\n"), "{error}");
        assert_eq!(error.matches("began at").count(), 1, "{error}");
    }

    #[test]
    fn a_newer_track_needs_no_base_once_an_older_one_has_overtaken_it() {
        for (older, newer, revision, is_abandoned) in [
            ("b0 !0-3 3-9", "!2-5", 5, true),
            ("b0 !0-3 3-5", "!2-5", 5, true),
            ("b0 !0-3", "!2-5", 5, false),
            ("b0 !0-3 5-9", "!2-5", 5, false),
            // A recovery has reused the indexes and bumped the revision.
            ("b0 !0-3 3-9", "!2-5", 1_000_000_005, false),
        ] {
            let mut newer = catalog(newer);
            newer.segments[0].0.revision = Revision::new(revision);
            let (known, _) =
                assign_tracks(None, &versions()[..1], [(track(1), catalog(older)), (track(2), newer)].into());
            assert_eq!(known[&ID].tracks.len() == 1, is_abandoned, "{older}, revision {revision}");
        }
    }

    #[test]
    fn a_recovery_without_a_bump_is_the_latest_point_however_close_its_indexes_are() {
        let mut recovered = catalog("b10");
        recovered.bases[0].0.revision = Revision::new(4);
        let tracks = [(track(1), catalog("b0 !0-9")), (track(2), recovered)];
        let (known, _) = assign_tracks(Some(origin()), &versions()[..1], tracks.into());
        let Choice::Restore { span, .. } = choose_span(&known[&ID], Target::Latest) else { panic!("no span") };
        assert_eq!(span.end_index, 10);
    }

    #[test]
    fn an_announced_base_is_missing_only_while_its_keyspace_exists() {
        let versions = versions();
        for (versions, is_missing) in [(&versions[..1], true), (&versions[..], false)] {
            let mut remains = catalog("b0 !0-3");
            remains.announced_base = remains.bases.pop().map(|(base, _)| base);
            let (known, unlisted) = assign_tracks(None, versions, [(track(1), remains)].into());
            assert_eq!(Keyspaces::check_objects(&known[&ID]).is_err(), is_missing);
            assert!(unlisted.is_empty());
        }
    }

    #[test]
    fn a_base_needs_a_listing_unless_its_keyspace_was_gone_by_the_oldest_version() {
        for (created_ms, is_unlisted) in [(1, false), (3, true)] {
            let (_, unlisted) = assign_tracks(None, &versions()[1..], [(track(created_ms), catalog("b5"))].into());
            assert_eq!(unlisted == [ID], is_unlisted);
        }
    }

    #[test]
    fn the_latest_point_of_a_keyspace_that_stopped_before_the_others_ends_early() {
        for (default, named, expected) in [
            ("b0 !0-3", "b0 !0-31000", [false, false]),
            ("b0 !0-31000", "b0 !0-3", [false, false]),
            ("b0 !0-3", "b0 !0-70000", [true, false]),
            ("b0 !0-70000", "b0 !0-3", [false, true]),
        ] {
            let default = catalog(default);
            let versions = Vec::from_iter(versions().into_iter().take(1));
            let (known, _) = assign_tracks(None, &versions, [(track(1), catalog(named))].into());
            let keyspaces = Keyspaces {
                timeline: default.home.timeline(),
                end_time_ms: end_time_ms(&default, &known),
                versions,
                version_bytes: BTreeMap::new(),
                known,
                problems: Vec::new(),
                catalog_problem: None,
                unlisted_since_ms: None,
            };
            let Choice::Restore { ends_early, .. } = select(&keyspaces, Target::Latest)["scratch"].choice else {
                panic!("no span")
            };
            let default_end = keyspaces.early_end(&default.spans()[0], Target::Latest);
            assert_eq!([default_end.is_some(), ends_early.is_some()], expected, "{named}");
        }
    }

    fn begun_at(created_ms: u64) -> Keyspaces {
        Keyspaces {
            timeline: track(created_ms).timeline,
            end_time_ms: 0,
            versions: Vec::new(),
            version_bytes: BTreeMap::new(),
            known: BTreeMap::new(),
            problems: Vec::new(),
            catalog_problem: None,
            unlisted_since_ms: None,
        }
    }

    #[test]
    fn a_point_before_a_repair_has_the_keyspaces_of_the_repaired_timeline() {
        let repair = begun_at(300);
        let earlier = [200, 100].map(|created_ms| Arc::new(begun_at(created_ms)));
        for (target_ms, expected_ms) in [(350, 300), (250, 200), (150, 100), (50, 300)] {
            let current = repair.current_at(&earlier, Target::Time(system_time(target_ms)));
            assert_eq!(current.timeline.created_ms(), expected_ms, "at {target_ms}");
        }
    }

    #[test]
    fn an_unlisted_base_shows_that_an_early_version_is_missing() {
        let keyspaces = Keyspaces { unlisted_since_ms: Some(200), ..begun_at(100) };
        let has_problem = |time_ms| keyspaces.catalog_problem_at(Target::Time(system_time(time_ms))).is_some();
        assert_eq!([150, 250].map(has_problem), [false, true]);
    }
}
