//! Says what to try after a common error.
//!
//! A hint is a line of its own on standard error. The error before it keeps its text, because scripts match on that.

use quorate_proto::limit::Limit;
use quorate_tls::Certificate;

use crate::context::{Context, EndpointSource};
use crate::go_compat::quote;

/// The hint for an error message, including its `Hint:` prefix.
pub fn for_error(message: &str, context: &Context) -> Option<String> {
    hint(message, context, true)
}

/// Prints the hint for an error that has just been printed, if there is one.
pub fn print(message: &str, context: &Context) {
    if let Some(hint) = for_error(message, context) {
        eprintln!("{hint}");
    }
}

/// As [`print()`], without the advice to run `status`.
pub(crate) fn print_in_status(message: &str, context: &Context) {
    if let Some(hint) = hint(message, context, false) {
        eprintln!("{hint}");
    }
}

fn hint(message: &str, context: &Context, suggests_status: bool) -> Option<String> {
    // An error of an object store can have the same causes, but needs other advice.
    if ["s3://", "gs://", "az://"].into_iter().any(|scheme| message.contains(scheme)) {
        return None;
    }
    let advice = if message.ends_with("etcdserver: permission denied") {
        for_permission(context)
    } else if let Some(advice) = for_limit(message) {
        advice
    } else if message.contains("strconv.ParseUint") && message.contains("invalid syntax") {
        "if you meant a member's name, no member has it. `quorate member list` shows the names and IDs".to_owned()
    } else {
        let (advice, next_step) = for_connection(message, context)?;
        if suggests_status && !next_step.is_empty() { format!("{advice}. {next_step}") } else { advice.to_owned() }
    };
    Some(match &context.endpoint_source {
        EndpointSource::Context(name) => format!("Hint: {advice}. The context is {name:?}."),
        EndpointSource::Default | EndpointSource::Given => format!("Hint: {advice}."),
    })
}

fn for_permission(context: &Context) -> String {
    let given = context.user().map(|user| user.split_once(':').map_or(user, |(name, _)| name).to_owned());
    let of_certificate = || Certificate::from_pem(&std::fs::read(context.options.cert.as_ref()?).ok()?)?.common_name;
    let user = given.or_else(of_certificate);
    let user = user.map_or_else(|| "this client".to_owned(), |name| format!("user {}", quote(name.as_bytes())));
    let action = match &context.keyed_command {
        Some((command, key)) => format!("`{command}` on {}", quote(key)),
        None => "this command".to_owned(),
    };
    format!("{user} may not run {action}. Root can list a user's permissions with `quorate user get NAME --detail`")
}

fn for_limit(message: &str) -> Option<String> {
    if message.contains("mvcc: database space exceeded") {
        let advice = "the keyspace's quota, a disk or the memory is full. `quorate status` says which, and what to do";
        return Some(advice.to_owned());
    }
    let is_named = |limit: &Limit| match limit {
        Limit::Backlog => message.contains("the member is overloaded"),
        _ => [limit.label(), limit.flag()].iter().any(|name| message.contains(&format!("(--{name})"))),
    };
    let description = Limit::ALL.into_iter().find(is_named)?.description();
    Some(format!("the call met the limit on {}. {}", description.resource, description.remedy))
}

/// The advice, and a further sentence that refers to `quorate status`, which may be empty.
fn for_connection(message: &str, context: &Context) -> Option<(&'static str, &'static str)> {
    let has = |text: &str| message.contains(text);
    let source = &context.endpoint_source;
    let is_handshake = has("handshake") || has("Connection reset by peer") || has("speak") || has("certificate");
    let is_peer_port = context.options.endpoints.iter().all(|url| url.trim_end_matches('/').ends_with(":2380"));
    let advice = if has("does not speak HTTP/2") || is_handshake && is_peer_port {
        "this may be a member's peer port, which is 2380 by default. Use one of its --listen-client-urls, whose port is \
         2379 by default"
    } else if has("Connection refused") {
        if matches!(source, EndpointSource::Default) && has("127.0.0.1:2379") {
            "no member runs on this machine's default port. Name your cluster with --endpoints or `quorate context`, \
             or start one with `quorate demo`"
        } else {
            return Some((
                "nothing listens at that address. Check that the member is running, and its --listen-client-urls",
                "If other members run, `quorate status` says why they did not serve",
            ));
        }
    } else if has("failed to lookup address information") {
        "the host name does not resolve on this machine. Check its spelling and DNS, or use an IP address"
    } else if has("timed out while looking up the host name") {
        "DNS is slow or silent. Check the name servers in /etc/resolv.conf, or raise --command-timeout"
    } else if has("No route to host") || has("Network is unreachable") {
        "check the address, and that no firewall blocks the member's client port"
    } else if has("timed out in the TLS handshake") || has("timed out while waiting for the server's first response") {
        return Some((
            "the port is open, but the member does not respond. It may be frozen, or at its limit on connections. A \
             member that has just started accepts no clients until it has a quorum, or while it is the rival in a \
             split brain",
            "Run `quorate status`",
        ));
    } else if has("connection attempt timed out") {
        return Some(("check the address and any firewall", "Run `quorate status`"));
    } else if has("closed the connection during the TLS handshake") {
        "the server may not use TLS. Try http:// without --cacert and --cert. If it does, it may be at its limit on \
         connections"
    } else if has("does not speak TLS") {
        "the server may not use TLS. Try http:// without --cacert and --cert"
    } else if has("closed the connection during the HTTP/2 handshake") || has("Connection reset by peer") {
        "the server may not agree on TLS. If it uses TLS, try https:// with --cacert, and --cert and --key if it \
         requires them. Otherwise try http:// without them"
    } else if has("the server speaks TLS")
        || has("is not signed by a trusted CA")
        || has("requires a client certificate")
    {
        match source {
            EndpointSource::Context(_) => "check the context's certificates with `quorate context show`",
            EndpointSource::Default | EndpointSource::Given => {
                "a cluster with mutual TLS needs --cacert, --cert and --key. If you have saved them with `quorate \
                 context`, add --context NAME. A context applies only to its own endpoints"
            }
        }
    } else if has("is not signed by a CA that it trusts") {
        "--cert must come from this cluster's CA. Issue one with `quorate cert client NAME`. A keyspace's own CA \
         works only on that keyspace's port or host name, and only while `quorate keyspace status` lists it"
    } else if has("etcdserver: user name is empty") {
        "authentication is on. Log in with --user NAME, or with --cert and --key if the server has --client-cert-auth. \
         In a named keyspace, the certificate must be for USER@KEYSPACE"
    } else if has("leader transfer took too long") {
        return Some(("that member did not take over. It may be down, unfit or behind", "Run `quorate status`"));
    } else if has("Timeout expired") {
        return Some((
            "the call may have waited at a rate limit, behind other load or for a quorum",
            "Run `quorate status`, or raise --command-timeout",
        ));
    } else if has("context deadline exceeded") || has("etcdserver: no leader") {
        return Some((
            "the cluster may be unreachable or have no quorum",
            "Run `quorate status`, or raise --command-timeout",
        ));
    } else {
        return None;
    };
    Some((advice, ""))
}

/// Warns of a revision that has jumped beyond 32 bits. `None` is one that the first leader will take from its clock.
pub fn note_revision_jump(revision: Option<i64>) {
    if revision.is_none_or(|revision| revision > i64::from(i32::MAX)) {
        eprintln!(
            "Note: the revision jumps, so that no watcher skips writes unnoticed. A client that keeps revisions in 32 \
             bits hangs or fails. For such clients, restore a snapshot or a backup with a smaller --bump-revision and \
             --mark-compacted."
        );
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;
    use crate::options::GlobalOptions;

    fn context(options: &str) -> Context {
        let line = format!("quorate {options} status");
        let matches = crate::command::tests::command().try_get_matches_from(line.split(' ')).unwrap();
        Context::new(GlobalOptions::from_arg_matches(&matches).unwrap(), false)
    }

    #[test]
    fn a_rejection_at_a_limit_gets_its_remedy() {
        for limit in Limit::ALL.into_iter().filter(|limit| *limit != Limit::Backlog) {
            let hint = for_error(&format!("too many requests (--{})", limit.label()), &context("--hex")).unwrap();
            assert!(hint.contains(limit.description().remedy), "{hint}");
        }
    }

    #[test]
    fn a_denial_names_the_user_and_the_key_but_not_the_password() {
        let mut context = context("--user ann:secret");
        context.keyed_command = Some(("put".into(), b"a\nb".to_vec()));
        let hint = for_error("etcdserver: permission denied", &context).unwrap();
        assert!(hint.starts_with(r#"Hint: user "ann" may not run `put` on "a\nb"."#), "{hint}");
    }

    #[test]
    fn status_does_not_advise_running_status() {
        let context = context("--endpoints a:1");
        for error in ["Connection refused", "connection attempt timed out", "etcdserver: no leader"] {
            assert!(hint(error, &context, true).unwrap().contains("quorate status"));
            assert!(!hint(error, &context, false).unwrap().contains("quorate status"));
        }
    }
}
