//! Chooses the prefix under which a key is counted.

/// `/registry/pods/` names a kind of Kubernetes object.
const LEVELS_MAX: usize = 2;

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
