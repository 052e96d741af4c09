//! Checks a whole document and reads its passwords, so that a mistake is found before anything is changed.
//!
//! The limits on names and settings repeat those of the server, which would apply them only halfway through a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use quorate_client::KeyspaceSettings;
use quorate_proto::Span;
use quorate_proto::settings::{
    KEYSPACES_MAX, QUOTA_BYTES_MIN, REPLICAS_MAX, RETENTION_MAX, URL_BYTES_MAX, WEIGHT_MAX, ZONE_BYTES_MAX, ZONES_MAX,
    check_name, zone_list,
};
use serde_saphyr::Spanned;

use super::document::{self, Document, Quantity, Text};
use super::{Access, Desired, KeyRange, Keyspace, Permissions, Scope, Secret, User};
use crate::apply::text::{self, shown, suggestion};
use crate::apply::{DEFAULT_KEYSPACE, Error, RESCUE_USER_PREFIX, ROOT};
use crate::parse_size;

const PROBLEMS_MAX: usize = 20;
const PASSWORD_BYTES_MAX: u64 = 64 << 10;
const NAME_BYTES_MAX: usize = 1024;

/// Where a document came from, which decides where its passwords may come from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    File { name: &'a str, directory: &'a Path },
    Memory,
}

pub(super) fn validate(document: Document, source: Source<'_>) -> Result<Desired, Error> {
    let mut validator = Validator { source, problems: Vec::new(), omitted: 0 };
    let top = validator.scope(document.auth, document.users, document.roles);
    let keyspaces = document.keyspaces.map(|keyspaces| validator.keyspaces(keyspaces));
    if validator.problems.is_empty() {
        return Ok(Desired { top, keyspaces });
    }
    validator.problems.sort_by_key(|(line, _)| *line);
    let mut lines: Vec<String> = validator.problems.into_iter().map(|(_, problem)| problem).collect();
    if validator.omitted > 0 {
        lines.push(format!("and {} more", validator.omitted));
    }
    Err(Error::Invalid(lines.join("\n")))
}

/// Each method records its problems and returns what it could make of the value, so that one run reports them all.
struct Validator<'a> {
    source: Source<'a>,
    /// Each message, with its line.
    problems: Vec<(u64, String)>,
    omitted: usize,
}

impl Validator<'_> {
    fn problem<T>(&mut self, at: &Spanned<T>, message: impl Display) {
        if self.problems.len() == PROBLEMS_MAX {
            self.omitted += 1;
            return;
        }
        let line = at.defined.line();
        let message = match self.source {
            Source::File { name, .. } => format!("{name}:{line}: {message}"),
            Source::Memory => message.to_string(),
        };
        self.problems.push((line, message));
    }

    fn check<T, V>(&mut self, at: &Spanned<T>, result: Result<V, impl Display>) -> Option<V> {
        result.map_err(|message| self.problem(at, message)).ok()
    }

    fn names<'n>(&mut self, kind: &str, names: impl Iterator<Item = &'n Text>) {
        let mut seen = BTreeSet::new();
        for name in names {
            if !(1..=NAME_BYTES_MAX).contains(&name.value.len()) || name.value.contains(char::is_control) {
                let rule = format!("1 to {NAME_BYTES_MAX} bytes without control characters");
                self.problem(name, format_args!("the name of a {kind} must be {rule}"));
            } else if !seen.insert(&name.value) {
                self.problem(name, format_args!("{kind} {} is declared twice", shown(&name.value)));
            }
        }
    }

    fn scope(
        &mut self,
        auth: Option<bool>,
        users: Option<Vec<document::User>>,
        roles: Option<Vec<document::Role>>,
    ) -> Scope {
        self.names("role", roles.iter().flatten().map(|role| &role.name));
        self.names("user", users.iter().flatten().map(|user| &user.name));
        let roles: Option<BTreeMap<_, _>> = roles.map(|roles| roles.into_iter().map(|role| self.role(role)).collect());
        let known: BTreeSet<&str> = roles.iter().flat_map(BTreeMap::keys).map(String::as_str).chain([ROOT]).collect();
        let users = users.map(|users| users.into_iter().map(|user| self.user(user, &known)).collect());
        Scope { auth, users, roles, root_certificate: None }
    }

    fn role(&mut self, role: document::Role) -> (String, Option<Permissions>) {
        let is_listed = role.permissions.is_some();
        let mut permissions = Permissions::new();
        for permission in role.permissions.into_iter().flatten() {
            let at = &permission.access;
            if role.name.value == ROOT {
                self.problem(at, "the role root allows everything, and takes no permissions");
            }
            let access = self.check(at, parse_access(&at.value));
            if let Some((range, access)) = self.check(at, key_range(&permission)).zip(access)
                && permissions.insert(range.clone(), access).is_some()
            {
                let name = shown(&role.name.value);
                self.problem(at, format_args!("role {name} has two permissions for {range}; keep one"));
            }
        }
        (role.name.value, is_listed.then_some(permissions))
    }

    fn user(&mut self, user: document::User, known_roles: &BTreeSet<&str>) -> (String, User) {
        if user.name.value.starts_with(RESCUE_USER_PREFIX) {
            self.problem(&user.name, format_args!("names that start with {RESCUE_USER_PREFIX} are reserved"));
        }
        let has_exact_roles = user.roles.is_some();
        let mut roles = BTreeSet::new();
        for role in user.roles.into_iter().flatten() {
            if !known_roles.contains(role.value.as_str()) {
                // A suggestion compares with every role, so skip it once the message would be omitted.
                let candidates = known_roles.iter().copied().filter(|_| self.problems.len() < PROBLEMS_MAX);
                let hint = suggestion(&role.value, candidates);
                let hint = hint.as_deref().unwrap_or("; add it to the roles of the same keyspace");
                self.problem(&role, format_args!("role {} is not declared{hint}", shown(&role.value)));
            }
            roles.insert(role.value);
        }
        if user.name.value == ROOT {
            roles.insert(ROOT.to_owned());
        }
        let password = self.password("password", user.password, user.password_file, user.password_env);
        let previous_password = self.password(
            "previous-password",
            user.previous_password,
            user.previous_password_file,
            user.previous_password_env,
        );
        (user.name.value, User { password, previous_password, roles, has_exact_roles })
    }

    fn password(&mut self, key: &str, inline: Option<Text>, file: Option<Text>, env: Option<Text>) -> Option<Secret> {
        let (at, password) = match (self.source, inline, file, env) {
            (_, None, None, None) => return None,
            (Source::Memory, Some(inline), None, None) => {
                let password = Some(inline.value.clone()).filter(|password| !password.is_empty());
                (inline, password.ok_or_else(|| format!("a {key} is empty")))
            }
            (Source::Memory, _, Some(at), _) | (Source::Memory, _, None, Some(at)) => {
                (at, Err(format!("{key}-file and {key}-env can be used only in a file")))
            }
            (Source::File { .. }, Some(at), _, _) => {
                (at, Err(format!("a password does not belong in this file; use {key}-file or {key}-env")))
            }
            (Source::File { .. }, None, Some(_), Some(at)) => {
                (at, Err(format!("give {key}-file or {key}-env, not both")))
            }
            (Source::File { .. }, None, Some(file), None) => {
                let password = password_from_file(&self.path(&file));
                (file, password)
            }
            (Source::File { .. }, None, None, Some(env)) => {
                let password = password_from_variable(&env.value);
                (env, password)
            }
        };
        self.check(&at, password).map(Secret)
    }

    fn path(&self, path: &Text) -> PathBuf {
        match self.source {
            Source::File { directory, .. } => directory.join(&path.value),
            Source::Memory => PathBuf::from(&path.value),
        }
    }

    fn existing_file(&mut self, at: &Text) -> PathBuf {
        let path = self.path(at);
        self.check(at, File::open(&path).map_err(|error| format!("cannot read {}: {error}", shown_path(&path))));
        path
    }

    fn keyspaces(&mut self, keyspaces: Vec<document::Keyspace>) -> Vec<Keyspace> {
        self.names("keyspace", keyspaces.iter().map(|keyspace| &keyspace.name));
        if let Some(extra) = keyspaces.get(KEYSPACES_MAX) {
            self.problem(&extra.name, format_args!("a cluster has at most {KEYSPACES_MAX} keyspaces"));
        }
        keyspaces.into_iter().map(|keyspace| self.keyspace(keyspace)).collect()
    }

    fn keyspace(&mut self, keyspace: document::Keyspace) -> Keyspace {
        self.check(&keyspace.name, check_keyspace_name(&keyspace.name.value));
        let settings = self.settings(&keyspace);
        let mut scope = self.scope(keyspace.auth, keyspace.users, keyspace.roles);
        match (&keyspace.root_cert_file, &keyspace.root_key_file) {
            (Some(cert), Some(key)) => {
                scope.root_certificate = Some((self.existing_file(cert), self.existing_file(key)))
            }
            (Some(at), None) | (None, Some(at)) => self.problem(at, "give both root-cert-file and root-key-file"),
            (None, None) => {}
        }
        Keyspace { name: keyspace.name.value, settings, scope }
    }

    fn settings(&mut self, keyspace: &document::Keyspace) -> KeyspaceSettings {
        let mut settings = KeyspaceSettings::default();
        settings.replicas = self.count("replicas", keyspace.replicas.as_ref(), 1..=REPLICAS_MAX);
        settings.weight = self.count("weight", keyspace.weight.as_ref(), 1..=WEIGHT_MAX);
        if let Some(zone) = keyspace.leader_zone.as_ref().filter(|zone| !zone.value.is_empty()) {
            self.zones(std::slice::from_ref(zone));
            let allowed = keyspace.zones.as_deref().unwrap_or_default();
            if !allowed.is_empty() && allowed.iter().all(|it| it.value != zone.value) {
                self.problem(zone, "leader-zone must be one of the keyspace's zones");
            }
        }
        settings.leader_zone = keyspace.leader_zone.as_ref().map(|zone| zone.value.clone());
        settings.zones = keyspace.zones.as_ref().map(|zones| zone_list(self.zones(zones)));
        settings.quota_bytes = keyspace.quota.as_ref().and_then(|quota| self.check(quota, parse_quota(&quota.value)));
        settings.requests_per_second = self.count("rate-limit", keyspace.rate_limit.as_ref(), 0..=u32::MAX);
        self.retention(keyspace, &mut settings);
        settings.backup_url =
            keyspace.backup_url.as_ref().and_then(|url| self.check(url, parse_backup_url(&url.value)));
        settings.client_ca = keyspace.client_ca_file.as_ref().and_then(|file| self.client_ca(file));
        settings.protect = keyspace.protect;
        settings
    }

    fn client_ca(&mut self, file: &Text) -> Option<String> {
        let pem = match file.value.as_str() {
            "none" => Ok(String::new()),
            "" => Err("client-ca-file must be a file, or none".to_owned()),
            _ => match quorate_tls::ClientCa::from_file(&self.path(file)) {
                Ok(ca) => Ok(ca.pem().to_owned()),
                Err(error) => Err(format!("client-ca-file: {error}")),
            },
        };
        self.check(file, pem)
    }

    fn zones(&mut self, zones: &[Text]) -> BTreeSet<String> {
        for zone in zones {
            if !(1..=ZONE_BYTES_MAX).contains(&zone.value.len()) || zone.value.contains(char::is_control) {
                let rule = format!("1 to {ZONE_BYTES_MAX} bytes without control characters");
                self.problem(zone, format_args!("the name of a zone must be {rule}"));
            }
        }
        if let Some(extra) = zones.get(ZONES_MAX) {
            self.problem(extra, format_args!("give at most {ZONES_MAX} zones"));
        }
        zones.iter().map(|zone| zone.value.clone()).collect()
    }

    /// Reads a whole number, which JSON tools and Helm may have written as `1.0` or `1e+06`.
    fn count<T: FromStr + PartialOrd + Display>(
        &mut self,
        key: &str,
        given: Option<&Spanned<Quantity>>,
        range: RangeInclusive<T>,
    ) -> Option<T> {
        let given = given?;
        let least = range.start();
        let most = range.end();
        match given.value.0.parse() {
            Ok(count) if range.contains(&count) => return Some(count),
            Ok(_) => self.problem(given, format_args!("{key} must be between {least} and {most}")),
            Err(_) => self.problem(given, format_args!("{key} must be a whole number from {least} to {most}")),
        }
        None
    }

    fn retention(&mut self, keyspace: &document::Keyspace, settings: &mut KeyspaceSettings) {
        settings.retention_seconds =
            keyspace.retention.as_ref().and_then(|time| self.check(time, parse_seconds(&time.value)));
        let Some(revisions) = &keyspace.retention_revisions else { return };
        settings.retention_revisions = self.count("retention-revisions", Some(revisions), 0..=RETENTION_MAX);
        if settings.retention_seconds() > 0 && settings.retention_revisions() > 0 {
            self.problem(revisions, "give retention or retention-revisions, not both");
        }
    }
}

fn shown_path(path: &Path) -> String {
    shown(path.as_os_str().as_encoded_bytes())
}

/// The first line, as for `keyspace create --root-password-file`.
fn password_from_file(path: &Path) -> Result<String, String> {
    let failed = |why: &dyn Display| format!("cannot read a password from {}: {why}", shown_path(path));
    let file = File::open(path).map_err(|error| failed(&error))?;
    let text = text::read(file, PASSWORD_BYTES_MAX).map_err(|why| failed(&why))?;
    let line = text.split(['\r', '\n']).next().filter(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| failed(&"the first line is empty"))
}

fn password_from_variable(name: &str) -> Result<String, String> {
    // Anything else is more likely `$NAME`, or the password itself, which must not be printed.
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err("expected the name of a variable, without $".into());
    }
    let value = std::env::var_os(name).ok_or_else(|| format!("the variable {name} is not set"))?;
    let value = value.into_string().map_err(|_| format!("the variable {name} is not valid UTF-8"))?;
    // A Kubernetes Secret that was made from a file ends with a newline.
    match value.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("the variable {name} is empty")),
        password => Ok(password.to_owned()),
    }
}

fn parse_access(text: &str) -> Result<Access, String> {
    match text.to_ascii_lowercase().as_str() {
        "read" => Ok(Access::Read),
        "write" => Ok(Access::Write),
        "readwrite" | "read-write" => Ok(Access::ReadWrite),
        _ => Err(format!("access must be read, write or readwrite, not {}", shown(text))),
    }
}

fn key_range(permission: &document::Permission) -> Result<KeyRange, &'static str> {
    let document::Permission { key, range_end, prefix, from_key, access: _ } = permission;
    let (span, key) = match (key, range_end, prefix, from_key) {
        (None, None, Some(prefix), None) => (Span::Prefix, prefix),
        (None, None, None, Some(key)) => (Span::FromKey, key),
        (Some(key), _, None, None) if key.is_empty() => return Err("key is empty; for all keys, write prefix: \"\""),
        (Some(key), None, None, None) => (Span::Single, key),
        (Some(key), Some(end), None, None) if end > key => (Span::Until(end.clone().into_bytes()), key),
        (Some(_), Some(_), None, None) => return Err("range-end must sort after key"),
        _ => return Err("a permission needs exactly one of prefix, key (with an optional range-end) and from-key"),
    };
    Ok(KeyRange::new(span, key.clone()))
}

fn check_keyspace_name(name: &str) -> Result<(), String> {
    if name == DEFAULT_KEYSPACE {
        return Err("declare the default keyspace's users and roles at the top level, and set its leader zone with \
                    `quorate keyspace update`"
            .into());
    }
    // An empty name has been reported already.
    if name.is_empty() { Ok(()) } else { check_name(name) }
}

fn parse_quota(Quantity(text): &Quantity) -> Result<u64, String> {
    let bytes = parse_size(text).map_err(|why| format!("invalid quota {}: {why}", shown(text)))?;
    if (1..QUOTA_BYTES_MIN).contains(&bytes) || i64::try_from(bytes).is_err() {
        return Err("the quota must be at least 1MiB and less than 8EiB, or 0 for the members' quota".into());
    }
    Ok(bytes)
}

fn parse_seconds(Quantity(text): &Quantity) -> Result<u64, String> {
    // `M` would be read as months, although its author may mean minutes.
    let duration = humantime::parse_duration(text).ok().filter(|_| !text.contains('M'));
    let duration =
        duration.ok_or_else(|| format!("invalid retention {}: expected a time such as 30m or 72h", shown(text)))?;
    let seconds = duration.as_secs().saturating_add((duration.subsec_nanos() > 0).into());
    if seconds > RETENTION_MAX {
        return Err(format!("the retention must be at most {RETENTION_MAX} seconds"));
    }
    Ok(seconds)
}

/// The messages leave the URL out, because a wrong one may hold credentials.
fn parse_backup_url(url: &str) -> Result<String, String> {
    if url.is_empty() {
        return Ok(String::new());
    }
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    if !["s3", "gs", "az", "file"].contains(&scheme.to_ascii_lowercase().as_str()) || rest.is_empty() {
        return Err("backup-url must be an s3://, gs://, az:// or file:// URL".into());
    }
    if rest.split('/').next().is_some_and(|authority| authority.contains('@')) {
        return Err("backup-url must not hold credentials; the members use their own".into());
    }
    if url.len() > URL_BYTES_MAX {
        return Err(format!("backup-url must be at most {URL_BYTES_MAX} bytes"));
    }
    Ok(url.to_owned())
}
