//! Chooses the revision at which a restore starts.
//!
//! A restore must start above every revision that clients have seen, or a resumed watch silently misses changes. A
//! fixed bump achieves that only once per snapshot, so by default the revision follows the clock: a later restore is
//! higher, whichever snapshot it reads. The members of one cluster are restored separately and must agree, so they
//! cannot each read their own clock. They need `--revision-time`, and get the fixed bump without it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use quorate_cli::error::CliError;
use quorate_cli::go_compat;
use quorate_server::offline::{REVISION_BUMP, bump_to, revision_at};

/// The start of 2026. An earlier time comes from a clock that was never set.
const TIME_MIN: Duration = Duration::from_secs(1_767_225_600);

/// How far `--revision-time` may be ahead of the clock. Until that time, later restores would start below this one.
const TIME_AHEAD_MAX: Duration = Duration::from_secs(3600);

/// How a restore continues the snapshot's revisions.
#[derive(Debug, Clone, Default, Args)]
pub struct BumpArgs {
    /// Amount to add to the snapshot's revision [default: see --revision-time]
    #[arg(long, value_name = "NUMBER")]
    bump_revision: Option<u64>,

    /// Mark all history before the new revision as compacted; required if --bump-revision > 0, otherwise disallowed
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_parser = go_compat::parse_bool, value_name = "BOOL")]
    mark_compacted: Option<bool>,

    /// Unix time of this restore, from which the new revision is derived; the same for all members [default: now; for
    /// several members, add 1000000000 instead]
    #[arg(long, value_name = "SECONDS", conflicts_with = "bump_revision")]
    revision_time: Option<u64>,
}

impl BumpArgs {
    /// The bump for a restore that is run separately for each of `members`.
    pub(super) fn bump(&self, members: usize) -> Result<u64, CliError> {
        self.bump_at(members, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn bump_at(&self, members: usize, now: Duration) -> Result<u64, CliError> {
        // As in etcdutl, the two options must be used together.
        match (self.bump_revision, self.mark_compacted) {
            (None, None | Some(true)) => self.default_bump(members, now),
            (Some(0), None | Some(false)) => Ok(0),
            (Some(bump), Some(true)) if i64::try_from(bump).is_err() => {
                Err(CliError::usage(format!("--bump-revision: {bump} overflows the revision")))
            }
            (Some(bump), Some(true)) if bump > 0 => Ok(bump),
            (None | Some(_), None | Some(_)) => Err(CliError::usage(
                "--mark-compacted required if --bump-revision > 0, disallowed otherwise (omit both for the default \
                 bump, or use --bump-revision=0 to keep the revision)",
            )),
        }
    }

    fn default_bump(&self, members: usize, now: Duration) -> Result<u64, CliError> {
        if let Some(seconds) = self.revision_time {
            let time = Duration::from_secs(seconds);
            if !(TIME_MIN..=now + TIME_AHEAD_MAX).contains(&time) {
                return Err(CliError::usage(format!(
                    "--revision-time: {seconds} is not a recent Unix time in seconds; this machine's clock shows {}",
                    now.as_secs()
                )));
            }
            return Ok(bump_to_time(time));
        }
        if now < TIME_MIN {
            return Ok(fixed_bump("set this machine's clock and restore again"));
        }
        if members > 1 {
            return Ok(fixed_bump(&format!(
                "restore every member with the same --revision-time, such as {}",
                now.as_secs()
            )));
        }
        Ok(bump_to_time(now))
    }
}

fn bump_to_time(time: Duration) -> u64 {
    bump_to(revision_at(time))
}

/// Warns that revisions may be reused, and returns the fixed bump.
pub(super) fn fixed_bump(remedy: &str) -> u64 {
    eprintln!(
        "Note: the revision advances by {REVISION_BUMP}. If this data was restored or recovered since the backup was \
         made, that reuses revisions and watchers miss changes; in that case, {remedy}"
    );
    REVISION_BUMP
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_server::offline::{Revision, bump_amount};

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    #[test]
    fn etcds_flags_keep_their_meaning() {
        for (bump_revision, mark_compacted, expected) in [
            (None, None, Some(bump_to_time(NOW))),
            (None, Some(true), Some(bump_to_time(NOW))),
            (None, Some(false), None),
            (Some(0), None, Some(0)),
            (Some(0), Some(false), Some(0)),
            (Some(0), Some(true), None),
            (Some(7), None, None),
            (Some(7), Some(false), None),
            (Some(7), Some(true), Some(7)),
            (Some(bump_to(7)), Some(true), None),
        ] {
            let args = BumpArgs { bump_revision, mark_compacted, revision_time: None };
            assert_eq!(args.bump_at(1, NOW).ok(), expected, "{bump_revision:?} {mark_compacted:?}");
        }
    }

    #[test]
    fn the_revision_follows_the_time_that_all_members_share() {
        let start = 6_431_040_000_000;
        for (revision, revision_time, members, now, expected) in [
            (5, None, 1, NOW, Some(start)),
            (5, None, 1, NOW + Duration::from_secs(1), Some(start + 100_000)),
            (start - 1, None, 1, NOW, Some(start)),
            (start, None, 1, NOW, Some(start + 1_000_000_000)),
            (5, None, 1, Duration::ZERO, Some(1_000_000_005)),
            (5, None, 3, NOW, Some(1_000_000_005)),
            (5, Some(NOW.as_secs()), 3, NOW + Duration::from_secs(99), Some(start)),
            (5, Some(NOW.as_secs() * 1000), 3, NOW, None),
            (5, Some(7), 3, NOW, None),
        ] {
            let bump = BumpArgs { revision_time, ..BumpArgs::default() }.bump_at(members, now).ok();
            let bumped = bump.map(|bump| revision + bump_amount(Revision::new(revision), bump) as i64);
            assert_eq!(bumped, expected, "{revision} {revision_time:?} {members} {now:?}");
        }
    }
}
