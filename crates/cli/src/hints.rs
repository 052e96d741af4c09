//! Says what to try after a common connection or login error.
//!
//! A hint is a line of its own on standard error. The error before it keeps its text, because scripts match on that.

use crate::context::{Context, EndpointSource};

/// The hint for an error message, including its `Hint:` prefix.
pub fn for_error(message: &str, context: &Context) -> Option<String> {
    let has = |text: &str| message.contains(text);
    // An error of an object store can have the same causes, but needs other advice.
    if ["s3://", "gs://", "az://"].into_iter().any(has) {
        return None;
    }
    let source = &context.endpoint_source;
    let advice = if has("Connection refused") {
        match source {
            EndpointSource::Default if has("127.0.0.1:2379") => {
                "no member runs on this machine's default port. Name your cluster with --endpoints or `quorate \
                 context`, or start one with `quorate demo`"
            }
            _ => {
                "nothing listens at that address. Check that the member is running, and its --listen-client-urls. If \
                 other members run, `quorate status` says why they did not serve"
            }
        }
    } else if has("failed to lookup address information") {
        "the host name does not resolve on this machine. Check its spelling and DNS, or use an IP address"
    } else if has("timed out while looking up the host name") {
        "DNS is slow or silent. Check the name servers in /etc/resolv.conf, or raise --command-timeout"
    } else if has("No route to host") || has("Network is unreachable") {
        "check the address, and that no firewall blocks the member's client port"
    } else if has("connection attempt timed out") {
        "check the address and any firewall. A member that has just started accepts no clients until it has a quorum, \
         or while it is the rival in a split brain; run `quorate status`"
    } else if has("closed the connection during the TLS handshake") || has("does not speak TLS") {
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
    } else if has("context deadline exceeded") || has("etcdserver: no leader") {
        "the cluster may be unreachable or have no quorum. Run `quorate status`, or raise --command-timeout"
    } else {
        return None;
    };
    Some(match source {
        EndpointSource::Context(name) => format!("Hint: {advice}. The context is {name:?}."),
        EndpointSource::Default | EndpointSource::Given => format!("Hint: {advice}."),
    })
}

/// Prints the hint for an error that has just been printed, if there is one.
pub fn print(message: &str, context: &Context) {
    if let Some(hint) = for_error(message, context) {
        eprintln!("{hint}");
    }
}
