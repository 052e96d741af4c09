//! Compares the keys of the two clusters while they change.
//!
//! One pass compares every key, and later passes compare only the keys written since. The work left at cutover
//! therefore depends on the last moments of writes, not on the size of the data. Each read uses the target's latest
//! revision on both sides, so compactions do not interrupt a long pass.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_client::{Error as ClientError, KeyValue};
use quorate_proto::etcdserverpb::RangeResponse;
use quorate_transfer::display_key;
use tokio::time::sleep;

use super::cluster::{FIRST_KEY, FIRST_PAGE_LIMIT, next_page_limit};
use super::error::{Error, Result};
use super::state::Migration;
use crate::report::Unit;
use crate::requests::successor;
use crate::retries::Retries;

const PASS_INTERVAL: Duration = Duration::from_millis(200);

/// The most reads of changed keys in flight.
const READS_MAX: usize = 64;

/// Fewer changed keys are always compared one by one.
const BULK_KEYS_MIN: usize = 10_000;
/// Changed keys are not compared while the target is more revisions behind.
const LAG_MAX: i64 = 10_000;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Advances [`Migration::verified`], and fails at the first difference.
pub async fn verify(migration: &Migration) -> Result<!> {
    let retries = Retries::new(&migration.target.reporter);
    loop {
        // A read for each write would slow the replay down, and the source too: it may be past a bulk delete by now.
        while migration.newest.get() - migration.applied.get() > LAG_MAX && migration.changed.lock().is_some() {
            sleep(PASS_INTERVAL).await;
        }
        let revision = migration.applied.get();
        let changed = migration.changed.lock().replace(BTreeSet::new());
        match changed {
            Some(keys) => {
                let count = keys.len();
                tokio::select! {
                    biased;
                    outcome = until_full_pass_is_shorter(migration, count, &retries) => {
                        outcome?;
                        *migration.changed.lock() = None;
                        continue;
                    }
                    outcome = compare_changed(migration, keys, &retries) => outcome?,
                }
            }
            None => compare_all(migration, &retries).await?,
        }
        migration.verified.set(revision);
        sleep(PASS_INTERVAL).await;
    }
}

/// Returns once the `taken` keys and those that changed since outnumber all keys, as after a bulk delete. From then on,
/// each read is slow on etcd 3.4, so comparing them one by one would stall the source for hours.
async fn until_full_pass_is_shorter(migration: &Migration, taken: usize, retries: &Retries) -> Result<()> {
    loop {
        let Some(changed) = migration.changed.lock().as_ref().map(|keys| taken + keys.len()) else { return Ok(()) };
        if changed >= BULK_KEYS_MIN
            && let Some(all) = retries.tolerate(migration.target.count(FIRST_KEY, FIRST_KEY, 0).await)?
            && all <= changed as i64
        {
            return Ok(());
        }
        sleep(COUNT_INTERVAL).await;
    }
}

async fn compare_all(migration: &Migration, retries: &Retries) -> Result<()> {
    let progress = migration.target.reporter.progress("verifying", Unit::Keys);
    let mut key = FIRST_KEY;
    let mut limit = FIRST_PAGE_LIMIT;
    let mut done = 0;
    loop {
        let compare = |revision| compare_page(migration, key.clone(), limit, revision);
        let page = at_applied(migration, retries, compare).await?;
        progress.update(done, done + page.count.unsigned_abs());
        done += page.kvs.len() as u64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            progress.clear();
            return migration
                .target
                .report(&format!("Verified all {done} keys; new writes are verified as they arrive"));
        };
        key = successor(&last.key);
        limit = next_page_limit(&page);
    }
}

/// Compares a page of keys and the number of keys from there on. Returns the source's page.
pub async fn compare_page(migration: &Migration, key: Bytes, limit: i64, revision: i64) -> Result<RangeResponse> {
    let Migration { source, target, .. } = migration;
    let (original, copy) =
        tokio::try_join!(source.page(key.clone(), limit, revision), target.page(key, limit, revision))?;
    // If the pages end at different keys, the rest of the longer one has nothing to be compared with.
    let end =
        [&original, &copy].iter().filter(|page| page.more).filter_map(|page| page.kvs.last()).map(|kv| &kv.key).min();
    let comparable = |page: &RangeResponse| page.kvs.partition_point(|kv| end.is_none_or(|end| kv.key <= end));
    let mut differences = differences(&original.kvs[..comparable(&original)], &copy.kvs[..comparable(&copy)]);
    if original.count != copy.count {
        let surplus = copy.count - original.count;
        let amount = surplus.abs();
        let comparison = if surplus > 0 { "more" } else { "fewer" };
        differences.push(format!("the target has {amount} {comparison} key(s) than the source at revision {revision}"));
    }
    if differences.is_empty() { Ok(original) } else { Err(Error::Mismatch(differences)) }
}

/// Compares those of the source's first keys that have not changed since `revision`, which it may have compacted.
pub async fn compare_survivors(migration: &Migration, revision: i64) -> Result<Vec<String>> {
    let mut originals = migration.source.page(FIRST_KEY, FIRST_PAGE_LIMIT, 0).await?.kvs;
    originals.retain(|kv| kv.mod_revision <= revision);
    let mut copies = Vec::new();
    for original in &originals {
        copies.extend(migration.target.get(&original.key, revision).await?);
    }
    Ok(differences(&originals, &copies))
}

async fn compare_changed(migration: &Migration, keys: BTreeSet<Bytes>, retries: &Retries) -> Result<()> {
    let Migration { source, target, .. } = migration;
    let compare = |key: Bytes| async move {
        let key = &key;
        let read_both = |revision| try_join(source.get(key, revision), target.get(key, revision));
        let (original, copy) = at_applied(migration, retries, read_both).await?;
        let differences = differences(original.as_slice(), copy.as_slice());
        if differences.is_empty() { Ok(()) } else { Err(Error::Mismatch(differences)) }
    };
    stream::iter(keys).map(compare).buffer_unordered(READS_MAX).try_collect().await
}

/// Runs `read` at the target's latest revision until both clusters can serve it.
async fn at_applied<T, F: Future<Output = Result<T>>>(
    migration: &Migration,
    retries: &Retries,
    read: impl Fn(i64) -> F,
) -> Result<T> {
    loop {
        match read(migration.applied.get()).await {
            // The target either catches up from events that it has received, or the watch reports the compaction.
            Err(error) if error.is(ClientError::is_compacted) => {}
            result => {
                if let Some(value) = retries.tolerate(result)? {
                    return Ok(value);
                }
            }
        }
        sleep(PASS_INTERVAL).await;
    }
}

/// Describes each key that differs. Values are left out, because they may be secrets.
fn differences(originals: &[KeyValue], copies: &[KeyValue]) -> Vec<String> {
    if originals == copies {
        return Vec::new();
    }
    let mut pairs: BTreeMap<&Bytes, [Option<&KeyValue>; 2]> = BTreeMap::new();
    for (side, kvs) in [originals, copies].into_iter().enumerate() {
        kvs.iter().for_each(|kv| pairs.entry(&kv.key).or_default()[side] = Some(kv));
    }
    let metadata = |kv: &KeyValue| {
        let KeyValue { create_revision, mod_revision, version, lease, .. } = kv;
        format!("create revision {create_revision}, mod revision {mod_revision}, version {version}, lease {lease:x}")
    };
    let describe = |(key, pair): (&Bytes, [Option<&KeyValue>; 2])| {
        let difference = match pair {
            [Some(original), Some(copy)] if original == copy => return None,
            [Some(original), Some(copy)] if original.value != copy.value => "has a different value".to_owned(),
            [Some(original), Some(copy)] => {
                format!("has {} on the source, but {} on the target", metadata(original), metadata(copy))
            }
            [Some(_), None] => "is missing from the target".to_owned(),
            [None, _] => "exists only on the target".to_owned(),
        };
        Some(format!("key {} {difference}", display_key(key)))
    };
    pairs.into_iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_a_key_is_compared() {
        let kv = || KeyValue { key: "a".into(), value: "secret".into(), ..Default::default() };
        assert!(differences(&[kv()], &[kv()]).is_empty());
        assert_eq!(differences(&[kv()], &[]), [r#"key "a" is missing from the target"#]);
        assert_eq!(differences(&[], &[kv()]), [r#"key "a" exists only on the target"#]);
        for (copy, expected) in [
            (KeyValue { value: "other".into(), ..kv() }, "a different value"),
            (KeyValue { create_revision: 1, ..kv() }, "create revision 1"),
            (KeyValue { mod_revision: 1, ..kv() }, "mod revision 1"),
            (KeyValue { version: 1, ..kv() }, "version 1"),
            (KeyValue { lease: 1, ..kv() }, "lease 1"),
        ] {
            let found = differences(&[kv()], &[copy]).concat();
            assert!(found.contains(expected) && !found.contains("secret"), "{found}");
        }
    }
}
