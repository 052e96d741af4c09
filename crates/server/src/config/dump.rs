//! Implements `quorate config dump`, which prints the effective configuration and the source of each value. Secrets are
//! masked.

use super::ServerConfig;
use super::file;
use super::flags::{FLAGS, Flag, Kind, Status};
use super::settings::Settings;
use crate::error::StartError;
use serde_json::{Map, Value, json};
use std::ffi::OsString;
use std::fmt::Write;

/// Printed instead of a secret.
const MASK: &str = "********";

/// The output format of [`dump`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpFormat {
    /// A valid configuration file, with each value's source in a comment.
    Yaml,
    /// An object that maps each option to its `value` and `source`.
    Json,
}

/// Renders the value and source of every option that has an effect.
///
/// # Errors
/// As [`ServerConfig::parse`]: an invalid configuration is not dumped.
pub fn dump(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (String, String)>,
    format: DumpFormat,
) -> Result<String, StartError> {
    let mut settings = Settings::read(args, env)?;
    // Validates the settings and resolves special values, as the server would.
    ServerConfig::from_settings(&mut settings)?;
    let shown = FLAGS.iter().filter(|flag| flag.status == Status::Used && flag.name != "config-file");
    Ok(match format {
        DumpFormat::Yaml => yaml(&settings, shown),
        DumpFormat::Json => object(&settings, shown),
    })
}

fn object<'a>(settings: &Settings, flags: impl Iterator<Item = &'a Flag>) -> String {
    let options: Map<String, Value> = flags
        .map(|flag| {
            let value = json!({ "value": value(settings, flag), "source": settings.origin(flag.name) });
            (flag.name.to_owned(), value)
        })
        .collect();
    let mut text = format!("{:#}", Value::Object(options));
    text.push('\n');
    text
}

/// Writes the top-level keys in flag table order, then the nested sections.
fn yaml<'a>(settings: &Settings, flags: impl Iterator<Item = &'a Flag>) -> String {
    let mut out = String::new();
    let mut nested: Vec<&Flag> = Vec::new();
    for flag in flags {
        if file::location(flag.name).1.is_some() {
            nested.push(flag);
        } else {
            line(&mut out, 0, flag.name, settings, flag);
        }
    }
    // `NESTED` lists each section after its parent.
    let mut open: Vec<&str> = Vec::new();
    for (section, _) in file::NESTED {
        for flag in nested.iter().filter(|flag| file::location(flag.name).0 == *section) {
            let path: Vec<&str> = section.split('.').collect();
            if !open.starts_with(&path) || open.len() != path.len() {
                let common = open.iter().zip(&path).take_while(|(a, b)| a == b).count();
                for (depth, name) in path.iter().enumerate().skip(common) {
                    let _ = writeln!(out, "{}{name}:", "  ".repeat(depth));
                }
                open.clone_from(&path);
            }
            let key = file::location(flag.name).1.unwrap_or(flag.name);
            line(&mut out, path.len(), key, settings, flag);
        }
    }
    out
}

fn line(out: &mut String, depth: usize, key: &str, settings: &Settings, flag: &Flag) {
    let value = value(settings, flag);
    let origin = settings.origin(flag.name);
    // JSON scalars are valid YAML.
    let _ = writeln!(out, "{}{key}: {value} # {origin}", "  ".repeat(depth));
}

fn value(settings: &Settings, flag: &Flag) -> Value {
    // Its default gives way to `name`, `join` and discovery, so a file that spelled it out beside those would be rejected.
    let is_derived = flag.name == "initial-cluster" && !settings.is_set(flag.name);
    let text = if is_derived { "" } else { settings.text(flag.name) };
    let text = if flag.name == "data-dir" { text.replace("${name}", settings.text("name")) } else { text.to_owned() };
    match flag.kind {
        Kind::Bool => settings.boolean(flag.name).map_or(Value::String(text), Value::Bool),
        Kind::Integer | Kind::Bytes => {
            settings.integer::<i64>(flag.name).map_or_else(|_| Value::String(text.clone()), |number| json!(number))
        }
        Kind::Text | Kind::Duration | Kind::List | Kind::Urls => Value::String(masked(flag.name, &text)),
    }
}

/// Masks the secrets in a server's command-line arguments.
pub fn masked_arguments(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    // The previous argument, which is a flag name if the current one is its value.
    let mut option = String::new();
    let mask = |argument: String| {
        let shown = match argument.split_once('=').filter(|_| argument.starts_with('-')) {
            // A password may look like an option.
            _ if matches!(option.trim_start_matches('-'), "discovery-password" | "join-token") => {
                masked(&option, &argument)
            }
            Some((name, value)) => format!("{name}={}", masked(name, value)),
            None => masked(&option, &argument),
        };
        option = argument;
        shown
    };
    arguments.into_iter().map(mask).collect()
}

/// Masks the secrets in the value of the flag `name`.
fn masked(name: &str, text: &str) -> String {
    if ["password", "join-token", "key-command"].iter().any(|secret| name.ends_with(secret)) && !text.is_empty() {
        return MASK.to_owned();
    }
    if let (true, Some((user, _))) = (name.ends_with("user"), text.split_once(':')) {
        return format!("{user}:{MASK}");
    }
    text.split(',').map(mask_url).collect::<Vec<_>>().join(",")
}

/// Masks the password in `http://user:password@host`.
fn mask_url(url: &str) -> String {
    let parts = url.split_once("://").and_then(|(scheme, rest)| {
        let (credentials, host) = rest.rsplit_once('@')?;
        let (user, _) = credentials.split_once(':')?;
        Some(format!("{scheme}://{user}:{MASK}@{host}"))
    });
    parts.unwrap_or_else(|| url.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dumped(args: &[&str], env: &[(&str, &str)], format: DumpFormat) -> String {
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        dump(args.iter().map(OsString::from), env, format).unwrap()
    }

    #[test]
    fn every_value_has_its_source() {
        let env = [("QUORATE_LOG_LEVEL", "debug"), ("ETCD_MAX_TXN_OPS", "7")];
        let yaml = dumped(&["--name=n1"], &env, DumpFormat::Yaml);
        for line in [
            "name: \"n1\" # --name\n",
            "data-dir: \"n1.etcd\" # default\n",
            "log-level: \"debug\" # QUORATE_LOG_LEVEL\n",
            "max-txn-ops: 7 # ETCD_MAX_TXN_OPS\n",
            "pre-vote: true # default\n",
        ] {
            assert!(yaml.contains(line), "{line} in {yaml}");
        }
        let json: Value = serde_json::from_str(&dumped(&["--name=n1"], &env, DumpFormat::Json)).unwrap();
        assert_eq!(json["name"], json!({ "value": "n1", "source": "--name" }));
        assert_eq!(json["max-txn-ops"], json!({ "value": 7, "source": "ETCD_MAX_TXN_OPS" }));
    }

    #[test]
    fn a_dump_round_trips_as_a_configuration_file() {
        let first = dumped(&["--name=n1", "--auto-compaction-retention=1h"], &[], DumpFormat::Yaml);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.yaml");
        std::fs::write(&path, &first).unwrap();
        let second = dumped(&["--config-file", path.to_str().unwrap()], &[], DumpFormat::Yaml);
        let values = |text: &str| -> Vec<String> {
            text.lines().map(|line| line.split(" # ").next().unwrap_or_default().to_owned()).collect()
        };
        assert_eq!(values(&second), values(&first));
    }

    #[test]
    fn secrets_in_arguments_are_masked() {
        let text = "server --discovery-user a:b --discovery-password -c= --discovery-password=d --name n1 \
            --initial-cluster=a=b";
        let masked = masked_arguments(text.split(' ').map(str::to_owned)).join(" ");
        let expected = format!(
            "server --discovery-user a:{MASK} --discovery-password {MASK} --discovery-password={MASK} --name n1 \
             --initial-cluster=a=b"
        );
        assert_eq!(masked, expected);
    }

    #[test]
    fn secrets_are_masked() {
        for (name, text, expected) in [
            ("discovery-password", "s3cret", "********"),
            ("discovery-user", "me:s3cret", "me:********"),
            ("discovery-user", "me", "me"),
            ("join-token", "s3cret", "********"),
            ("encryption-key-command", "VAULT_TOKEN=s3cret vault read key", "********"),
            ("encryption-old-key-command", "echo s3cret", "********"),
            ("discovery-proxy", "http://me:s3cret@host:1", "http://me:********@host:1"),
            ("listen-client-urls", "http://[::1]:1,http://b:2", "http://[::1]:1,http://b:2"),
        ] {
            assert_eq!(masked(name, text), expected);
        }
    }
}
