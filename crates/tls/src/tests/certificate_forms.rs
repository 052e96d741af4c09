//! Certificates and CRLs outside the Web PKI profile. Each accepted form is paired with forgeries that must fail.

use super::pki::{CRL_FORMS, Cert, HOST, Template, ca, leaf};
use crate::verify::{self, Verifier};
use crate::{Allowed, Certificate, Policy};
use rcgen::{
    BasicConstraints, CustomExtension, DnType, DnValue, ExtendedKeyUsagePurpose as Usage, GeneralSubtree, IsCa,
    KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::sync::Arc;

type Outcome = Result<(), rustls::Error>;

fn trusting(trusted: &[&Cert]) -> Verifier {
    with_crl(trusted, None)
}

fn with_crl(trusted: &[&Cert], crl: Option<Vec<u8>>) -> Verifier {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = crl.map(|crl| std::fs::write(&file, crl).map(|()| file.path()).unwrap());
    let trusted = trusted.iter().map(|cert| cert.der.clone()).collect();
    Verifier::new(trusted, path, &Allowed::Everybody, &Policy::default().provider()).unwrap()
}

fn client(verifier: &Verifier, chain: &[&Cert]) -> Outcome {
    let intermediates: Vec<_> = chain[1..].iter().map(|cert| cert.der.clone()).collect();
    verifier.verify_client_cert(&chain[0].der, &intermediates, UnixTime::now()).map(drop)
}

fn server(root: &Cert, cert: &Cert, host: &str) -> Outcome {
    let verifier = verify::server_verifier(Some(trusting(&[root])), &Policy::default().provider());
    verifier.verify_server_cert(&cert.der, &[], &host.try_into().unwrap(), &[], UnixTime::now()).map(drop)
}

#[track_caller]
fn assert_rejected(outcome: Outcome, cause: &str) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains(cause), "expected {cause:?}, got: {error}");
}

fn with_critical(template: &Template, oid: &[u64]) -> Template {
    // A list of one policy, 1.2.3.4.
    let mut extension = CustomExtension::from_oid_content(oid, vec![0x30, 7, 0x30, 5, 6, 3, 0x2a, 3, 4]);
    extension.set_criticality(true);
    template.with(|params| params.custom_extensions.push(extension))
}

fn with_usage(template: &Template, usage: Usage) -> Template {
    template.with(|params| params.extended_key_usages = vec![usage])
}

fn with_host(template: &Template, host: &str) -> Template {
    template.with(|params| params.subject_alt_names = vec![SanType::DnsName(host.try_into().unwrap())])
}

fn v3_forms() -> Vec<Template> {
    let plain = leaf("app");
    vec![ca("app"), with_usage(&plain, Usage::Any), with_critical(&plain, &[2, 5, 29, 32]), plain]
}

fn forms() -> Vec<Template> {
    [vec![leaf("app").v1()], v3_forms()].concat()
}

#[test]
fn every_form_needs_a_valid_signature_and_date() {
    for root in [ca("root").self_signed(), ca("root").v1().self_signed()] {
        let verifier = trusting(&[&root]);
        let impostor = ca("root").self_signed();
        for form in forms() {
            let mut cert = form.signed_by(&root);
            client(&verifier, &[&cert]).unwrap();
            client(&verifier, &[&cert, &root]).unwrap();

            let mut renamed = cert.der.to_vec();
            let offset = renamed.windows(3).position(|bytes| bytes == b"app").unwrap();
            renamed[offset] = b'o';
            cert.der = renamed.into();
            for forged in [cert, form.signed_by(&impostor), form.self_signed()] {
                assert_rejected(client(&verifier, &[&forged]), "UnknownIssuer");
                assert_rejected(client(&verifier, &[&forged, &impostor]), "UnknownIssuer");
            }
            assert_rejected(client(&verifier, &[&form.expired().signed_by(&root)]), "expired");
            let early = form.with(|params| params.not_before = date_time_ymd(3000, 1, 1));
            assert_rejected(client(&verifier, &[&early.signed_by(&root)]), "not valid yet");
        }
    }
}

#[test]
fn every_form_needs_valid_issuers() {
    let root = ca("root").self_signed();
    let verifier = trusting(&[&root]);
    let last_ca = ca("last").with(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))).signed_by(&root);
    for form in forms() {
        client(&verifier, &[&form.signed_by(&last_ca), &root, &last_ca]).unwrap();
        client(&trusting(&[&last_ca]), &[&form.signed_by(&last_ca)]).unwrap();
        for (issuer, cause) in [
            (leaf("sub").signed_by(&root), "invalid CA"),
            (leaf("sub").v1().signed_by(&root), "invalid CA"),
            (leaf("root").v1().signed_by(&root), "UnknownIssuer"),
            (ca("sub").expired().signed_by(&root), "has expired"),
            (with_usage(&ca("sub"), Usage::ServerAuth).signed_by(&root), "lacks clientAuth"),
            (with_critical(&ca("sub"), &[1, 2, 3]).signed_by(&root), "critical extension"),
            (ca("sub").signed_by(&last_ca), "path length"),
        ] {
            assert_rejected(client(&verifier, &[&form.signed_by(&issuer), &issuer, &last_ca]), cause);
        }
        let expired = ca("root").expired().self_signed();
        assert_rejected(client(&trusting(&[&expired]), &[&form.signed_by(&expired)]), "has expired");
    }
}

#[test]
fn extensions_still_restrict_a_certificate() {
    let root = ca("root").self_signed();
    let verifier = trusting(&[&root]);
    for form in v3_forms() {
        server(&root, &form.signed_by(&root), HOST).unwrap();
        assert_rejected(server(&root, &form.signed_by(&root), "n2.kv"), "only valid for DNS:n1.kv");
        assert_rejected(server(&root, &with_usage(&form, Usage::ClientAuth).signed_by(&root), HOST), "serverAuth");
        assert_rejected(client(&verifier, &[&with_usage(&form, Usage::ServerAuth).signed_by(&root)]), "clientAuth");
        assert_rejected(client(&verifier, &[&with_critical(&form, &[1, 2, 3]).signed_by(&root)]), "critical extension");
    }
    assert_rejected(server(&root, &leaf(HOST).v1().signed_by(&root), HOST), "subjectAltName");
}

#[test]
fn a_short_wildcard_matches_exactly_one_label() {
    let root = ca("root").self_signed();
    let check = |pattern, host| server(&root, &with_host(&leaf("app"), pattern).signed_by(&root), host);
    for host in ["n1.kv", "N1.KV", "n1.kv."] {
        check("*.kv", host).unwrap();
    }
    for (pattern, host) in [
        ("*.kv", "kv"),
        ("*.kv", "a.n1.kv"),
        ("*.kv", "n1.xkv"),
        ("*", "kv"),
        ("*.", "kv."),
        ("n*.kv", HOST),
        ("*.*", HOST),
        ("n1.kv..", HOST),
        ("*.0.0.1", "127.0.0.1"),
        ("127.0.0.1", "127.0.0.1"),
    ] {
        assert_rejected(check(pattern, host), "not valid for name");
    }
}

#[test]
fn name_constraints_apply_to_every_form() {
    let constraints = NameConstraints {
        permitted_subtrees: ["kv", "db"].map(|name| GeneralSubtree::DnsName(name.into())).into(),
        excluded_subtrees: vec![GeneralSubtree::DnsName("n1.db".into())],
    };
    let root = ca("root").with(|params| params.name_constraints = Some(constraints)).self_signed();
    for form in v3_forms() {
        let check = |pattern, host| server(&root, &with_host(&form, pattern).signed_by(&root), host);
        check("*.kv", HOST).unwrap();
        assert_rejected(check("*.other", "n1.other"), "permitted subtree");
        for pattern in ["n1.db", "n1.db.", "*.db"] {
            assert_rejected(check(pattern, "n1.db"), "excluded subtree");
        }
    }
}

#[test]
fn a_pinned_certificate_admits_only_itself() {
    let root = ca("root").self_signed();
    for form in forms() {
        for pinned in [form.signed_by(&root), form.self_signed()] {
            let verifier = trusting(&[&pinned]);
            client(&verifier, &[&pinned, &root]).unwrap();
            for other in [form.signed_by(&root), form.self_signed()] {
                assert!(client(&verifier, &[&other, &pinned, &root]).is_err());
            }
        }
        let expired = form.expired().signed_by(&root);
        assert_rejected(client(&trusting(&[&expired]), &[&expired]), "expired");
        let pinned = leaf("pinned").signed_by(&root);
        assert_rejected(client(&trusting(&[&pinned]), &[&form.signed_by(&pinned)]), "CA");
    }
}

#[test]
fn cas_may_share_a_name_during_rotation() {
    let old = ca("root").self_signed();
    let new = ca("root").self_signed();
    for form in forms() {
        let form = form.with(|params| params.serial_number = Some(1.into()));
        let revoked = form.signed_by(&old);
        let verifier = with_crl(&[&old, &new], Some(old.revoke(&[&revoked], &[])));
        client(&verifier, &[&form.signed_by(&new)]).unwrap();
        assert_rejected(client(&verifier, &[&revoked]), "Revoked");
    }
}

#[test]
fn a_skipped_issuer_is_not_reported_as_unknown() {
    let root = ca("root").self_signed();
    client(&trusting(&[&root]), &[&leaf("root").signed_by(&root)]).unwrap();
    assert_rejected(client(&trusting(&[&root]), &[&leaf("root").v1().signed_by(&root)]), "same subject as its CA");
    let root = ca("root").with(|params| params.key_usages = vec![KeyUsagePurpose::CrlSign]).self_signed();
    assert_rejected(client(&trusting(&[&root]), &[&leaf("app").v1().signed_by(&root)]), "keyCertSign");
}

#[test]
fn every_crl_form_revokes_every_certificate_form() {
    let (root, impostor, other) = (ca("root").self_signed(), ca("root").self_signed(), ca("other").self_signed());
    let sub = ca("sub").signed_by(&root);
    for omitted in CRL_FORMS {
        for form in forms() {
            let good = form.signed_by(&root);
            let revoked = form.signed_by(&root);
            let below_sub = form.signed_by(&sub);
            for trusted in [&[&root][..], &[&good, &revoked, &sub]] {
                let verifier = with_crl(trusted, Some(root.revoke(&[&revoked, &sub], omitted)));
                client(&verifier, &[&good]).unwrap();
                assert_rejected(client(&verifier, &[&revoked]), "Revoked");
                assert_rejected(client(&verifier, &[&below_sub, &sub]), "Revoked");
            }
            let check = |crl| client(&with_crl(&[&root], Some(crl)), &[&good]);
            check(root.revoke(&[], omitted)).unwrap();
            check(other.revoke(&[&good], omitted)).unwrap();
            assert_rejected(check(impostor.revoke(&[], omitted)), "CRL that has an invalid signature");
        }
    }
}

#[tokio::test]
async fn both_sides_must_hold_the_key_of_their_certificate() {
    let provider = Policy::default().provider();
    let root = ca("root").self_signed();
    let ours = leaf("app").v1().signed_by(&root);
    let theirs = ca("n1").signed_by(&root);
    let thief = leaf("x").self_signed();
    let identity = |cert: &Cert, holder: &Cert| {
        let key = provider.key_provider.load_private_key(holder.key.serialize_der().try_into().unwrap()).unwrap();
        Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![cert.der.clone()], key)))
    };
    for version in rustls::ALL_VERSIONS {
        for (client_key, server_key, is_honest) in
            [(&ours, &theirs, true), (&thief, &theirs, false), (&ours, &thief, false)]
        {
            let server = rustls::ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_client_cert_verifier(Arc::new(trusting(&[&root])))
                .with_cert_resolver(identity(&theirs, server_key));
            let client = rustls::ClientConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(verify::server_verifier(Some(trusting(&[&root])), &provider))
                .with_client_cert_resolver(identity(&ours, client_key));
            let (near, far) = tokio::io::duplex(1 << 16);
            let (accepted, connected) = tokio::join!(
                tokio_rustls::TlsAcceptor::from(Arc::new(server)).accept(far),
                tokio_rustls::TlsConnector::from(Arc::new(client)).connect(HOST.try_into().unwrap(), near),
            );
            let errors = format!("{:?} {:?}", accepted.as_ref().err(), connected.err());
            assert_eq!((accepted.is_ok(), errors.contains("BadSignature")), (is_honest, !is_honest), "{errors}");
        }
    }
}

#[test]
fn common_names_may_use_legacy_string_types() {
    for name in [DnValue::TeletexString("app_1".try_into().unwrap()), DnValue::BmpString("app_1".try_into().unwrap())] {
        let cert = leaf("").with(|params| params.distinguished_name.push(DnType::CommonName, name)).self_signed();
        assert_eq!(Certificate::parse(&cert.der).unwrap().common_name.as_deref(), Some("app_1"));
    }
}
