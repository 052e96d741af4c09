//! Chooses the prefix under which a key is counted.
//!
//! An ID without digits looks like a name, so each gets a prefix of its own at first. Their load gives them away: it is
//! spread thinly over many prefixes, which are then merged into their [`parent`].

use super::table::Usage;
use std::collections::BTreeMap;

/// `/registry/pods/` names a kind of Kubernetes object.
const LEVELS_MAX: usize = 2;

/// A prefix is small if it has at most one part in this many of the load under its parent, by every measure.
const SMALL_SHARE: u64 = 20;

/// The first levels of `key`, which end with `/` or `:`. The prefix stops before a number, which is usually an ID.
pub(super) fn of(key: &[u8]) -> &[u8] {
    let mut end = 0;
    let separators = (1..key.len()).filter(|at| matches!(key[*at], b'/' | b':'));
    for separator in separators.take(LEVELS_MAX) {
        if end > 0 && key[end].is_ascii_digit() {
            break;
        }
        end = separator + 1;
    }
    if end == 0 {
        end = (1..key.len()).find(|at| key[*at].is_ascii_digit()).unwrap_or(key.len());
    }
    &key[..end]
}

/// `prefix` without its last level, or else its first word, as in `session-`. Without either, `prefix` itself.
pub(super) fn parent(prefix: &[u8]) -> &[u8] {
    let mut inner = 1..prefix.len().saturating_sub(1);
    let level = inner.clone().rfind(|at| matches!(prefix[*at], b'/' | b':'));
    let end = level.or_else(|| inner.find(|at| matches!(prefix[*at], b'-' | b'_' | b'.')));
    end.map_or(prefix, |at| &prefix[..=at])
}

/// Merges small prefixes into their parent, if the parent then has most of the requests under it.
pub(super) fn merge_small(rows: &mut BTreeMap<Vec<u8>, Usage>) {
    let mut families: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
    for prefix in rows.keys().filter(|prefix| parent(prefix) != prefix.as_slice()) {
        families.entry(parent(prefix).to_vec()).or_default().push(prefix.clone());
    }
    // In reverse order, a prefix receives its children before it may be merged itself.
    for (parent, mut children) in families.into_iter().rev() {
        let with_parent = |children: &[Vec<u8>]| -> Usage {
            children.iter().chain([&parent]).filter_map(|prefix| rows.get(prefix)).copied().sum()
        };
        let total = with_parent(&children);
        children.retain(|prefix| is_small(rows[prefix], total));
        let merged = with_parent(&children);
        if merged.requests > total.requests / 2 {
            for prefix in &children {
                rows.remove(prefix);
            }
            rows.insert(parent, merged);
        }
    }
}

fn is_small(part: Usage, whole: Usage) -> bool {
    part.measures().into_iter().zip(whole.measures()).all(|(part, whole)| part <= whole / SMALL_SHARE)
}

#[cfg(test)]
mod tests {
    #[test]
    fn related_keys_share_a_prefix() {
        for (key, expected) in [
            ("/registry/pods/default/web", "/registry/pods/"),
            ("/registry/pods/", "/registry/pods/"),
            ("jobs/a", "jobs/"),
            ("user:17:name", "user:"),
            ("key-123", "key-"),
            ("/config", "/config"),
            ("123", "1"),
            ("////", "///"),
        ] {
            assert_eq!(super::of(key.as_bytes()), expected.as_bytes(), "{key}");
        }
    }
}
