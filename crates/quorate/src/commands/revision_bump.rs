//! Chooses the revision at which a restore starts.
//!
//! A restore must start above every revision that clients have seen, or a resumed watch silently misses changes. A
//! fixed bump achieves that only once per snapshot, so by default the revision follows the clock: a later restore is
//! higher, whichever snapshot it reads. The members of one cluster are restored separately and must agree, so they
//! cannot each read their own clock. Their first leader reads its clock for all of them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use quorate_cli::error::CliError;
use quorate_cli::go_compat;
use quorate_server::offline::{BUMP_AT_START, bump_to, revision_at};

/// The start of 2026. An earlier time comes from a clock that was never set.
const TIME_MIN: Duration = Duration::from_secs(1_767_225_600);

/// How a restore continues the snapshot's revisions.
#[derive(Debug, Clone, Default, Args)]
pub struct BumpArgs {
    /// Amount to add to the snapshot's revision [default: up to a revision that follows the clock]
    #[arg(long, value_name = "NUMBER")]
    bump_revision: Option<u64>,

    /// Mark all history before the new revision as compacted; required if --bump-revision > 0, otherwise disallowed
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_parser = go_compat::parse_bool, value_name = "BOOL")]
    mark_compacted: Option<bool>,
}

impl BumpArgs {
    /// The bump for a restore that is run separately for each of `members`.
    pub(super) fn bump(&self, members: usize) -> Result<u64, CliError> {
        self.bump_at(members, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn bump_at(&self, members: usize, now: Duration) -> Result<u64, CliError> {
        // As in etcdutl, the two options must be used together.
        match (self.bump_revision, self.mark_compacted) {
            (None, None | Some(true)) => default_bump(members, now),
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
}

fn default_bump(members: usize, now: Duration) -> Result<u64, CliError> {
    if now < TIME_MIN {
        return Err(CliError::failed(
            "the new revision follows the clock, but this machine's shows a date before 2026; set it, or pass \
             --mark-compacted with a --bump-revision that exceeds every revision that clients have seen",
        ));
    }
    Ok(if members > 1 { BUMP_AT_START } else { bump_to_time(now) })
}

fn bump_to_time(time: Duration) -> u64 {
    bump_to(revision_at(time))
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
            let args = BumpArgs { bump_revision, mark_compacted };
            assert_eq!(args.bump_at(1, NOW).ok(), expected, "{bump_revision:?} {mark_compacted:?}");
        }
    }

    #[test]
    fn the_revision_follows_the_clock() {
        let start = 6_431_040_000_000;
        for (revision, now, expected) in [
            (5, NOW, Some(start)),
            (5, NOW + Duration::from_secs(1), Some(start + 100_000)),
            (start - 1, NOW, Some(start)),
            (start, NOW, Some(start + 1_000_000_000)),
            (5, Duration::ZERO, None),
        ] {
            let bump = BumpArgs::default().bump_at(1, now).ok();
            let bumped = bump.map(|bump| revision + bump_amount(Revision::new(revision), bump) as i64);
            assert_eq!(bumped, expected, "{revision} {now:?}");
        }
    }
}
