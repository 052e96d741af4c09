//! Writes the commands that undo or finish a revert.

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
            Some(name) if self.plan.creates_namespace => format!("kubectl delete namespace {name}"),
            Some(_) | None => {
                let prefixes = self.plan.prefixes.iter().map(|prefix| shell_word(OsStr::from_bytes(prefix)));
                self.revert(prefixes.collect(), vec![format!("--to-revision {revision}")])
            }
        }
    }

    pub fn repeat(&self) -> String {
        let mut options = vec![format!("--to-revision {}", self.plan.revision)];
        options.extend(self.args.only_missing.then(|| "--only-missing".to_owned()));
        options.extend(self.args.kubernetes_namespace.iter().map(|name| format!("--kubernetes-namespace {name}")));
        self.revert(self.args.prefixes.iter().map(shell_word).collect(), options)
    }

    fn revert(&self, prefixes: Vec<String>, mut options: Vec<String>) -> String {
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
