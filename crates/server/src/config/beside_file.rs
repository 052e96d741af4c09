//! Decides what becomes of the flags and variables that stand beside a configuration file.
//!
//! As in etcd, the file replaces them: unit files and images set variables such as `ETCD_DATA_DIR`, and applying those
//! would move an existing member. A setting that protects the data is never lost that way. It applies, or the member
//! does not start.

use super::ServerConfig;
use super::flags::{self, Flag};
use super::settings::{Settings, Source};
use crate::error::StartError;

/// The ways to give the current key, of which a member takes one.
const KEY_SOURCES: &[&str] = &["encryption-key-file", "encryption-key-command"];

/// Without these, the member would be open to more callers, or keep fewer copies or records, than its operator expects.
/// They are refused instead of applied, because one member could otherwise lock out every client, or write into another
/// cluster's backup, over a variable that it used to ignore.
const PROTECTIONS: &[&str] = &[
    "audit-log-path",
    "auto-tls",
    "backup-url",
    "cert-file",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "client-crl-file",
    "enable-auth",
    "host-whitelist",
    "join",
    "join-token",
    "join-token-file",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-crl-file",
    "peer-trusted-ca-file",
    "tls-min-version",
    "trusted-ca-file",
];

/// Without these, a new member would store its data elsewhere, or found a cluster of its own.
const PLACEMENT: &[&str] = &["data-dir", "discovery-srv", "initial-cluster", "initial-cluster-state"];

/// A flag or a variable.
pub struct Given {
    pub flag: &'static Flag,
    pub value: String,
    pub source: Source,
    /// `--name` or `ETCD_NAME`.
    pub written_as: String,
}

enum Fate {
    Applied,
    Ignored,
    Refused,
}

/// Adds to `settings`, which were read from the file at `path`, those of `others` that apply beside it.
pub fn merge(settings: &mut Settings, path: &str, others: Vec<Given>) -> Result<(), StartError> {
    let fates: Vec<Fate> = others.iter().map(|given| fate(settings, given)).collect();
    let mut ignored = Vec::new();
    let mut refused = Vec::new();
    for (given, fate) in others.into_iter().zip(fates) {
        match fate {
            Fate::Applied => settings.set(given.flag, given.value, given.source)?,
            Fate::Refused => refused.push(given.written_as),
            Fate::Ignored => {
                if given.source == Source::Flag && !given.flag.is_default(&given.value) {
                    settings.overridden_flags.push(given.flag.name);
                }
                ignored.push(given.written_as);
            }
        }
    }
    if !refused.is_empty() {
        return Err(StartError::config(format!("{path}: {}", refusal(&refused.join(", ")))));
    }
    if !ignored.is_empty() {
        let names = ignored.join(", ");
        settings
            .warnings
            .push(format!("{path} overrides flags and environment variables, as in etcd; ignoring {names}"));
    }
    Ok(())
}

/// Sample files spell out every default, so such a line says nothing about what the operator wants.
fn is_in(file: &Settings, name: &str) -> bool {
    flags::find(name).is_some_and(|flag| !flag.is_default(file.text(name)))
}

fn fate(file: &Settings, given: &Given) -> Fate {
    let name = given.flag.name;
    let is_for_one_start = name.starts_with("force-new-cluster") && given.source == Source::Flag;
    if is_for_one_start || name == "allow-plaintext" {
        return Fate::Applied;
    }
    if is_in(file, name) || (KEY_SOURCES.contains(&name) && KEY_SOURCES.iter().any(|name| is_in(file, name))) {
        return Fate::Ignored;
    }
    if name.starts_with("encryption-") || matches!(name, "memory-mib" | "rejoin-on") {
        return Fate::Applied;
    }
    if PROTECTIONS.contains(&name) && !given.flag.is_default(&given.value) { Fate::Refused } else { Fate::Ignored }
}

/// Refuses to create a member in another place than its command line names. One that exists stays where it is.
pub fn check_first_start(settings: &Settings, config: &ServerConfig) -> Result<(), StartError> {
    match settings.overridden_flags.iter().find(|name| PLACEMENT.contains(name) && !is_in(settings, name)) {
        Some(name) if config.is_first_start() => Err(StartError::config(refusal(&format!("--{name}")))),
        Some(_) | None => Ok(()),
    }
}

fn refusal(names: &str) -> String {
    format!("{names} would have no effect beside a configuration file; set it in the file instead, or remove it")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_crypto::{KeyId, MasterKey};
    use std::ffi::OsString;

    /// Returns the ID of the member's key.
    fn start(file: &str, args: &[&str], env: &[(&str, &str)]) -> Result<Option<KeyId>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.yaml");
        std::fs::write(&path, format!("name: a\n{file}")).unwrap();
        let args = args.iter().map(OsString::from).chain(["--config-file".into(), path.into()]);
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let config = ServerConfig::parse(args, env).map_err(|error| error.to_string())?;
        Ok(config.node.options.encryption.map(|keyring| keyring.current_id()))
    }

    #[test]
    fn every_listed_name_is_a_flag() {
        for name in [KEY_SOURCES, PROTECTIONS, PLACEMENT].concat() {
            assert!(flags::find(name).is_some(), "{name}");
        }
    }

    #[test]
    fn a_key_applies_unless_the_file_has_one() {
        let command = format!("echo {}", "07".repeat(32));
        let expected = Ok(Some(MasterKey::new([7; 32]).id()));
        assert_eq!(start("", &["--encryption-key-command", &command], &[]), expected);
        assert_eq!(start("", &[], &[("QUORATE_ENCRYPTION_KEY_COMMAND", &command)]), expected);
        let file = format!("encryption-key-command: {command}");
        assert_eq!(start(&file, &[], &[("QUORATE_ENCRYPTION_KEY_FILE", "/missing")]), expected);
    }

    #[test]
    fn the_memory_applies_unless_the_file_has_it() {
        assert!(start("", &["--memory-mib=1"], &[]).unwrap_err().contains("--memory-mib must be at least"));
        assert_eq!(start("memory-mib: 512", &["--memory-mib=1"], &[]), Ok(None));
    }

    #[test]
    fn a_protection_that_the_file_lacks_is_refused() {
        for (file, args, env, named) in [
            ("", &["--enable-auth"][..], &[][..], "--enable-auth"),
            ("", &[], &[("QUORATE_BACKUP_URL", "file:///backup")], "QUORATE_BACKUP_URL"),
            ("client-cert-auth: false", &[], &[("ETCD_CLIENT_CERT_AUTH", "1")], "ETCD_CLIENT_CERT_AUTH"),
            ("", &["--data-dir=/data"], &[], "--data-dir"),
            ("initial-cluster-state: new", &["--initial-cluster-state=existing"], &[], "--initial-cluster-state"),
        ] {
            let error = start(file, args, env).unwrap_err();
            assert!(error.contains(&format!("{named} would have no effect")), "{error}");
        }
    }

    #[test]
    fn what_images_and_unit_files_set_is_ignored() {
        let env = [
            ("ETCD_NAME", "host"),
            ("QUORATE_DATA_DIR", "/data"),
            ("ETCD_CLIENT_CERT_AUTH", "false"),
            ("ETCD_TRUSTED_CA_FILE", ""),
            ("ETCD_TLS_MIN_VERSION", "TLS1.3"),
        ];
        assert_eq!(start("tls-min-version: TLS1.3", &["--initial-cluster-state=new"], &env), Ok(None));
    }
}
