//! Writes the commands that undo or finish a revert. Each fails in any other cluster than the revert's own.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use quorate_admin::revert::Plan;

use super::RevertArgs;
use crate::connection_flags::connection_flags;
use crate::context::Context;
use crate::output::shell_word;

pub struct CommandLine<'a> {
    pub context: &'a Context,
    pub args: &'a RevertArgs,
    pub plan: &'a Plan,
}

impl CommandLine<'_> {
    pub fn undo(&self, revision: i64) -> String {
        match &self.args.kubernetes_namespace {
            // That also removes what the controllers have created since.
            Some(name) if self.plan.creates_namespace => delete_namespace(name, self.plan.namespace_uid.as_deref()),
            Some(_) | None => {
                let prefixes = self.plan.prefixes.iter().map(|prefix| shell_word(OsStr::from_bytes(prefix)));
                self.revert(prefixes.collect(), vec![format!("--to-revision {revision}")])
            }
        }
    }

    pub fn repeat(&self) -> String {
        let mut options = vec![format!("--to-revision {}", self.plan.revision)];
        options.extend(self.args.atomic.then(|| "--atomic".to_owned()));
        options.extend(self.args.only_missing.then(|| "--only-missing".to_owned()));
        options.extend(self.args.kubernetes_namespace.iter().map(|name| format!("--kubernetes-namespace {name}")));
        self.revert(self.args.prefixes.iter().map(shell_word).collect(), options)
    }

    fn revert(&self, prefixes: Vec<String>, mut options: Vec<String>) -> String {
        options.extend(self.args.exact.then(|| "--exact".to_owned()));
        options.extend(self.args.exclude.iter().map(|prefix| format!("--exclude={}", shell_word(prefix))));
        options.extend(self.args.include_leased.then(|| "--include-leased".to_owned()));
        options.push(format!("--cluster-id={:x}", self.plan.cluster_id));
        options.extend(connection_flags(self.context));
        let looks_like_option = prefixes.iter().any(|word| word.trim_start_matches(['$', '\'']).starts_with('-'));
        let words = if looks_like_option {
            [options, vec!["--".into()], prefixes].concat()
        } else {
            [prefixes, options].concat()
        };
        format!("quorate revert {}", words.join(" "))
    }
}

/// kubectl's current context may be another cluster, where a namespace of that name has another UID.
fn delete_namespace(name: &str, uid: Option<&str>) -> String {
    let Some(uid) = uid else { return format!("kubectl --context THIS_CLUSTER delete namespace {name}") };
    let options = serde_json::json!({ "preconditions": { "uid": uid } }).to_string();
    format!("echo {} | kubectl delete --raw /api/v1/namespaces/{name} -f -", shell_word(options))
}
