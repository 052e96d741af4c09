//! Deletes the bases that only shorten the restore of older points, and are no longer worth their space.
//!
//! A busy keyspace gets many bases a day. The log stays whole, so every point can still be restored from the base before
//! a deleted one. Bases end up at most half of their age apart, and never further than the base interval.

use crate::catalog::Catalog;
use crate::error::{BackupError, Result};
use crate::format::{Base, FrameReader};
use crate::options::BackupOptions;
use crate::store::{Chunk, Downloads, Location};
use quorate_crypto::Keyring;
use std::time::Duration;

/// Deletes the superfluous bases of one keyspace, once the base that takes their place has proved to be intact.
/// If it is corrupt, they stay. Returns an error for each such base.
pub(crate) async fn thin(
    location: &Location,
    keyring: Option<&Keyring>,
    catalog: &Catalog,
    options: &BackupOptions,
    now_ms: u64,
) -> Result<Vec<BackupError>> {
    let mut corrupt = Vec::new();
    for span in catalog.spans() {
        let bases: Vec<_> = span.bases.iter().map(|(base, _)| base).collect();
        let superfluous = superfluous_among(&bases, options, now_ms);
        for run in span.bases.chunk_by(|_, (base, _)| superfluous.contains(&base)) {
            let [(kept, bytes), replaced @ ..] = run else { continue };
            if replaced.is_empty() {
                continue;
            }
            let kept = catalog.home.path(kept);
            match verify(location, keyring, &kept, *bytes).await {
                Ok(()) => {
                    if !location.discard(replaced.iter().map(|(base, _)| catalog.home.path(base)).collect()).await {
                        // The later bases are locked too, so downloading them would be in vain.
                        return Ok(corrupt);
                    }
                    tracing::info!(after = kept, count = replaced.len(), "thinned out old base snapshots");
                }
                Err(error @ BackupError::Corrupt { .. }) => corrupt.push(error),
                // Its key may have been retired on purpose.
                Err(error @ BackupError::Unreadable { .. }) => {
                    tracing::warn!(%error, "keeping the base snapshots after one that cannot be read");
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(corrupt)
}

async fn verify(location: &Location, keyring: Option<&Keyring>, name: &str, bytes: u64) -> Result<()> {
    let mut downloads = Downloads::new(location, vec![(name.to_owned(), 0..bytes)]);
    let mut reader = None;
    while let Some(Chunk { bytes, ends_object }) = downloads.next().await? {
        reader.get_or_insert_with(|| FrameReader::new(name.to_owned(), keyring, &bytes)).push(&bytes, ends_object)?;
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// The bases that may be deleted, provided that the log between `bases` is complete.
pub(crate) fn superfluous_among<'a>(bases: &[&'a Base], options: &BackupOptions, now_ms: u64) -> Vec<&'a Base> {
    let age = |base: &Base| Duration::from_millis(now_ms.saturating_sub(base.time_ms));
    let Some((mut kept, later)) = bases.split_first() else { return Vec::new() };
    let mut superfluous = Vec::new();
    for [base, next] in later.array_windows() {
        let is_in_order = [kept.time_ms, base.time_ms, next.time_ms].is_sorted();
        // INVARIANT(thinning-before-expiry): retention may be about to delete the log before the last base that has
        // expired. That base, and the one after it, are therefore not touched here.
        let is_clear_of_expiry = age(kept) < options.retention;
        let gap = Duration::from_millis(next.time_ms.saturating_sub(kept.time_ms));
        let is_close = gap <= options.base_interval.min(age(next) / 2);
        // After a rotation, later points must not come to depend on the old key.
        if is_in_order && is_clear_of_expiry && is_close && base.key == kept.key {
            superfluous.push(*base);
        } else {
            kept = base;
        }
    }
    superfluous
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Span;
    use crate::catalog::tests::catalog;
    use quorate_core::Revision;

    const HOUR_MS: u64 = 3_600_000;

    fn options(retention_hours: u64) -> BackupOptions {
        let url = "file:///archive".parse().unwrap();
        BackupOptions { retention: Duration::from_hours(retention_hours), ..BackupOptions::new(url) }
    }

    fn base(hour: u64, key: &str) -> Base {
        Base { next: hour, time_ms: hour * HOUR_MS, revision: Revision::INITIAL, last_hash: 0, key: key.into() }
    }

    /// Takes a base every `interval` hours for six days, and thins after each. Returns the hours of the rest.
    fn remaining(interval: usize, options: &BackupOptions, key_at: impl Fn(u64) -> &'static str) -> Vec<u64> {
        let mut bases = Vec::new();
        for hour in (0..=144).step_by(interval) {
            bases.push(base(hour, key_at(hour)));
            let all = bases.clone();
            let superfluous = superfluous_among(&all.iter().collect::<Vec<_>>(), options, hour * HOUR_MS);
            bases.retain(|base| !superfluous.contains(&base));
        }
        bases.iter().map(|base| base.next).collect()
    }

    #[test]
    fn hourly_bases_thin_out_with_age_and_daily_ones_stay() {
        let hours = remaining(1, &options(168), |_| "plain");
        assert!(hours.len() < 24 && hours.starts_with(&[0]) && hours.ends_with(&[142, 143, 144]), "{hours:?}");
        for pair in hours.windows(2) {
            assert!(pair[1] - pair[0] <= ((144 - pair[1]) / 2).clamp(1, 24), "{hours:?}");
        }
        assert_eq!(remaining(24, &options(168), |_| "plain").len(), 7);
        assert_eq!(remaining(1, &options(0), |_| "plain").len(), 145, "a retention of zero keeps everything");
    }

    #[test]
    fn the_first_base_with_a_new_key_stays() {
        assert!(remaining(1, &options(168), |hour| if hour < 37 { "old" } else { "new" }).contains(&37));
    }

    #[test]
    fn no_base_goes_that_expiry_or_a_gap_in_the_log_needs() {
        let deleted = |objects: &str, retention_ms: u64| {
            let options = BackupOptions { retention: Duration::from_millis(retention_ms), ..options(0) };
            let count = |span: &Span| {
                superfluous_among(&span.bases.iter().map(|(base, _)| base).collect::<Vec<_>>(), &options, 100).len()
            };
            catalog(objects).spans().iter().map(count).sum::<usize>()
        };
        let whole = "b0 !0-2 b2 2-4 b4 4-6 b6";
        assert_eq!([101, 99, 97].map(|retention_ms| deleted(whole, retention_ms)), [2, 1, 0]);
        assert_eq!(deleted("b0 !0-1 b2 2-4 b4", 101), 0);
    }
}
