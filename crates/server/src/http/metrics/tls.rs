//! TLS metrics: insecure listeners, handshake results, certificate expiry and reloads.

use crate::transport::tls::{Security, expiries};
use quorate_node::metrics::Scrape;
use quorate_tls::{Expiry, Reason};

pub fn scrape(out: &mut Scrape, security: &Security) {
    let help = "1 for each listener that is neither encrypted nor on loopback.";
    let mut family = out.gauge_vec("quorate_listener_insecure", help, &["flag", "url"]);
    for (flag, url) in &security.open {
        family.sample([flag, url], true);
    }
    let peers = security.peers.as_ref();
    let servers = [("client", security.clients.as_ref()), ("peer", peers.and_then(|peers| peers.server.as_ref()))];
    let servers: Vec<_> = servers.into_iter().filter_map(|(side, server)| Some((side, server?))).collect();

    let mut family = out.counter_vec("quorate_tls_handshakes_total", "Successful TLS handshakes.", &["side"]);
    for (side, server) in &servers {
        family.sample([side], server.counts().succeeded());
    }
    let mut family =
        out.counter_vec("quorate_tls_handshake_failures_total", "Failed TLS handshakes.", &["side", "reason"]);
    for (side, server) in &servers {
        for reason in Reason::ALL {
            family.sample([side, reason.label()], server.counts().failed(reason));
        }
    }

    let expiries = expiries(security);
    let mut time = |name, help, read: fn(&Expiry) -> Option<i64>| {
        let mut family = out.gauge_vec(name, help, &["side"]);
        for (side, seconds) in expiries.iter().filter_map(|(side, expiry)| Some((side, read(expiry)?))) {
            family.sample([side], seconds);
        }
    };
    let help = "The last second in which this member's certificate is valid.";
    time("quorate_tls_certificate_expiry_timestamp_seconds", help, |expiry| expiry.certificate);
    let help = "The first second in which this member's certificate is valid.";
    time("quorate_tls_certificate_start_timestamp_seconds", help, |expiry| expiry.certificate_start);
    let help = "The last second in which the CA's certificate is valid.";
    time("quorate_tls_ca_expiry_timestamp_seconds", help, |expiry| expiry.ca);
    let help = "The first second in which the CA's certificate is valid.";
    time("quorate_tls_ca_start_timestamp_seconds", help, |expiry| expiry.ca_start);

    let dialling = peers.map(|peers| ("peer_dialling", peers.client.reloads()));
    let reloads: Vec<_> = servers.iter().map(|(side, server)| (*side, server.reloads())).chain(dialling).collect();
    let help = "Successful reloads of certificates, keys, CAs or revocation lists.";
    let mut family = out.counter_vec("quorate_tls_reloads_total", help, &["side"]);
    for &(side, (succeeded, _)) in &reloads {
        family.sample([side], succeeded);
    }
    let help = "Failed reloads of TLS files; the previous files stay in use.";
    let mut family = out.counter_vec("quorate_tls_reload_failures_total", help, &["side"]);
    for &(side, (_, failed)) in &reloads {
        family.sample([side], failed);
    }
}
