//! Merges arguments, environment variables and the configuration file into one string per flag, and parses those
//! strings into typed values on request. The parent module gives them their meaning.

use super::beside_file::{self, Given};
use super::file;
use super::flags::{self, FLAGS, Flag, Kind, Status};
use super::yaml::{self, Problem};
use crate::error::StartError;
use quorate_interop::literal::{parse_boolean, parse_duration, parse_integer};
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// In a configuration file, this stands for the file's directory, so that the directory can be moved as a whole.
const CONFIG_DIR: &str = "${config-dir}";

/// Linux follows at most this many symbolic links in a path.
const LINKS_MAX: usize = 40;

/// Where a value was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The command line.
    Flag,
    /// `QUORATE_...`
    QuorateEnv,
    /// `ETCD_...`
    EtcdEnv,
    /// The configuration file, at this line.
    File {
        /// Counted from 1.
        line: usize,
    },
}

/// The raw value of every flag that was set.
#[derive(Debug, Default)]
pub struct Settings {
    values: HashMap<&'static str, (String, Source)>,
    /// The configuration file, if there is one.
    file: Option<String>,
    /// The flags on the command line that the file overrides.
    pub(super) overridden_flags: Vec<&'static str>,
    /// Warnings to log once logging has started.
    pub warnings: Vec<String>,
}

impl Settings {
    /// Reads the arguments (without the program name) and the environment. Flags take precedence over `QUORATE_*`
    /// variables, and those over `ETCD_*` variables. A configuration file replaces all three, with the exceptions in
    /// [`beside_file`].
    pub fn read(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, StartError> {
        let args = std::iter::once(OsString::from("quorate server")).chain(double_dashes(args));
        let matches = flags::command().try_get_matches_from(args).map_err(StartError::Usage)?;
        let given = |flag: &&Flag| {
            (matches.value_source(flag.name) == Some(clap::parser::ValueSource::CommandLine))
                .then(|| matches.get_one::<String>(flag.name).cloned().map(|value| (flag.name, value)))
                .flatten()
        };
        let given: Vec<_> = FLAGS.iter().filter_map(|flag| given(&flag)).collect();
        let mut env: Vec<_> = env.into_iter().collect();
        // Sorted so that errors and warnings are deterministic.
        env.sort();
        if let Some(path) = config_file(&given, &env) {
            let mut settings = Self::read_file(&path)?;
            let variables =
                env.iter().filter(|(_, value)| !value.is_empty()).cloned().filter_map(|(variable, value)| {
                    let (name, source) = flag_of_variable(&variable)?;
                    Some(Given { flag: flags::find(&name)?, value, source, written_as: variable })
                });
            let arguments = given.into_iter().filter_map(|(name, value)| {
                Some(Given { flag: flags::find(name)?, value, source: Source::Flag, written_as: format!("--{name}") })
            });
            let others = arguments.chain(variables).filter(|given| given.flag.name != "config-file");
            beside_file::merge(&mut settings, &path, others.collect())?;
            settings.reject_lost_variables(&env)?;
            return Ok(settings);
        }
        let mut settings = Self::default();
        settings.read_env(&env)?;
        settings.read_flags(given)?;
        settings.reject_lost_variables(&env)?;
        Ok(settings)
    }

    /// Rejects the variables that match no flag, and without which the member would lack a protection. Others only cause a
    /// warning, because Kubernetes derives variables such as `ETCD_SERVICE_HOST` from the names of services.
    fn reject_lost_variables(&self, env: &[(String, String)]) -> Result<(), StartError> {
        let has_key = self.is_set("encryption-key-file") || self.is_set("encryption-key-command");
        let is_unknown =
            |variable: &str| flag_of_variable(variable).is_some_and(|(name, _)| flags::find(&name).is_none());
        for (variable, value) in env {
            if !has_key && !value.is_empty() && variable.starts_with("QUORATE_ENCRYPTION_KEY") && is_unknown(variable) {
                return Err(StartError::config(format!(
                    "{variable} would have no effect; set QUORATE_ENCRYPTION_KEY_FILE or QUORATE_ENCRYPTION_KEY_COMMAND"
                )));
            }
        }
        // These required certificates until etcd 3.4. Clients of etcd read them too, so they count only with TLS.
        for (variable, cert, ca) in [
            ("ETCD_CA_FILE", "cert-file", "trusted-ca-file"),
            ("ETCD_PEER_CA_FILE", "peer-cert-file", "peer-trusted-ca-file"),
        ] {
            let is_given = env.iter().any(|(name, value)| name == variable && !value.is_empty());
            if is_given && !self.text(cert).is_empty() && self.text(ca).is_empty() {
                return Err(StartError::config(format!("{variable} would have no effect; the flag is --{ca}")));
            }
        }
        Ok(())
    }

    fn read_flags(&mut self, given: Vec<(&str, String)>) -> Result<(), StartError> {
        for (name, value) in given {
            if let Some(flag) = flags::find(name) {
                self.set(flag, value, Source::Flag)?;
            }
        }
        Ok(())
    }

    /// Reads the settings from a configuration file alone.
    ///
    /// # Errors
    /// [`StartError::Config`] with one line for each problem: `path:line: text`.
    pub fn read_file(path: &str) -> Result<Self, StartError> {
        let read_error = |error| StartError::config(format!("cannot read the configuration file {path}: {error}"));
        let mut bytes = Vec::new();
        // Reading one byte past the limit detects an oversized file without loading all of it.
        let file = std::fs::File::open(path).map_err(read_error)?;
        file.take(file::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(read_error)?;
        if bytes.len() > file::FILE_BYTES_MAX {
            return Err(StartError::config(format!(
                "{path}: a configuration file must not exceed {} bytes",
                file::FILE_BYTES_MAX
            )));
        }
        let located = |problem: &Problem| format!("{path}:{problem}");
        let text = yaml::decode(&bytes).map_err(|problem| StartError::config(located(&problem)))?;
        let contents = file::read(&text)
            .map_err(|problems| StartError::config(problems.iter().map(located).collect::<Vec<_>>().join("\n")))?;
        let mut settings = Self { file: Some(path.to_owned()), ..Self::default() };
        settings.warnings.extend(contents.warnings.iter().map(located));
        for mut entry in contents.entries {
            let line = entry.line;
            if entry.value.contains(CONFIG_DIR) {
                entry.value = entry.value.replace(CONFIG_DIR, &directory_of(Path::new(path)).map_err(read_error)?);
            }
            settings
                .set(entry.flag, entry.value, Source::File { line })
                .map_err(|error| StartError::config(format!("{path}:{line}: {error}")))?;
        }
        Ok(settings)
    }

    /// Prefixes an error with the configuration file's path and, if the message starts with a flag that the file sets,
    /// its line.
    pub fn locate(&self, error: StartError) -> StartError {
        let (StartError::Config(text), Some(path)) = (&error, &self.file) else { return error };
        let name = text.strip_prefix("--").map(|rest| rest.split([':', ' ', '[']).next().unwrap_or_default());
        match name.and_then(|name| self.values.get(name)) {
            Some((_, Source::File { line })) => StartError::config(format!("{path}:{line}: {text}")),
            Some(_) | None => StartError::config(format!("{path}: {text}")),
        }
    }

    /// Describes where a flag's value came from: `--name`, `ETCD_NAME`, `etcd.yaml:3`, or `default`.
    pub fn origin(&self, name: &str) -> String {
        let variable = || name.to_ascii_uppercase().replace('-', "_");
        match (self.values.get(name), &self.file) {
            (None, _) => "default".to_owned(),
            (Some((_, Source::Flag)), _) => format!("--{name}"),
            (Some((_, Source::QuorateEnv)), _) => format!("QUORATE_{}", variable()),
            (Some((_, Source::EtcdEnv)), _) => format!("ETCD_{}", variable()),
            (Some((_, Source::File { line })), path) => format!("{}:{line}", path.as_deref().unwrap_or_default()),
        }
    }

    fn read_env(&mut self, env: &[(String, String)]) -> Result<(), StartError> {
        for (variable, value) in env {
            let Some((name, source)) = flag_of_variable(variable) else { continue };
            match flags::find(&name) {
                Some(flag) => self.set(flag, value.clone(), source)?,
                None if CLI_VARIABLES.contains(&name.as_str()) => {}
                None => {
                    let hint = file::nearest(&name, FLAGS.iter().map(|flag| flag.name));
                    let hint = hint.map(|name| format!("; did you mean --{name}?")).unwrap_or_default();
                    self.warnings.push(format!("{variable} matches no flag and is ignored{hint}"));
                }
            }
        }
        Ok(())
    }

    /// Sets a flag as if it had been passed on the command line.
    pub fn set_flag(&mut self, name: &str, value: &str) -> Result<(), StartError> {
        let flag = flags::find(name).ok_or_else(|| StartError::config(format!("--{name}: no such flag")))?;
        self.set(flag, value.to_owned(), Source::Flag)
    }

    /// Restores a flag's default.
    pub fn unset(&mut self, name: &str) {
        self.values.remove(name);
    }

    /// Replaces an unsupported value with the nearest supported one, and warns about it.
    pub fn substitute(&mut self, name: &str, supported: String) {
        if let Some((value, _)) = self.values.get_mut(name) {
            self.warnings.push(format!("--{name}={value} is not supported; using {supported}"));
            *value = supported;
        }
    }

    pub(super) fn set(&mut self, flag: &'static Flag, value: String, source: Source) -> Result<(), StartError> {
        // As in etcd, an empty variable counts as unset.
        if value.is_empty() && source != Source::Flag {
            return Ok(());
        }
        match flag.status {
            Status::Used => {}
            Status::Alias(of) => {
                let target = flags::find(of).ok_or_else(|| StartError::config(format!("--{of}: no such flag")))?;
                if let Status::Inert(why) = target.status {
                    self.warnings.push(format!("--{} has no effect: {why}", flag.name));
                    return Ok(());
                }
                self.warnings.push(format!("--{} is a deprecated name for --{of}", flag.name));
                return self.set(target, value, source);
            }
            Status::Inert(why) => {
                self.warnings.push(format!("--{} has no effect: {why}", flag.name));
                return Ok(());
            }
            Status::Refused { accepts, .. } if value == accepts || value.is_empty() => return Ok(()),
            Status::Refused { why, .. } => return Err(StartError::config(format!("--{}: {why}", flag.name))),
        }
        match self.values.get(flag.name) {
            // A lower-precedence source never overwrites a higher one, whichever is read first.
            Some((_, Source::Flag)) if source != Source::Flag => {}
            Some((_, Source::QuorateEnv)) if source == Source::EtcdEnv => {}
            Some(_) | None => {
                self.values.insert(flag.name, (value, source));
            }
        }
        Ok(())
    }

    /// Whether the settings came from a configuration file.
    pub fn is_from_file(&self) -> bool {
        self.file.is_some()
    }

    /// Whether the flag was set explicitly.
    pub fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The flag's value, or its default.
    pub fn text(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some((value, _)) => value,
            None => flags::find(name).map_or("", |flag| flag.default),
        }
    }

    /// The value of a `Bool` flag, in any spelling that Go's `flag` package accepts.
    pub fn boolean(&self, name: &str) -> Result<bool, StartError> {
        let text = self.text(name);
        parse_boolean(text).ok_or_else(|| StartError::config(format!("--{name}: {text:?} is neither true nor false")))
    }

    /// The value of an `Integer` flag, if it fits `T`.
    pub fn integer<T: TryFrom<i64>>(&self, name: &str) -> Result<T, StartError> {
        let text = self.text(name);
        let invalid = |what: &str| StartError::config(format!("--{name}: {text:?} {what}"));
        let number = parse_integer(text).ok_or_else(|| match name.ends_with("bytes") {
            true => invalid("is not a number of bytes; omit the unit, as in 8589934592 for 8 GiB"),
            false => invalid("is not a whole number"),
        })?;
        // etcd's unsigned flags go up to `u64::MAX`. As a limit, that is no different from `i64::MAX`.
        let number = i64::try_from(number).or_else(|_| u64::try_from(number).map(|_| i64::MAX));
        number.ok().and_then(|number| T::try_from(number).ok()).ok_or_else(|| invalid("is out of range"))
    }

    /// The value of a `Bytes` flag.
    pub fn bytes(&self, name: &str) -> Result<usize, StartError> {
        self.integer(name)
    }

    /// The value of a `Duration` flag.
    pub fn duration(&self, name: &str) -> Result<Duration, StartError> {
        duration_option(self.text(name)).map_err(|why| StartError::config(format!("--{name}: {why}")))
    }

    /// The value of a list flag, split at commas, without empty items.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.text(name).split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }
}

/// Variables for the client commands, and the one that `quorate demo` passes to its members. They cause no warning,
/// because the server often shares a shell with those commands.
const CLI_VARIABLES: &[&str] = &[
    "context",
    "endpoints",
    "user",
    "password",
    "cacert",
    "cert",
    "key",
    "write-out",
    "command-timeout",
    "dial-timeout",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "hex",
    "debug",
    "keepalive-time",
    "keepalive-timeout",
    "insecure-discovery",
    "demo-parent",
];

/// The flag name and source that a variable's name implies. The flag may not exist.
fn flag_of_variable(variable: &str) -> Option<(String, Source)> {
    let (name, source) = match (variable.strip_prefix("ETCD_"), variable.strip_prefix("QUORATE_")) {
        (Some(name), _) => (name, Source::EtcdEnv),
        (None, Some(name)) => (name, Source::QuorateEnv),
        (None, None) => return None,
    };
    Some((name.to_ascii_lowercase().replace('_', "-"), source))
}

/// The path of the configuration file, from the flag or an environment variable.
fn config_file(given: &[(&str, String)], env: &[(String, String)]) -> Option<String> {
    let variable = |name: &str| env.iter().find(|(variable, value)| variable == name && !value.is_empty());
    let flag = given.iter().find(|(name, value)| *name == "config-file" && !value.is_empty());
    flag.map(|(_, value)| value)
        .or_else(|| variable("QUORATE_CONFIG_FILE").or_else(|| variable("ETCD_CONFIG_FILE")).map(|(_, value)| value))
        .cloned()
}

/// The absolute directory of the file that `path` names or links to. Links to directories are not resolved, because
/// Kubernetes updates a mounted directory by replacing such a link.
fn directory_of(path: &Path) -> std::io::Result<String> {
    let mut file: PathBuf = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let Ok(target) = std::fs::read_link(&file) else { break };
        file.pop();
        file.push(target);
    }
    file.pop();
    file.into_os_string().into_string().map_err(|_| std::io::Error::other("its directory's name is not UTF-8"))
}

/// Rewrites `-flag` as `--flag`. Go's `flag` package accepts both, but clap does not.
fn double_dashes(args: impl IntoIterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let mut is_value = false;
    args.into_iter().map(move |arg| {
        if std::mem::take(&mut is_value) {
            return arg;
        }
        let Some(text) = arg.to_str().and_then(|text| text.strip_prefix('-')) else { return arg };
        let text = text.trim_prefix('-');
        is_value = flags::find(text).is_some_and(|flag| flag.kind != Kind::Bool);
        match text.split_once('=').unwrap_or((text, "true")) {
            (name @ ("help" | "version"), on) if parse_boolean(on) == Some(true) => format!("--{name}").into(),
            (name, _) if flags::find(name).is_some() => format!("--{text}").into(),
            _ => arg,
        }
    })
}

/// Parses a duration; the error describes the expected syntax.
pub fn duration_option(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| format!("{text:?} is not a duration such as 300ms, 5s or 1h30m"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(args: &[&str], env: &[(&str, &str)]) -> Result<Settings, StartError> {
        Settings::read(
            args.iter().map(OsString::from),
            env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    }

    #[test]
    fn a_value_that_looks_like_a_flag_is_unchanged() {
        assert_eq!(read(&["-name", "-debug"], &[]).unwrap().text("name"), "-debug");
    }

    #[test]
    fn all_flag_syntaxes_are_equivalent() {
        for args in [&["--name=a"][..], &["--name", "a"], &["-name=a"], &["-name", "a"], &["--name=b", "--name=a"]] {
            assert_eq!(read(args, &[]).unwrap().text("name"), "a", "{args:?}");
        }
    }

    #[test]
    fn a_boolean_flag_needs_no_value() {
        for (args, expected) in [
            (&["--pre-vote"][..], true),
            (&["--pre-vote=false"], false),
            (&["-v", "--pre-vote=false"], false),
            (&["-pre-vote=0"], false),
            (&["--pre-vote", "--name=a"], true),
            (&[], true),
        ] {
            assert_eq!(read(args, &[]).unwrap().boolean("pre-vote").unwrap(), expected, "{args:?}");
        }
    }

    #[test]
    fn precedence_is_flag_then_quorate_then_etcd() {
        let env = [("QUORATE_NAME", "q"), ("ETCD_NAME", "e"), ("ETCD_DATA_DIR", "d"), ("ETCD_LOG_LEVEL", "")];
        let settings = read(&["--name=f"], &env).unwrap();
        assert_eq!((settings.text("name"), settings.text("data-dir")), ("f", "d"));
        let settings = read(&[], &env).unwrap();
        assert_eq!((settings.text("name"), settings.text("log-level")), ("q", "info"));
    }

    #[test]
    fn an_unknown_variable_warns_and_an_unknown_flag_fails_with_the_nearest_name() {
        assert_eq!(read(&[], &[("ETCD_NONSENSE", "1")]).unwrap().warnings.len(), 1);
        let error = read(&["--listen-client-url=http://localhost:1"], &[]).unwrap_err().to_string();
        assert!(error.contains("--listen-client-urls"), "{error}");
    }

    #[test]
    fn the_obsolete_ca_variable_is_refused_where_it_would_leave_tls_open() {
        let env = [("ETCD_CA_FILE", "ca")];
        let error = read(&["--cert-file=c"], &env).unwrap_err().to_string();
        assert_eq!(error, "ETCD_CA_FILE would have no effect; the flag is --trusted-ca-file");
        assert!(read(&["--cert-file=c", "--trusted-ca-file=ca"], &env).is_ok());
        assert!(read(&[], &env).is_ok());
    }

    #[test]
    fn a_mistyped_key_variable_is_refused_unless_there_is_a_key() {
        let env = [("QUORATE_ENCRYPTION_KEY", "secret")];
        let error = read(&[], &env).unwrap_err().to_string();
        assert!(
            error.starts_with("QUORATE_ENCRYPTION_KEY would have no effect") && !error.contains("secret"),
            "{error}"
        );
        assert!(read(&["--encryption-key-command=printenv QUORATE_ENCRYPTION_KEY"], &env).is_ok());
    }

    #[test]
    fn unsupported_flags_are_rejected_unless_set_to_a_no_op() {
        let error = read(&["--proxy=on"], &[]).unwrap_err().to_string();
        assert_eq!(error, "--proxy: the v2 proxy is not supported, and ignoring this flag would start a full member");
        assert!(read(&["--proxy=off"], &[("ETCD_DISCOVERY", "")]).is_ok());
        assert!(read(&[], &[("ETCD_DISCOVERY", "https://discovery.example.org/x")]).is_err());
    }

    fn write(text: &str) -> (tempfile::TempDir, String) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.yaml");
        std::fs::write(&path, text).unwrap();
        (dir, path.to_str().unwrap().to_owned())
    }

    #[test]
    fn a_configuration_file_overrides_flags_and_environment() {
        let (_dir, path) = write("name: f\nwatch-progress-notify-interval: 5000000000\n");
        for (args, env) in [
            (&["--config-file", &path, "--name=g"][..], &[("ETCD_DATA_DIR", "e")][..]),
            (&["--name=g"], &[("ETCD_CONFIG_FILE", path.as_str()), ("ETCD_DATA_DIR", "e")]),
            (&["--name=g"], &[("QUORATE_CONFIG_FILE", path.as_str()), ("ETCD_DATA_DIR", "e")]),
        ] {
            let settings = read(args, env).unwrap();
            assert_eq!((settings.text("name"), settings.text("data-dir")), ("f", "${name}.etcd"));
            assert_eq!(settings.duration("watch-progress-notify-interval").unwrap(), Duration::from_secs(5));
            assert_eq!(settings.origin("name"), format!("{path}:1"));
            assert_eq!(settings.origin("data-dir"), "default");
            assert_eq!(
                settings.warnings,
                [format!(
                    "{path} overrides flags and environment variables, as in etcd; ignoring --name, ETCD_DATA_DIR"
                )]
            );
        }
    }

    #[test]
    fn the_recovery_flags_apply_beside_a_configuration_file() {
        let (_dir, path) = write("name: f\nforce-new-cluster: false\n");
        let args = ["--config-file", &path, "--force-new-cluster", "--force-new-cluster-bump-amount=7"];
        let settings = read(&args, &[]).unwrap();
        let values = ["name", "force-new-cluster", "force-new-cluster-bump-amount"].map(|name| settings.text(name));
        assert_eq!(values, ["f", "true", "7"]);
        assert!(settings.warnings.is_empty(), "{:?}", settings.warnings);
    }

    #[test]
    fn a_file_may_omit_advertise_client_urls() {
        let (_dir, path) = write("listen-client-urls: http://127.0.0.1:1\n");
        let config = crate::ServerConfig::parse([format!("--config-file={path}").into()], []).unwrap();
        assert_eq!(config.node.advertise_client_urls, ["http://localhost:2379"]);
        assert_eq!(config.warnings, ["advertise-client-urls is not set: advertising http://localhost:2379"]);
    }

    #[test]
    fn file_errors_include_the_line_number() {
        let (_dir, path) = write("name: f\n\nnam: g\nheartbeat-interval: x\n");
        assert_eq!(
            Settings::read_file(&path).unwrap_err().to_string(),
            format!(
                "{path}:3: unknown key nam; did you mean name?\n{path}:4: heartbeat-interval: \"x\" is not a whole \
                 number"
            )
        );
        let (_dir, path) = write("name: f\nmax-connections: 0\n");
        let error = crate::ServerConfig::parse([format!("--config-file={path}").into()], []).unwrap_err();
        assert_eq!(error.to_string(), format!("{path}:2: --max-connections must be at least 1"));
        let error = Settings::read_file("/nonexistent/q.yaml").unwrap_err().to_string();
        assert!(error.starts_with("cannot read the configuration file /nonexistent/q.yaml: No such file"), "{error}");
    }

    #[test]
    fn an_inert_flag_warns_with_the_reason() {
        let settings = read(&["--snapshot-count=10000"], &[]).unwrap();
        assert_eq!(
            settings.warnings,
            ["--snapshot-count has no effect: log retention is based on size; see --wal-keep-bytes"]
        );
    }

    #[test]
    fn an_alias_of_an_inert_flag_warns_once() {
        let settings = read(&["--experimental-snapshot-catchup-entries=5"], &[("ETCD_ENABLE_V2", "true")]).unwrap();
        assert_eq!(
            settings.warnings,
            [
                "--enable-v2 has no effect: there is no v2 store",
                "--experimental-snapshot-catchup-entries has no effect: log retention is based on size; see \
                 --wal-keep-bytes"
            ]
        );
    }

    #[test]
    fn an_alias_sets_its_target() {
        let settings = read(&["--experimental-watch-progress-notify-interval=5s"], &[]).unwrap();
        assert_eq!(settings.duration("watch-progress-notify-interval").unwrap(), Duration::from_secs(5));
    }
}
