//! `quorate context`: adds, selects, prints and removes [saved contexts](crate::saved_contexts).

use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_client::{Client, ConnectOptions, Endpoint};
use serde_json::{Value, json};

use crate::context::{Context, EndpointSource};
use crate::error::CliError;
use crate::options::{GlobalOptions, from_environment};
use crate::output::{columns, print_line, printable};
use crate::saved_contexts::{NONE, SavedContext, SavedContexts, store};

const NAME_CHARS_MAX: usize = 63;

/// Subcommands of `context`.
#[derive(Debug, Clone, Subcommand)]
pub enum ContextCommand {
    /// Save a cluster's endpoints and credentials under a name
    #[command(after_help = "Saves --endpoints, --keyspace, --cacert, --cert, --key, --user, --password and \
                      --insecure-skip-tls-verify. Certificates and keys are saved as paths, so keep the \
                      files.\n\nExamples:\n  quorate context add prod --from cluster/admin --use\n  quorate context \
                      add test --endpoints db1:2379 --cacert ca.crt --user ann")]
    Add {
        /// Letters, digits and . _ - @
        name: String,
        /// Take the settings from the admin directory of `quorate init`, or from a context file
        #[arg(long, value_name = "PATH")]
        from: Option<PathBuf>,
        /// Make it the current context
        #[arg(long = "use")]
        select: bool,
        /// Replace an existing context of this name
        #[arg(long)]
        replace: bool,
    },
    /// Select the context of commands that name no endpoints
    Use {
        /// A context, or `none` to return to 127.0.0.1:2379
        name: String,
    },
    /// List the contexts
    List,
    /// Print a context's settings, without its password
    Show {
        /// The context [default: the selected one]
        name: Option<String>,
    },
    /// Forget a context; its cluster and its certificate files are not touched
    Remove {
        /// The context
        name: String,
    },
}

impl ContextCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json()?;
        match self {
            Self::Add { name, from, select, replace } => {
                check_name(&name)?;
                let saved = from_options(context, from.as_deref()).await?;
                let mut is_selected = false;
                store::update(|all| {
                    if all.contexts.insert(name.clone(), saved).is_some() && !replace {
                        return Err(CliError::failed(format!("context {name} exists; add --replace to change it")));
                    }
                    if select {
                        all.current = Some(name.clone());
                    }
                    is_selected = all.current.as_ref() == Some(&name);
                    Ok(())
                })?;
                if is_selected {
                    warn_of_overriding_variables();
                    return print_line(format_args!("Context {name} saved and selected"));
                }
                print_line(format_args!("Context {name} saved. Select it with `quorate context use {name}`"))
            }
            Self::Use { name } if name == NONE => {
                store::update(|all| {
                    all.current = None;
                    Ok(())
                })?;
                print_line("No context is selected")
            }
            Self::Use { name } => {
                store::update(|all| {
                    all.get(&name)?;
                    all.current = Some(name.clone());
                    Ok(())
                })?;
                warn_of_overriding_variables();
                print_line(format_args!("Context {name} selected"))
            }
            Self::List => list(&store::load()?, is_json),
            Self::Show { name } => show(name.or_else(|| context.options.context.clone()), is_json),
            Self::Remove { name } => {
                store::update(|all| {
                    all.get(&name)?;
                    all.contexts.remove(&name);
                    all.current.take_if(|current| *current == name);
                    Ok(())
                })?;
                print_line(format_args!("Context {name} removed"))
            }
        }
    }
}

/// Accepts names that need no quoting in a shell, a path or a table.
pub fn check_name(name: &str) -> Result<(), CliError> {
    if name == NONE {
        return Err(CliError::usage("the name none is reserved: it selects no context"));
    }
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= NAME_CHARS_MAX
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c));
    if is_valid {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "invalid name {name:?}: use up to {NAME_CHARS_MAX} letters, digits and . _ - @, starting with a letter or \
         a digit"
    )))
}

fn warn_of_overriding_variables() {
    for option in ["endpoints", "discovery-srv", "context", "cacert", "cert", "user", "keyspace"] {
        if let Some((variable, _)) = from_environment(option, |name| std::env::var_os(name)) {
            eprintln!("Warning: {variable} is set in this shell, and takes precedence over the context");
        }
    }
}

/// Builds a context from the global options, and checks its endpoints and files without connecting.
async fn from_options(context: &Context, from: Option<&Path>) -> Result<SavedContext, CliError> {
    let mut context = context.clone();
    if let Some(path) = from {
        context.options = override_file(&context, &SavedContext::read(path)?);
    } else if context.endpoint_source != EndpointSource::Given {
        return Err(CliError::usage("give the cluster's --endpoints, or --from with a directory of `quorate init`"));
    }
    if context.uses_discovery() {
        return Err(CliError::usage("a context cannot hold --discovery-srv; give --endpoints"));
    }
    let given = context.endpoints().await?;
    let tls = context.tls(&given)?;
    let parse = |text: &String| Endpoint::parse_client(text, tls.is_some()).map(|endpoint| endpoint.to_string());
    let endpoints = given.iter().map(parse).collect::<Result<Vec<_>, _>>();
    let endpoints = endpoints.map_err(|error| CliError::usage(format!("invalid --endpoints: {error}")))?;

    // Without a user, creating a client loads the files and sends nothing.
    let GlobalOptions { keyspace, cacert, cert, key, user, password, insecure_skip_tls_verify, .. } = context.options;
    let mut connect = ConnectOptions::new().keyspace(keyspace.clone().unwrap_or_default()).direct(false);
    if let Some(tls) = tls {
        connect = connect.tls(tls);
    }
    Client::connect(&endpoints, connect).await.map_err(|error| CliError::connection(&error))?;

    let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
    let (user, password) = match (non_empty(user), non_empty(password)) {
        (None, _) => (None, None),
        (Some(user), None) => match user.split_once(':') {
            Some((name, password)) => (Some(name.to_owned()), Some(password.to_owned())),
            None => (Some(user), None),
        },
        both => both,
    };
    let keyspace = non_empty(keyspace);
    let mut saved = SavedContext { endpoints, keyspace, cacert, cert, key, user, password, insecure_skip_tls_verify };
    saved.make_paths_absolute(Path::new(""))?;
    Ok(saved)
}

/// A file's settings, overridden by the flags. Variables are left out, because they describe another cluster.
fn override_file(context: &Context, file: &SavedContext) -> GlobalOptions {
    let mut options = context.options.clone();
    for (flag, value) in [
        ("keyspace", &mut options.keyspace),
        ("cacert", &mut options.cacert),
        ("cert", &mut options.cert),
        ("key", &mut options.key),
        ("user", &mut options.user),
        ("password", &mut options.password),
        ("discovery-srv", &mut options.discovery_srv),
    ] {
        value.take_if(|_| !context.has_flag(flag));
    }
    options.insecure_skip_tls_verify &= context.has_flag("insecure-skip-tls-verify");
    file.fill_in(&mut options);
    if context.has_flag("endpoints") {
        options.endpoints.clone_from(&context.options.endpoints);
    }
    options
}

/// The settings in the order shown. The password is masked.
fn settings(saved: &SavedContext) -> [(&'static str, Option<&str>); 7] {
    [
        ("keyspace", saved.keyspace.as_deref()),
        ("cacert", saved.cacert.as_deref()),
        ("cert", saved.cert.as_deref()),
        ("key", saved.key.as_deref()),
        ("user", user_name(saved)),
        ("password", saved.password.as_ref().map(|_| "********")),
        ("insecure-skip-tls-verify", saved.insecure_skip_tls_verify.then_some("true")),
    ]
}

/// A file that was written by hand may have `NAME:PASSWORD`.
fn user_name(saved: &SavedContext) -> Option<&str> {
    saved.user.as_deref().and_then(|user| user.split(':').next())
}

fn to_json(name: &str, saved: &SavedContext, is_current: bool) -> Value {
    let mut document = json!({ "name": name, "current": is_current, "endpoints": saved.endpoints });
    for (key, value) in settings(saved) {
        document[key] = json!(value);
    }
    document["insecure-skip-tls-verify"] = json!(saved.insecure_skip_tls_verify);
    document
}

fn list(all: &SavedContexts, is_json: bool) -> Result<(), CliError> {
    let is_current = |name: &String| all.current.as_ref() == Some(name);
    if is_json {
        let contexts: Value = all.contexts.iter().map(|(name, saved)| to_json(name, saved, is_current(name))).collect();
        return print_line(json!({ "contexts": contexts }));
    }
    if all.contexts.is_empty() {
        return print_line("There are no contexts. Add one with `quorate context add`");
    }
    let rows = all.contexts.iter().map(|(name, saved)| {
        let mark = if is_current(name) { "*" } else { "" };
        let keyspace = saved.keyspace.as_deref().unwrap_or("-");
        let endpoints = match saved.endpoints.as_slice() {
            [first, others @ ..] if !others.is_empty() => format!("{first} and {} more", others.len()),
            few => few.concat(),
        };
        [mark, name.as_str(), keyspace, user_name(saved).unwrap_or("-"), endpoints.as_str()].map(str::to_owned)
    });
    let lines = columns::table(["CURRENT", "NAME", "KEYSPACE", "USER", "ENDPOINTS"], rows, columns::REPORT_WIDTH);
    print_line(lines.join("\n"))
}

fn show(name: Option<String>, is_json: bool) -> Result<(), CliError> {
    let all = store::load()?;
    let name = name.or_else(|| all.current.clone()).filter(|name| name != NONE);
    let name = name.ok_or_else(|| CliError::failed("no context is selected; see `quorate context list`"))?;
    let saved = if name.contains('/') { SavedContext::read(Path::new(&name))? } else { all.get(&name)?.clone() };
    if is_json {
        return print_line(to_json(&name, &saved, all.current.as_ref() == Some(&name)));
    }
    let endpoints = saved.endpoints.join(",");
    let first = [("name", Some(name.as_str())), ("endpoints", Some(endpoints.as_str()))];
    for (key, value) in first.into_iter().chain(settings(&saved)) {
        if let Some(value) = value {
            print_line(format_args!("{:<10} {}", format!("{key}:"), printable(value)))?;
        }
    }
    Ok(())
}
