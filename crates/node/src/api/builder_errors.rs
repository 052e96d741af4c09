//! Words the errors of a start for a program that uses the [builder](super::NodeBuilder), and so has no flags.

use crate::common::error::Error;

/// What replaces each of the server's flags. A text comes before any other that it begins with.
const SETTINGS: &[(&str, &str)] = &[
    ("--allow-plaintext", "`NodeOptions::allow_plaintext`"),
    ("--cluster-size", "`Autopilot::cluster_size`"),
    ("--data-dir DIR --wal-dir", "--data-dir DIR --wal-dir"),
    ("--data-dir", "directory"),
    ("--election-timeout", "`Config::election_timeout`"),
    ("--encryption-key-file", "`NodeBuilder::encryption`"),
    ("--force-new-cluster-without-keys", "`NodeOptions::force_new_cluster_without_keys`"),
    ("--force-new-cluster", "`Config::force_new_cluster`"),
    ("--heartbeat-interval", "`Config::heartbeat_interval`"),
    ("--initial-advertise-peer-urls", "`NodeBuilder::peer_url`"),
    ("--initial-cluster-state existing", "`NodeBuilder::join_existing`"),
    ("--initial-cluster-token", "`Config::initial_cluster_token`"),
    ("--initial-cluster", "`NodeBuilder::initial_cluster`"),
    ("--join-token-file or --join-token", "`Autopilot::join_token`"),
    ("--join-token", "`Autopilot::join_token`"),
    ("--join", "`NodeBuilder::autopilot`"),
    ("--listen-peer-urls", "`NodeBuilder::peer_url`"),
    ("--peer-cert-file, --peer-key-file, --peer-trusted-ca-file", "`NodeBuilder::env`"),
    ("--peer-trusted-ca-file", "a trusted CA in `NodeBuilder::env`"),
    ("--storage-engine", "`NodeBuilder::engine`"),
    ("--wal-dir", "`Config::wal_dir`"),
    ("--zone", "`NodeOptions::zone`"),
];

/// Names the builder's methods and settings in place of the server's flags.
pub(super) fn without_flags(error: Error) -> Error {
    match error {
        Error::InvalidConfig(message) => Error::InvalidConfig(reword(&message)),
        Error::Fatal(message) => Error::Fatal(reword(&message)),
        Error::Removed(message) => Error::Removed(reword(&message)),
        other => other,
    }
}

fn reword(message: &str) -> String {
    let mut reworded = String::new();
    let mut rest = message;
    while let Some(start) = rest.find("--") {
        reworded.push_str(&rest[..start]);
        rest = &rest[start..];
        // Two hyphens may also be part of a path or a name.
        let begins_word = reworded.is_empty() || reworded.ends_with([' ', '(']);
        let setting = SETTINGS.iter().find(|(flag, _)| begins_word && rest.starts_with(flag));
        let (flag, replacement) = setting.unwrap_or(&("--", "--"));
        reworded.push_str(replacement);
        rest = &rest[flag.len()..];
    }
    reworded + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_replaced_and_paths_are_not() {
        assert_eq!(
            reword("--join: /a--zone needs --initial-cluster-token (--wal-dir) and --other"),
            "`NodeBuilder::autopilot`: /a--zone needs `Config::initial_cluster_token` (`Config::wal_dir`) and --other"
        );
    }
}
