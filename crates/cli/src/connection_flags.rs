//! The flags with which a suggested command reaches the same cluster and keyspace. They never show a password.

use crate::context::{Context, EndpointSource};
use crate::output::shell_word;

/// Includes the options from variables, which may have been set for this command only, and the current context or the
/// default endpoints, which `context use` replaces.
pub fn connection_flags(context: &Context) -> Vec<String> {
    let options = &context.options;
    let saved_context = match &context.endpoint_source {
        EndpointSource::Context(name) => Some(name.clone()),
        EndpointSource::Default | EndpointSource::Given => options.context.clone(),
    };
    let values = [
        ("context", saved_context),
        ("endpoints", Some(options.endpoints.join(","))),
        ("discovery-srv", options.discovery_srv.clone()),
        ("discovery-srv-name", options.discovery_srv_name.clone()),
        ("discovery-srv-server", options.discovery_srv_server.clone()),
        ("keyspace", options.keyspace.clone()),
        ("user", context.user().and_then(|user| user.split(':').next()).map(str::to_owned)),
        ("cacert", options.cacert.clone()),
        ("cert", options.cert.clone()),
        ("key", options.key.clone()),
        ("insecure-transport", Some(options.insecure_transport.to_string())),
        ("insecure-discovery", Some(options.insecure_discovery.to_string())),
        ("insecure-skip-tls-verify", Some(options.insecure_skip_tls_verify.to_string())),
    ];
    let is_needed = |name: &str| match name {
        "context" | "keyspace" => true,
        "endpoints" if context.endpoint_source == EndpointSource::Default => true,
        // The flag would hide a password in the variable. `--context` hides that in any case.
        "user" if !context.is_given("context") => context.has_flag(name),
        _ => context.is_given(name),
    };
    let needed = values.into_iter().filter(|(name, _)| is_needed(name));
    needed.filter_map(|(name, value)| Some(format!("--{name}={}", shell_word(value?)))).collect()
}
