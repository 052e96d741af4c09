//! Reads a YAML or JSON configuration file with etcd's keys into one string per flag. Values are type-checked but not
//! interpreted.
//!
//! Nothing in the file is dropped silently. An unknown key, a key with two different values, or a value of the wrong
//! type is a [`Problem`] with its line, and all problems are reported together. So is an obsolete or misplaced key, unless
//! it asks for nothing that the rest of the file does not give: etcd's samples have spread such keys widely.

use super::flags::{self, FLAGS, Flag, Kind, Status};
use super::yaml::{self, Node, Problem, Value};
use quorate_interop::literal::parse_duration;
use std::collections::HashMap;

/// Far larger than a file that sets every option.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// One option that a file sets.
#[derive(Debug)]
pub struct Entry {
    /// The flag that the key corresponds to.
    pub flag: &'static Flag,
    /// The value, in command-line syntax.
    pub value: String,
    /// The line number of the key.
    pub line: usize,
}

/// A parsed configuration file.
#[derive(Debug, Default)]
pub struct Contents {
    /// The options, in file order.
    pub entries: Vec<Entry>,
    /// Warnings to log at startup.
    pub warnings: Vec<Problem>,
}

/// Nested sections of the file, each with its keys and the flags they correspond to.
pub const NESTED: &[(&str, &[(&str, &str)])] = &[
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("client-cert-allowed-hostname", "client-cert-allowed-hostname"),
            ("crl-file", "client-crl-file"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
            ("crl-file", "peer-crl-file"),
        ],
    ),
    ("socket-options", &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")]),
    ("discovery-config", &[("token", "discovery-token")]),
    (
        "discovery-config.client",
        &[
            ("endpoints", "discovery-endpoints"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("request-timeout", "discovery-request-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    ),
    (
        "discovery-config.client.secure",
        &[
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("insecure-skip-verify", "discovery-insecure-skip-tls-verify"),
        ],
    ),
    ("discovery-config.client.auth", &[("username", "discovery-user"), ("password", "discovery-password")]),
];

/// Dotted paths of etcd keys that have no flag and no effect, with the reason to log.
const INERT: &[(&str, &str)] = &[
    (
        "client-transport-security.skip-client-san-verification",
        "client certificates are never checked against the client's address",
    ),
    // The flag is `--experimental-snapshot-catchup-entries`.
    ("experimental-snapshot-catch-up-entries", "log retention is based on size; see wal-keep-bytes"),
    ("log-output", "it is obsolete; use log-outputs"),
    ("grpc-additional-server-options", "it is for Go programs that embed etcd"),
];

/// Dotted paths of the keys that required certificates until etcd 3.4, with the flags that replaced them.
const CA_FILES: &[(&str, &str)] = &[
    ("ca-file", "trusted-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("client-transport-security.ca-file", "trusted-ca-file"),
    ("peer-transport-security.ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.peer-ca-file", "peer-trusted-ca-file"),
];

/// Parses the text of a configuration file.
///
/// # Errors
/// Every problem found, in line order.
pub fn read(text: &str) -> Result<Contents, Vec<Problem>> {
    let root = yaml::parse(text).map_err(|mut problem| {
        // The parser reports an unexpected end of file one line past the last.
        problem.line = problem.line.min(lines(text));
        // Text pasted from a web page contains these, and they are invisible.
        if let Some(index) = text.lines().position(|line| line.contains('\u{a0}')) {
            problem.text += &format!("; line {} contains a no-break space (U+00A0)", index + 1);
        }
        vec![problem]
    })?;
    let mut reader = Reader::default();
    match root.value {
        Value::Map(fields) => reader.map("", fields),
        Value::Null => reader.warn(1, "the file is empty; using the default for every option".to_owned()),
        Value::Scalar(_) | Value::List(_) => {
            reader.problem(root.line, "a configuration file must consist of `key: value` lines");
        }
    }
    reader.judge_strays();
    if reader.problems.is_empty() {
        Ok(reader.contents)
    } else {
        reader.problems.sort_by_key(|problem| problem.line);
        Err(reader.problems)
    }
}

/// Counts lines as YAML does, where a lone carriage return also ends a line. Returns at least 1.
fn lines(text: &str) -> usize {
    let breaks = text.replace("\r\n", "\n").matches(['\n', '\r']).count();
    let rest = usize::from(!text.ends_with(['\n', '\r']));
    (breaks + rest).max(1)
}

/// The dotted section path and the key of a nested flag, or `("", None)` for a top-level one.
pub fn location(flag: &str) -> (&'static str, Option<&'static str>) {
    for (section, keys) in NESTED {
        if let Some((key, _)) = keys.iter().find(|(_, name)| *name == flag) {
            return (section, Some(key));
        }
    }
    ("", None)
}

/// The entry of `names` most similar to `name`, if any is similar enough to suggest.
pub fn nearest<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const SIMILARITY_MIN: f64 = 0.8;
    names
        .into_iter()
        .map(|candidate| (strsim::jaro_winkler(name, candidate), candidate))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate)
}

#[derive(Default)]
struct Reader {
    contents: Contents,
    problems: Vec<Problem>,
    /// The line and value of each flag that is set.
    seen: HashMap<&'static str, (usize, String)>,
    strays: Vec<Stray>,
}

/// A key that etcd ignores, because it is obsolete, in the wrong section, or lacks its `experimental-` prefix.
struct Stray {
    path: String,
    /// The flag that its author meant.
    flag: &'static Flag,
    node: Node,
}

impl Reader {
    fn problem(&mut self, line: usize, text: impl Into<String>) {
        self.problems.push(Problem { line, text: text.into() });
    }

    fn warn(&mut self, line: usize, text: String) {
        self.contents.warnings.push(Problem { line, text });
    }

    /// Reads the fields of `section`.
    fn map(&mut self, section: &str, fields: Vec<(String, Node)>) {
        for (key, node) in fields {
            // Go matches JSON keys without regard to case.
            let key = key.to_ascii_lowercase();
            let path = if section.is_empty() { key.clone() } else { format!("{section}.{key}") };
            if NESTED.iter().any(|(section, _)| *section == path) {
                match node.value {
                    Value::Map(fields) => self.map(&path, fields),
                    Value::Null => {}
                    Value::Scalar(_) | Value::List(_) => {
                        self.problem(node.line, format!("{path} must be a mapping"));
                    }
                }
            } else if let Some(flag) = find(section, &key) {
                self.field(&path, flag, node);
            } else if matches!(node.value, Value::Null) {
                self.warn(node.line, format!("unknown key {path} has no value and is ignored"));
            } else if let Some((_, why)) = INERT.iter().find(|(inert, _)| *inert == path) {
                self.warn(node.line, format!("{path} has no effect: {why}"));
            } else if let Some(flag) = meant_flag(&key, &path) {
                self.strays.push(Stray { path, flag, node });
            } else if node.has_anchor || key.starts_with("x-") {
                self.warn(node.line, format!("{path} is not an option and takes effect only through aliases"));
            } else {
                let hint = nearest(&key, keys_of(section)).map(|key| format!("; did you mean {key}?"));
                self.problem(node.line, format!("unknown key {path}{}", hint.unwrap_or_default()));
            }
        }
    }

    /// Runs last, because the correct key may come later in the file.
    fn judge_strays(&mut self) {
        for Stray { path, flag, node } in std::mem::take(&mut self.strays) {
            let correct = match location(flag.name) {
                (parent, Some(key)) => format!("{parent}.{key}"),
                (_, None) => format!("{} at the top level", flag.name),
            };
            let is_redundant = match flag_value(flag, node.value) {
                Ok(Some(value)) => self.is_redundant(flag, &value),
                Ok(None) => true,
                Err(_) => false,
            };
            if is_redundant {
                self.warn(node.line, format!("{path} is ignored, as in etcd; the key is {correct}"));
            } else {
                self.problem(node.line, format!("{path} would have no effect; the key is {correct}"));
            }
        }
        self.contents.warnings.sort_by_key(|warning| warning.line);
    }

    /// Whether ignoring a stray key with this value loses nothing.
    fn is_redundant(&self, flag: &'static Flag, value: &str) -> bool {
        let flag = flag.target();
        let in_file = |name: &str| self.seen.get(name).map(|(_, value)| value.as_str());
        let is_implied = match flag.name {
            // `ca-file` stands beside its replacement in etcd 3.3's sample.
            "trusted-ca-file" | "peer-trusted-ca-file" => in_file(flag.name).is_some(),
            "peer-client-cert-auth" => in_file("peer-trusted-ca-file").is_some(),
            _ => false,
        };
        is_implied
            || matches!(flag.status, Status::Inert(_))
            || flag.is_default(value)
            || in_file(flag.name) == Some(value)
    }

    fn field(&mut self, path: &str, flag: &'static Flag, node: Node) {
        let line = node.line;
        let value = match flag_value(flag, node.value) {
            Ok(Some(value)) => value,
            Ok(None) => return,
            Err(expected) => return self.problem(line, format!("{path}: {expected}")),
        };
        match self.seen.insert(flag.name, (line, value.clone())) {
            None => self.contents.entries.push(Entry { flag, value, line }),
            Some((_, earlier)) if earlier == value => {}
            Some((before, _)) => self.problem(line, format!("{path} is already set on line {before}")),
        }
    }
}

/// The flag that a [`Stray`] key stands for.
fn meant_flag(key: &str, path: &str) -> Option<&'static Flag> {
    if let Some((_, replacement)) = CA_FILES.iter().find(|(obsolete, _)| *obsolete == path) {
        return flags::find(replacement);
    }
    find("", key).or_else(|| find("", &format!("experimental-{key}")))
}

/// The flag that a key in `section` corresponds to.
fn find(section: &str, key: &str) -> Option<&'static Flag> {
    if section.is_empty() {
        // A configuration file cannot include another one.
        return flags::find(key).filter(|flag| flag.name != "config-file");
    }
    let (_, keys) = NESTED.iter().find(|(name, _)| *name == section)?;
    let (_, name) = keys.iter().find(|(name, _)| *name == key)?;
    flags::find(name)
}

fn keys_of(section: &str) -> Vec<&'static str> {
    if section.is_empty() {
        let sections = NESTED.iter().map(|(name, _)| *name).filter(|name| !name.contains('.'));
        // Do not suggest flags that have no effect.
        let used = FLAGS.iter().filter(|flag| flag.status == Status::Used && flag.name != "config-file");
        return used.map(|flag| flag.name).chain(sections).collect();
    }
    let keys = NESTED.iter().filter(|(name, _)| *name == section).flat_map(|(_, keys)| keys.iter());
    keys.map(|(key, _)| *key).collect()
}

/// The durations that etcd lacks, so that no file which etcd accepts has them.
const OWN_DURATIONS: [&str; 9] = [
    "backup-base-interval",
    "backup-retention",
    "dead-member-timeout",
    "drain-delay",
    "encryption-key-command-timeout",
    "header-read-timeout",
    "scrub-interval",
    "shutdown-timeout",
    "trash-retention",
];

/// For those, a smaller number without a unit is a mistake. As a retention, it would erase the backup or the trash.
const BARE_NANOS_MIN: i128 = 100_000_000;

/// Converts a value to command-line syntax, or to `None` if it is empty. The error describes the expected type.
fn flag_value(flag: &Flag, value: Value) -> Result<Option<String>, String> {
    let raw = match value {
        Value::Null => return Ok(None),
        Value::Scalar(text) if text.is_empty() => return Ok(None),
        Value::Scalar(text) => text,
        Value::List(parts) if matches!(flag.kind, Kind::List | Kind::Urls) => return list_value(parts).map(Some),
        Value::List(_) => return Err("expected one value, not a list".into()),
        Value::Map(_) => return Err("expected a value, not a mapping".into()),
    };
    // A block scalar ends with a line break.
    let text = raw.trim();
    Ok(Some(match (flag.kind, yaml::integer(text)) {
        (Kind::Bool, _) => {
            yaml::boolean(text).ok_or_else(|| format!("{text:?} is neither true nor false"))?.to_string()
        }
        (Kind::Bytes, Some(..0)) => return Err(format!("{text:?} is negative")),
        (Kind::Integer | Kind::Bytes, Some(number)) => number.to_string(),
        (Kind::Integer | Kind::Bytes, None) => return Err(format!("{text:?} is not a whole number")),
        (Kind::Duration, Some(number @ 1..BARE_NANOS_MIN)) if OWN_DURATIONS.contains(&flag.name) => {
            return Err(format!(
                "{number} would mean nanoseconds; give a unit, as in {number}s, {number}h or {number}d"
            ));
        }
        // etcd takes only nanoseconds here; the syntax of flags is accepted as well.
        (Kind::Duration, Some(nanos)) => format!("{nanos}ns"),
        (Kind::Duration, None) if parse_duration(text).is_some() => text.to_owned(),
        (Kind::Duration, None) => {
            return Err(format!("{text:?} is neither a number of nanoseconds nor a duration such as 300ms"));
        }
        // The one text option that may hold a number. Plain digits stay decimal, even with a leading zero.
        (Kind::Text, Some(number)) if flag.name == "auto-compaction-retention" => {
            text.parse().unwrap_or(number).to_string()
        }
        // YAML tools rewrite an unquoted `off` as `false`.
        (Kind::Text, _) if flag.name == "proxy" && yaml::boolean(text) == Some(false) => "off".to_owned(),
        (Kind::Text | Kind::List | Kind::Urls, _) => raw,
    }))
}

fn list_value(parts: Vec<Node>) -> Result<String, String> {
    let mut texts = Vec::new();
    for part in parts {
        match part.value {
            Value::Scalar(text) => texts.push(text),
            // Dropping the item could turn an allow list into an empty one, which allows everything.
            Value::Null | Value::List(_) | Value::Map(_) => return Err("expected a list of strings".into()),
        }
    }
    Ok(texts.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expects `flag=value@line` for each entry and `! warning` for each warning, or else the problems.
    fn check(text: &str, expected: &[&str]) {
        let got: Vec<String> = match read(text) {
            Ok(contents) => contents
                .entries
                .iter()
                .map(|entry| format!("{}={}@{}", entry.flag.name, entry.value, entry.line))
                .chain(contents.warnings.iter().map(|warning| format!("! {warning}")))
                .collect(),
            Err(problems) => problems.iter().map(ToString::to_string).collect(),
        };
        assert_eq!(got, expected, "{text}");
    }

    #[test]
    fn etcd_keys_are_read() {
        check(
            "# comment\nname: 'n1'\ndata-dir:\nheartbeat-interval: 100\nwarning-apply-duration: 100000000\n\
             strict-reconfig-check: off\nlog-outputs: [stderr, /x.log]\nlisten-client-urls: http://a:1,http://b:2\n",
            &[
                "name=n1@2",
                "heartbeat-interval=100@4",
                "warning-apply-duration=100000000ns@5",
                "strict-reconfig-check=false@6",
                "log-outputs=stderr,/x.log@7",
                "listen-client-urls=http://a:1,http://b:2@8",
            ],
        );
        check(r#"{"name": "json", "pre-vote": true}"#, &["name=json@1", "pre-vote=true@1"]);
        check("", &["! 1: the file is empty; using the default for every option"]);
        check("---\nwatch-progress-notify-interval: 5s\n...\n", &["watch-progress-notify-interval=5s@2"]);
    }

    #[test]
    fn nested_keys_map_to_flags() {
        check(
            "client-transport-security:\n  cert-file: a\n  client-cert-auth: true\n\
             peer-transport-security:\n  cert-file: b\nsocket-options: {reuse-port: true}\n\
             discovery-config:\n  token: t\n  client:\n    endpoints: [c, d]\n    auth: {password: p}\n",
            &[
                "cert-file=a@2",
                "client-cert-auth=true@3",
                "peer-cert-file=b@5",
                "socket-reuse-port=true@6",
                "discovery-token=t@8",
                "discovery-endpoints=c,d@10",
                "discovery-password=p@11",
            ],
        );
        for (_, keys) in NESTED {
            for (_, name) in *keys {
                assert!(flags::find(name).is_some(), "{name}");
            }
        }
    }

    #[test]
    fn all_problems_are_reported_with_line_numbers() {
        check(
            "nam: x\nheartbeat-interval: fast\nname: a\nname: b\npeer-transport-security:\n  cert-fil: y\nname2: [1]\n\
             pre-vote: maybe\n",
            &[
                "1: unknown key nam; did you mean name?",
                "2: heartbeat-interval: \"fast\" is not a whole number",
                "4: name is already set on line 3",
                "6: unknown key peer-transport-security.cert-fil; did you mean cert-file?",
                "7: unknown key name2; did you mean name?",
                "8: pre-vote: \"maybe\" is neither true nor false",
            ],
        );
        check("qqqq: 1", &["1: unknown key qqqq"]);
        check("config-file: x", &["1: unknown key config-file"]);
        check("name: [a]", &["1: name: expected one value, not a list"]);
        check("cert-file: {a: b}", &["1: cert-file: expected a value, not a mapping"]);
        check("client-transport-security: 5", &["1: client-transport-security must be a mapping"]);
        check("- a", &["1: a configuration file must consist of `key: value` lines"]);
        check("max-txn-ops: 1.5", &["1: max-txn-ops: \"1.5\" is not a whole number"]);
        check("name: a\n---\nname: b", &["2: a configuration file must contain only one YAML document"]);
    }

    #[test]
    fn syntax_errors_are_reported_with_line_numbers() {
        let problems = read("name: a\nx: [1, 2\n").unwrap_err();
        assert_eq!(problems.len(), 1);
        assert!(problems[0].text.starts_with("invalid YAML: "), "{problems:?}");
        assert!(read("name:\u{a0}a\nx: 1").unwrap_err()[0].text.ends_with("line 1 contains a no-break space (U+00A0)"));
        for (truncated, line) in [("name: a\nx", 2), ("name: a\nx\n", 2), ("name: a\rx", 2), ("name: a\r\nx\r\n", 2)] {
            let problems = read(truncated).unwrap_err();
            assert_eq!(
                problems.iter().map(|problem| problem.line).collect::<Vec<_>>(),
                [line],
                "{truncated:?}: {problems:?}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn mutated_files_parse_or_fail_with_a_valid_line(
            edits in proptest::collection::vec((0usize..400, proptest::prelude::any::<u8>(), 0u8..3), 1..12)
        ) {
            let mut bytes = b"name: n1\npeer-transport-security:\n  cert-file: 'a'\n  auto-tls: true\n\
                log-outputs: [stderr, \"b\"]\nheartbeat-interval: 100\n# end\ncors: |\n  x\nquota-backend-bytes: -1\n\
                discovery-config: {client: {auth: {}}}\n"
                .to_vec();
            for (offset, byte, kind) in edits {
                let offset = offset % (bytes.len() + 1);
                match kind {
                    0 => bytes.insert(offset, byte),
                    1 if offset < bytes.len() => bytes[offset] = byte,
                    _ => bytes.truncate(offset.max(20)),
                }
            }
            let text = String::from_utf8_lossy(&bytes);
            // An upper bound, computed independently of `lines`: CRLF counts twice here.
            let line_max = text.split(['\n', '\r']).count();
            if let Err(problems) = read(&text) {
                proptest::prop_assert!(!problems.is_empty());
                for problem in problems {
                    proptest::prop_assert!((1..=line_max).contains(&problem.line), "{problem} of {line_max}");
                }
            }
        }
    }

    #[test]
    fn an_unknown_key_without_a_value_only_warns() {
        check(
            "name: a\nclient-transport-security:\n  ca-file:\n  cert-file:\n\
             experimental-snapshot-catch-up-entries: 5\n",
            &[
                "name=a@1",
                "! 3: unknown key client-transport-security.ca-file has no value and is ignored",
                "! 5: experimental-snapshot-catch-up-entries has no effect: log retention is based on size; see \
                 wal-keep-bytes",
            ],
        );
    }

    #[test]
    fn stray_keys_that_ask_for_nothing_more_only_warn() {
        check(
            "log-output: default\npeer-transport-security:\n  peer-client-cert-auth: true\n  ca-file: x\n  \
             trusted-ca-file: x\n  enable-auth: false\n",
            &[
                "peer-trusted-ca-file=x@5",
                "! 1: log-output has no effect: it is obsolete; use log-outputs",
                "! 3: peer-transport-security.peer-client-cert-auth is ignored, as in etcd; the key is \
                 peer-transport-security.client-cert-auth",
                "! 4: peer-transport-security.ca-file is ignored, as in etcd; the key is \
                 peer-transport-security.trusted-ca-file",
                "! 6: peer-transport-security.enable-auth is ignored, as in etcd; the key is enable-auth at the top \
                 level",
            ],
        );
    }

    #[test]
    fn stray_keys_that_would_be_lost_are_refused() {
        check(
            "client-transport-security:\n  ca-file: x\n  enable-auth: true\n\
             peer-transport-security:\n  peer-client-cert-auth: true\n  encryption-key-file: k\nenable-auth: false\n",
            &[
                "2: client-transport-security.ca-file would have no effect; the key is \
                 client-transport-security.trusted-ca-file",
                "3: client-transport-security.enable-auth would have no effect; the key is enable-auth at the top level",
                "5: peer-transport-security.peer-client-cert-auth would have no effect; the key is \
                 peer-transport-security.client-cert-auth",
                "6: peer-transport-security.encryption-key-file would have no effect; the key is encryption-key-file \
                 at the top level",
            ],
        );
    }

    #[test]
    fn generated_files_are_read() {
        check("quota-backend-bytes: 8.589934592e+09", &["quota-backend-bytes=8589934592@1"]);
        check("snapshot-count: 10_000\nSnapshot-Count: 0x2710", &["snapshot-count=10000@1"]);
        check("auto-compaction-retention: 1e+06", &["auto-compaction-retention=1000000@1"]);
        check("corrupt-check-time: 6e+10", &["corrupt-check-time=60000000000ns@1"]);
        check("proxy: false\npre-vote: ''", &["proxy=off@1"]);
        check(
            "tls: &tls {cert-file: a}\npeer-transport-security: {<<: *tls}",
            &["peer-cert-file=a@1", "! 1: tls is not an option and takes effect only through aliases"],
        );
    }

    #[test]
    fn keys_without_effect_warn() {
        check(
            "enable-v2: true\nproxy: off\nclient-transport-security:\n  allowed-cn: [a, b]\n  \
             skip-client-san-verification: true\n",
            &[
                "enable-v2=true@1",
                "proxy=off@2",
                "client-cert-allowed-cn=a,b@4",
                "! 5: client-transport-security.skip-client-san-verification has no effect: client certificates are \
                 never checked against the client's address",
            ],
        );
    }
}
