//! Tells a member's certificate from a client's, where one CA issues both and no allow list names the members.
//!
//! Peers connect to a member, so its certificate names a host and may be used by a server. A client's needs neither.

use crate::certificate::{Certificate, decode};
use rustls::pki_types::CertificateDer;

/// Checks the certificate that a caller has `presented` on a peer port. This member dials with `own`.
pub(crate) fn check(presented: &[u8], own: Option<&CertificateDer<'_>>) -> Result<(), String> {
    let common_name = |der: &[u8]| Certificate::parse(der).ok()?.common_name;
    let name = common_name(presented);
    // With `--peer-client-cert-file`, members may dial with a client's kind of certificate.
    let is_like_own = own.is_some_and(|own| !is_for_a_server(own) && name.is_some() && common_name(own) == name);
    if is_for_a_server(presented) || is_like_own {
        return Ok(());
    }
    Err(format!(
        "the certificate of {:?} is a client's: clients have the same CA as peers, and it names no host or lacks \
         serverAuth; if it is a member's, list every member's name in --peer-cert-allowed-cn",
        name.unwrap_or_default()
    ))
}

fn is_for_a_server(der: &[u8]) -> bool {
    let (Ok(names), Ok(certificate)) = (Certificate::parse(der), decode(der)) else { return false };
    // cfssl turns `"hosts": [""]` into an empty name.
    let has_host = !names.addresses.is_empty() || names.dns_names.iter().any(|name| !name.is_empty());
    let usage = certificate.extended_key_usage();
    has_host && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth || usage.value.any))
}
