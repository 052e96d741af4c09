//! Resolves flag values that have a special meaning: empty, zero, negative and very large ones.
//!
//! Runs before the values are interpreted, so `config dump` shows what is in effect. Clamping a value logs a warning.

use super::settings::Settings;
use crate::error::StartError;
use quorate_interop::literal::{parse_duration, parse_integer};
use quorate_node::REQUEST_BYTES_MAX;
use std::time::Duration;

/// Unit files pass `--flag=${VARIABLE}` whether or not the variable is set.
const DEFAULT_IF_EMPTY: &[&str] = &[
    "auto-compaction-mode",
    "auto-compaction-retention",
    "cors",
    "data-dir",
    "initial-advertise-peer-urls",
    "listen-client-urls",
    "log-format",
    "log-level",
    "log-outputs",
    "log-rotation-config-json",
    "logger",
    "metrics",
];

/// Zero, or less, selects the default. Files generated from etcd's `Config` struct contain such zeros.
const DEFAULT_IF_ZERO: &[&str] = &[
    "auth-token-ttl",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "discovery-dial-timeout",
    "discovery-keepalive-timeout",
    "downgrade-check-time",
    "header-read-timeout",
    "max-header-bytes",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// Inclusive ranges. Operators write the largest integer to mean "no limit".
const CLAMPED: &[(&str, i128, i128)] = &[
    ("audit-log-queue-bytes", i128::MIN, u32::MAX as i128),
    ("auth-token-ttl", i128::MIN, u32::MAX as i128),
    ("max-learners", 0, i128::MAX),
    ("max-request-bytes", i128::MIN, REQUEST_BYTES_MAX as i128),
];

const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Replaces each special value with the one it stands for.
pub fn resolve(settings: &mut Settings) -> Result<(), StartError> {
    for name in DEFAULT_IF_EMPTY {
        if settings.text(name).is_empty() {
            settings.unset(name);
        }
    }
    // Stays set, because `--listen-client-urls` requires this flag.
    if settings.text("advertise-client-urls").is_empty() {
        settings.unset("advertise-client-urls");
        let default = settings.text("advertise-client-urls").to_owned();
        settings.set_flag("advertise-client-urls", &default)?;
    }
    // etcd reads a zero validity as the default in a file, but not in a flag.
    let in_file = settings.is_from_file().then_some(&"self-signed-cert-validity");
    for name in DEFAULT_IF_ZERO.iter().chain(in_file) {
        let text = settings.text(name);
        if parse_integer(text).is_some_and(|number| number <= 0) || parse_duration(text) == Some(Duration::ZERO) {
            settings.unset(name);
        }
    }
    for &(name, min, max) in CLAMPED {
        if let Some(number) = parse_integer(settings.text(name)).filter(|number| !(min..=max).contains(number)) {
            settings.substitute(name, number.clamp(min, max).to_string());
        }
    }
    if settings.duration("watch-progress-notify-interval")? < PROGRESS_INTERVAL_MIN {
        settings.substitute("watch-progress-notify-interval", format!("{}ms", PROGRESS_INTERVAL_MIN.as_millis()));
    }
    // The default logger of etcd 3.4.
    if settings.text("logger") == "capnslog" {
        settings.substitute("logger", "zap".to_owned());
    }
    // A zero timeout disables pings; it must not make each of them fail at once.
    if settings.duration("grpc-keepalive-timeout")?.is_zero() {
        settings.set_flag("grpc-keepalive-interval", "0s")?;
    }
    // Without discovery an empty list stays an error: the default would bootstrap a separate one-member cluster.
    let discovers = ["discovery-srv", "discovery-endpoints", "join"].iter().any(|name| !settings.text(name).is_empty());
    if discovers && settings.text("initial-cluster").is_empty() {
        settings.unset("initial-cluster");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{AutoCompaction, ServerConfig};

    fn parse(args: &str) -> Result<ServerConfig, StartError> {
        ServerConfig::parse(args.split_whitespace().map(Into::into), [])
    }

    #[test]
    fn empty_and_zero_select_the_default() {
        let dump = |args: Option<&String>| crate::dump(args.map(Into::into), [], crate::DumpFormat::Yaml).unwrap();
        let empty = DEFAULT_IF_EMPTY.iter().map(|name| format!("--{name}="));
        let zero = DEFAULT_IF_ZERO.iter().map(|name| format!("--{name}=0"));
        for flag in empty.chain(zero).chain(["--watch-progress-notify-interval=-1s".to_owned()]) {
            assert_eq!(dump(Some(&flag)), dump(None), "{flag}");
        }
    }

    #[test]
    fn unsupported_values_are_clamped_with_a_warning() {
        let config = parse("--max-request-bytes=18446744073709551615 --watch-progress-notify-interval=1ms").unwrap();
        assert_eq!((config.limits.request_bytes_max, config.node.request_bytes_max), (128 << 20, 128 << 20));
        assert_eq!(config.node.watch_progress_interval, PROGRESS_INTERVAL_MIN);
        assert_eq!(
            config.warnings,
            [
                "--max-request-bytes=18446744073709551615 is not supported; using 134217728",
                "--watch-progress-notify-interval=1ms is not supported; using 100ms"
            ]
        );
    }

    #[test]
    fn an_empty_advertised_url_is_the_default() {
        let config = parse("--listen-client-urls=http://127.0.0.1:1 --advertise-client-urls=").unwrap();
        assert_eq!(config.node.advertise_client_urls, ["http://localhost:2379"]);
    }

    #[test]
    fn a_zero_keepalive_timeout_disables_pings() {
        let config = parse("--grpc-keepalive-interval=1s --grpc-keepalive-timeout=0").unwrap();
        assert_eq!(config.limits.keepalive_interval, Duration::ZERO);
    }

    #[test]
    fn an_empty_initial_cluster_needs_discovery() {
        assert!(parse("--initial-cluster= --discovery-srv=example.test").unwrap().discovery.is_some());
        assert!(parse("--initial-cluster=").and_then(|config| config.check_bootstrap()).is_err());
    }

    #[test]
    fn unusual_retention_never_compacts_early() {
        let config = parse("--auto-compaction-mode=revision --auto-compaction-retention=5m").unwrap();
        assert_eq!(config.auto_compaction, Some(AutoCompaction::Revision(300_000_000_000)));
        assert!(config.warnings[0].contains("--auto-compaction-mode=periodic"), "{:?}", config.warnings);
        let config = parse("--auto-compaction-retention=9223372036854775807").unwrap();
        assert_eq!(config.auto_compaction, Some(AutoCompaction::Periodic(quorate_interop::literal::DURATION_MAX)));
    }

    #[test]
    fn other_values_that_etcd_starts_with_are_accepted() {
        for args in [
            "--logger=capnslog --log-level=warning --proxy=",
            "--feature-gates=AllAlpha=true,AllBeta=false",
            "--max-learners=-1 --max-txn-ops=0xffffffffffffffff --distributed-tracing-sampling-rate=-1",
            r#"--enable-log-rotation --log-outputs=stderr,a.log
               --log-rotation-config-json={"MaxSize":1,"filename":""}"#,
        ] {
            assert_eq!(parse(args).err().map(|error| error.to_string()), None, "{args}");
        }
    }
}
