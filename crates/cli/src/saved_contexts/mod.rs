//! Named clusters, which `quorate context` saves: their endpoints and the credentials for them.
//!
//! A saved context's credentials go only to that context's endpoints. What the user types outranks what the shell
//! has inherited: a command with `--context NAME` never goes to the endpoints in a variable.

pub(crate) mod json_file;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::path::Path;

use quorate_client::Endpoint;
use serde::{Deserialize, Serialize};

use crate::context::{Context, EndpointSource};
use crate::error::CliError;
use crate::options::GlobalOptions;

/// The name that selects no context.
pub(crate) const NONE: &str = "none";

/// The name of the file in a directory that holds one context, such as the `admin` directory of `quorate init`.
pub(crate) const FILE_NAME: &str = "context.json";

/// How to reach one cluster. The fields are the global options of the same names. It has no `Debug`, because it may
/// hold a password.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct SavedContext {
    pub endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cacert: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_tls_verify: bool,
}

/// The contents of the user's contexts file.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedContexts {
    /// The context that applies when a command names neither endpoints nor a context.
    pub current: Option<String>,
    pub contexts: BTreeMap<String, SavedContext>,
}

impl SavedContexts {
    /// Finds a context, or fails with the names that exist.
    pub fn get(&self, name: &str) -> Result<&SavedContext, CliError> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let fix = match names.is_empty() {
                true => "add it with `quorate context add`".to_owned(),
                false => format!("the contexts are {names:?}"),
            };
            CliError::usage(format!("there is no context named {name:?}; {fix}"))
        })
    }
}

impl SavedContext {
    /// Reads a file that holds one context, or [`FILE_NAME`] in a directory. Its paths are relative to the file.
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let file = if path.is_dir() { path.join(FILE_NAME) } else { path.to_owned() };
        let mut saved: Self = json_file::read(&file)?;
        saved.make_paths_absolute(file.parent().unwrap_or(Path::new("")))?;
        Ok(saved)
    }

    /// Resolves relative certificate and key paths against `base`.
    pub(crate) fn make_paths_absolute(&mut self, base: &Path) -> Result<(), CliError> {
        for file in [&mut self.cacert, &mut self.cert, &mut self.key].into_iter().flatten() {
            let absolute = std::path::absolute(base.join(&*file)).ok();
            let absolute = absolute.and_then(|path| path.into_os_string().into_string().ok());
            *file = absolute.ok_or_else(|| CliError::usage(format!("{file:?} has no absolute path in UTF-8")))?;
        }
        Ok(())
    }

    /// Sets the endpoints, and the other options where `options` lacks them.
    pub(crate) fn fill_in(&self, options: &mut GlobalOptions) {
        options.endpoints.clone_from(&self.endpoints);
        options.keyspace = options.keyspace.take().or_else(|| self.keyspace.clone());
        options.cacert = options.cacert.take().or_else(|| self.cacert.clone());
        options.insecure_skip_tls_verify |= self.insecure_skip_tls_verify;
        // A password outranks a certificate, so the saved user would override a certificate that the caller chose.
        if options.cert.is_some() || options.key.is_some() {
            return;
        }
        options.cert.clone_from(&self.cert);
        options.key.clone_from(&self.key);
        if options.user.is_none() {
            options.user.clone_from(&self.user);
            options.password = options.password.take().or_else(|| self.password.clone());
        }
    }

    /// The saved form of each of `endpoints`, or `None` if one of them is not this context's.
    fn own_endpoints(&self, endpoints: &[String]) -> Option<Vec<String>> {
        let find = |given: &String| {
            let is_same = |own: &&String| {
                Endpoint::parse_client(own, self.cacert.is_some() || self.cert.is_some())
                    .is_ok_and(|own| Endpoint::parse_client(given, own.is_tls()).is_ok_and(|given| given == own))
            };
            self.endpoints.iter().find(is_same).cloned()
        };
        endpoints.iter().map(find).collect()
    }
}

/// Which contexts a command may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// None: the command does not connect to a cluster, and must work even if the contexts file is broken.
    Never,
    /// Only one that `--context` names. A service must not change its cluster when somebody runs `context use`.
    Named,
    /// That, or else the current one.
    NamedOrCurrent,
}

/// Applies the selected context, if there is one, to the options of an invocation.
pub fn apply(context: &mut Context, usage: Use) -> Result<(), CliError> {
    let has_endpoints = context.endpoint_source == EndpointSource::Given;
    let (name, mut saved) = match context.options.context.clone() {
        _ if usage == Use::Never => return Ok(()),
        Some(name) if name == NONE => return Ok(()),
        Some(path) if path.contains('/') => {
            let saved = SavedContext::read(Path::new(&path))?;
            (path, saved)
        }
        // An empty name is an error too, so that an unset shell variable does not select the current context.
        Some(name) => {
            let saved = store::load()?.get(&name)?.clone();
            (name, saved)
        }
        None if has_endpoints || usage == Use::Named => return Ok(()),
        None => {
            let all = store::load()?;
            let Some(name) = all.current.clone() else { return Ok(()) };
            let saved = all.get(&name)?.clone();
            (name, saved)
        }
    };
    // Unlike a credential, the keyspace applies at other endpoints too, or a write would go to the default one.
    let keeps_keyspace = context.has_flag("context") && !context.has_flag("keyspace") && saved.keyspace.is_some();
    if has_endpoints {
        let are_endpoints_typed = context.has_flag("endpoints") || context.has_flag("discovery-srv");
        match saved.own_endpoints(&context.options.endpoints).filter(|_| !context.uses_discovery()) {
            Some(own) => saved.endpoints = own,
            None if context.has_flag("context") && !are_endpoints_typed => context.ignore_inherited_cluster(),
            None => {
                let except = if keeps_keyspace { " except for its keyspace" } else { "" };
                eprintln!(
                    "Warning: context {name:?} is not used{except}, because a flag or a variable names other endpoints"
                );
                if keeps_keyspace {
                    context.options.keyspace = saved.keyspace;
                }
                return Ok(());
            }
        }
    }
    if keeps_keyspace {
        context.options.keyspace = None;
    }
    saved.insecure_skip_tls_verify &= !context.is_given("insecure-skip-tls-verify");
    saved.fill_in(&mut context.options);
    context.endpoint_source = EndpointSource::Context(name);
    Ok(())
}
