//! Handshakes between our client and server: which are accepted, and the error that each side reports otherwise.

mod certificate_forms;
mod file_forms;
mod pki;

use crate::testing::{Ca, Identity, replace};
use crate::*;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

const HOST: &str = "localhost";

struct Fixture {
    dir: tempfile::TempDir,
    ca: Ca,
    server: ServerOptions,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::new("ca");
        let files = ca.issue("server", &[HOST, "127.0.0.1"]).write(dir.path(), "server");
        let trusted = Some(ca.write(dir.path(), "ca"));
        let server = ServerOptions {
            subject: "tests",
            key_pair: KeyPair { cert: files.cert, key: files.key },
            clients: ClientCertificates::Required {
                trusted,
                crl: None,
                allowed: Allowed::Everybody,
                check_address: false,
            },
            policy: Policy::default(),
            protocols: &["h2"],
            timeout: Duration::from_secs(30),
        };
        Self { dir, ca, server }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn allow(&mut self, new_allowed: Allowed) -> &mut Self {
        if let ClientCertificates::Required { allowed, .. } = &mut self.server.clients {
            *allowed = new_allowed;
        }
        self
    }

    fn revoke(&mut self, revoked: &[&Identity]) -> PathBuf {
        let path = self.path().join("revoked.crl");
        replace(&path, &self.ca.revoke(revoked));
        if let ClientCertificates::Required { crl, .. } = &mut self.server.clients {
            *crl = Some(path.clone());
        }
        path
    }

    fn check_address(&mut self) -> &mut Self {
        if let ClientCertificates::Required { check_address, .. } = &mut self.server.clients {
            *check_address = true;
        }
        self
    }

    fn server(&self) -> Server {
        Server::new(self.server.clone()).unwrap()
    }

    /// Options for a client that trusts the CA and presents `identity`.
    fn client(&self, identity: Option<&Identity>) -> ClientOptions {
        let key_pair = identity.map(|identity| {
            let files = identity.write(self.path(), "client");
            KeyPair { cert: files.cert, key: files.key }
        });
        ClientOptions {
            key_pair,
            trust: Trust::File(self.path().join("ca.pem")),
            protocols: &["h2"],
            ..ClientOptions::default()
        }
    }
}

/// Returns the server's result (`ok` and the common name, or the reason label) and the client's (the data it read, or
/// its error).
async fn handshake(server: &Server, options: ClientOptions) -> (String, String) {
    handshake_from(server, options, None).await
}

async fn handshake_from(server: &Server, options: ClientOptions, from: Option<&str>) -> (String, String) {
    let client = Client::new("tests", options).unwrap();
    let (ours, theirs) = duplex(1 << 16);
    let remote = from.map(|address| SocketAddr::new(address.parse::<IpAddr>().unwrap(), 1));
    let accepting = async {
        match server.accept(theirs, remote).await {
            Ok((mut stream, certificate)) => {
                stream.write_all(b"hello").await.unwrap();
                stream.shutdown().await.unwrap();
                format!("ok {}", certificate.and_then(|presented| presented.common_name).unwrap_or_default())
            }
            Err(error) => error.reason.label().to_owned(),
        }
    };
    let dialing = async {
        let outcome = async {
            let mut stream = client.connect(ours, HOST).await?;
            let mut text = String::new();
            stream.read_to_string(&mut text).await?;
            Ok::<_, std::io::Error>(text)
        };
        outcome.await.unwrap_or_else(|error| error.to_string())
    };
    tokio::join!(accepting, dialing)
}

#[tokio::test]
async fn trusted_certificate_is_accepted_and_yields_its_name() {
    let fixture = Fixture::new();
    let alice = fixture.ca.issue("alice", &[]);
    let (server, client) = handshake(&fixture.server(), fixture.client(Some(&alice))).await;
    assert_eq!((server.as_str(), client.as_str()), ("ok alice", "hello"));
}

#[tokio::test]
async fn unrequested_certificate_yields_no_name() {
    let mut fixture = Fixture::new();
    fixture.server.clients = ClientCertificates::NotAsked;
    let alice = fixture.ca.issue("alice", &[]);
    let (server, client) = handshake(&fixture.server(), fixture.client(Some(&alice))).await;
    assert_eq!((server.as_str(), client.as_str()), ("ok ", "hello"));
}

#[tokio::test]
async fn rejected_client_receives_the_reason() {
    let fixture = Fixture::new();
    let server = fixture.server();
    let foreign = Ca::new("another").issue("alice", &[]);
    let expired = fixture.ca.issue_expired("alice", &[]);
    for (identity, reason, message) in [
        (None, "no_certificate", "it requires a client certificate (--cert and --key)"),
        (Some(&foreign), "unknown_issuer", "the client's certificate is not signed by a CA that it trusts"),
        (Some(&expired), "expired", "the client's certificate has expired, or is not valid yet"),
    ] {
        let (server_result, client_result) = handshake(&server, fixture.client(identity)).await;
        assert_eq!((server_result.as_str(), client_result), (reason, format!("{REFUSED}: {message}")));
    }
    assert_eq!(server.counts().failed(Reason::NoCertificate), 1);
    assert_eq!(server.counts().failed(Reason::UnknownIssuer), 1);
    assert_eq!(server.counts().failed(Reason::Expired), 1);
    assert_eq!(server.counts().succeeded(), 0);
}

#[tokio::test]
async fn only_revoked_certificates_are_rejected() {
    let mut fixture = Fixture::new();
    let alice = fixture.ca.issue("alice", &[]);
    let mallory = fixture.ca.issue("mallory", &[]);
    let crl = fixture.revoke(&[&mallory]);
    let server = fixture.server();
    assert_eq!(handshake(&server, fixture.client(Some(&alice))).await.0, "ok alice");
    let (server_result, client_result) = handshake(&server, fixture.client(Some(&mallory))).await;
    assert_eq!(
        (server_result.as_str(), client_result),
        ("revoked", format!("{REFUSED}: the client's certificate is revoked"))
    );
    // A new CRL applies from the next handshake.
    replace(&crl, &fixture.ca.revoke(&[&mallory, &alice]));
    assert_eq!(handshake(&server, fixture.client(Some(&alice))).await.0, "revoked");
    assert_eq!(server.reloads(), (1, 0));
}

#[tokio::test]
async fn a_revocation_ends_only_the_open_connections_of_its_certificate() {
    let mut fixture = Fixture::new();
    let [alice, mallory] = ["alice", "mallory"].map(|name| fixture.ca.issue(name, &[]));
    let crl = fixture.revoke(&[]);
    let server = fixture.server();
    let open = async |identity| {
        let client = Client::new("tests", fixture.client(Some(identity))).unwrap();
        let (ours, theirs) = duplex(1 << 16);
        let (accepted, dialed) = tokio::join!(server.accept(theirs, None), client.connect(ours, HOST));
        (server.revocable(accepted.unwrap().0), dialed.unwrap())
    };
    let (mut kept, mut alices) = open(&alice).await;
    let (mut revoked, _mallorys) = open(&mallory).await;
    replace(&crl, &fixture.ca.revoke(&[&mallory]));
    let read = tokio::time::timeout(Duration::from_secs(120), revoked.read_u8()).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionAborted);
    assert!(revoked.write_u8(1).await.is_err());
    kept.write_u8(1).await.unwrap();
    assert_eq!(alices.read_u8().await.unwrap(), 1);
}

#[tokio::test]
async fn a_revocation_ends_the_open_connections_to_its_server() {
    let mut fixture = Fixture::new();
    let identity = fixture.ca.issue("server", &[HOST]);
    identity.write(fixture.path(), "server");
    let crl = Some(fixture.revoke(&[]));
    let options = ClientOptions { crl, ..fixture.client(Some(&fixture.ca.issue("alice", &[]))) };
    let server = fixture.server();
    let client = Client::new("tests", options).unwrap();
    let (ours, theirs) = duplex(1 << 16);
    let (_accepted, dialed) = tokio::join!(server.accept(theirs, None), client.connect(ours, HOST));
    fixture.revoke(&[&identity]);
    let read = tokio::time::timeout(Duration::from_secs(120), dialed.unwrap().read_u8()).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionAborted);
}

#[tokio::test]
async fn allow_list_is_enforced() {
    let mut fixture = Fixture::new();
    let alice = fixture.ca.issue("alice", &["a.example"]);
    let bob = fixture.ca.issue("bob", &["b.example"]);
    for allowed in
        [Allowed::CommonNames(vec!["carol".into(), "alice".into()]), Allowed::Hosts(vec!["a.example".into()])]
    {
        let server = fixture.allow(allowed).server();
        assert_eq!(handshake(&server, fixture.client(Some(&alice))).await.0, "ok alice");
        let (server_result, client_result) = handshake(&server, fixture.client(Some(&bob))).await;
        let expected = format!(
            "{REFUSED}: the client's certificate is unusable or not on its allow list; the server's log has the cause"
        );
        assert_eq!((server_result.as_str(), client_result), ("not_allowed", expected));
    }
}

#[tokio::test]
async fn certificate_must_match_the_remote_address() {
    let mut fixture = Fixture::new();
    let member = fixture.ca.issue("member", &["10.0.0.1"]);
    let server = fixture.check_address().server();
    assert_eq!(handshake_from(&server, fixture.client(Some(&member)), Some("10.0.0.1")).await.0, "ok member");
    assert_eq!(handshake_from(&server, fixture.client(Some(&member)), Some("10.0.0.2")).await.0, "wrong_address");
}

#[tokio::test]
async fn client_verifies_the_server() {
    let fixture = Fixture::new();
    let alice = fixture.ca.issue("alice", &[]);
    let server = fixture.server();
    let foreign = Ca::new("another").write(fixture.path(), "another");
    let cases = [
        (
            ClientOptions { trust: Trust::File(foreign), ..fixture.client(Some(&alice)) },
            "the certificate of localhost is not signed by a trusted CA",
        ),
        (
            ClientOptions { server_name: Some("elsewhere.example".into()), ..fixture.client(Some(&alice)) },
            "the certificate of localhost does not match the host name",
        ),
        (
            ClientOptions { allowed: Allowed::CommonNames(vec!["x".into()]), ..fixture.client(Some(&alice)) },
            "the certificate of localhost cannot be used",
        ),
    ];
    for (options, expected) in cases {
        let (server_result, client_result) = handshake(&server, options).await;
        assert_eq!(server_result, "refused_by_peer");
        assert!(client_result.starts_with(expected), "{client_result}");
    }
    let unverified = ClientOptions { trust: Trust::Anybody, ..fixture.client(Some(&alice)) };
    assert_eq!(handshake(&server, unverified).await.0, "ok alice");
}

#[tokio::test]
async fn self_signed_certificate_is_accepted_only_if_pinned() {
    let mut fixture = Fixture::new();
    let own = Identity::self_signed("own", &[HOST]);
    let files = own.write(fixture.path(), "own");
    let alice = fixture.ca.issue("alice", &[]);
    let bob = Identity::self_signed("own", &[HOST]);
    fixture.server.key_pair = KeyPair { cert: files.cert.clone(), key: files.key };
    let trusting = |trusted: PathBuf, mut server: ServerOptions| {
        let ClientCertificates::Required { trusted: file, .. } = &mut server.clients else { panic!("{server:?}") };
        *file = Some(trusted);
        Server::new(server).unwrap()
    };
    let server = trusting(files.cert.clone(), fixture.server.clone());
    let client = |identity| ClientOptions { trust: Trust::File(files.cert.clone()), ..fixture.client(Some(identity)) };
    assert_eq!(handshake(&server, client(&own)).await, ("ok own".into(), "hello".into()));
    // Rejected: another certificate with the same name, one from another CA, and one without clientAuth usage.
    for other in [&bob, &alice] {
        let server_result = handshake(&server, client(other)).await.0;
        assert!(!server_result.starts_with("ok"), "{server_result}");
    }
    let for_servers = Identity::self_signed_server("own", &[HOST]);
    let for_servers_file = for_servers.write(fixture.path(), "for_servers").cert;
    let server_result = handshake(&trusting(for_servers_file, fixture.server.clone()), client(&for_servers)).await.0;
    assert!(!server_result.starts_with("ok"), "{server_result}");
    // The client still verifies the host name, and both sides still apply their allow list.
    let elsewhere = ClientOptions { server_name: Some("elsewhere.example".into()), ..client(&own) };
    let client_result = handshake(&server, elsewhere).await.1;
    assert!(client_result.starts_with("the certificate of localhost does not match the host name"), "{client_result}");
    let untrusted = ClientOptions { trust: Trust::File(fixture.path().join("ca.pem")), ..client(&own) };
    assert_eq!(handshake(&server, untrusted).await.0, "refused_by_peer");
    let no_match = Allowed::CommonNames(vec!["x".into()]);
    assert_eq!(
        handshake(&server, ClientOptions { allowed: no_match.clone(), ..client(&own) }).await.0,
        "refused_by_peer"
    );
    let own = client(&own);
    let server = trusting(files.cert.clone(), fixture.allow(no_match).server.clone());
    assert_eq!(handshake(&server, own).await.0, "not_allowed");
}

#[tokio::test]
async fn tls_versions_must_overlap() {
    let mut fixture = Fixture::new();
    let alice = fixture.ca.issue("alice", &[]);
    fixture.server.policy = Policy::parse("TLS1.3", "", &[]).unwrap().0;
    let old = ClientOptions { policy: Policy::parse("", "TLS1.2", &[]).unwrap().0, ..fixture.client(Some(&alice)) };
    let (server_result, client_result) = handshake(&fixture.server(), old.clone()).await;
    assert_eq!(
        (server_result.as_str(), client_result),
        ("incompatible", format!("{REFUSED}: it requires a different TLS version"))
    );
    fixture.server.policy = Policy::default();
    assert_eq!(handshake(&fixture.server(), old).await.0, "ok alice");
}

#[tokio::test]
async fn both_sides_detect_plaintext() {
    let fixture = Fixture::new();
    let (mut ours, theirs) = duplex(1 << 16);
    ours.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let server = fixture.server();
    let (accepted, ()) = tokio::join!(server.accept(theirs, None), async {
        let mut alert = Vec::new();
        ours.read_to_end(&mut alert).await.unwrap();
        assert_eq!(alert.first(), Some(&0x15), "an alert arrives");
        drop(ours);
    });
    assert_eq!(accepted.unwrap_err().reason, Reason::Plaintext);

    let client = Client::new("tests", fixture.client(None)).unwrap();
    let (ours, mut theirs) = duplex(1 << 16);
    theirs.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
    let error = client.connect(ours, HOST).await.unwrap_err().to_string();
    assert!(error.starts_with("localhost does not speak TLS"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn stalled_handshake_times_out() {
    let fixture = Fixture::new();
    let (_silent, theirs): (DuplexStream, DuplexStream) = duplex(64);
    let server = fixture.server();
    assert_eq!(server.accept(theirs, None).await.unwrap_err().reason, Reason::Stalled);
    assert_eq!(server.counts().failed(Reason::Stalled), 1);
}

#[tokio::test]
async fn valid_files_apply_from_the_next_handshake_and_invalid_ones_never() {
    let fixture = Fixture::new();
    let alice = fixture.ca.issue("alice", &[]);
    let server = fixture.server();
    assert_eq!(handshake(&server, fixture.client(Some(&alice))).await.0, "ok alice");

    // The key does not match the certificate, so the old pair stays in use.
    let renewed = fixture.ca.issue("renewed", &[HOST]);
    renewed.write(fixture.path(), "renewed");
    std::fs::copy(fixture.path().join("renewed.key"), fixture.path().join("server.key")).unwrap();
    assert_eq!(handshake(&server, fixture.client(Some(&alice))).await.0, "ok alice");
    assert_eq!(server.reloads(), (0, 1));
    std::fs::copy(fixture.path().join("renewed.pem"), fixture.path().join("server.pem")).unwrap();
    let only_renewed =
        ClientOptions { allowed: Allowed::CommonNames(vec!["renewed".into()]), ..fixture.client(Some(&alice)) };
    assert_eq!(handshake(&server, only_renewed.clone()).await.0, "ok alice");
    assert_eq!(server.reloads(), (1, 1));

    // Adding a CA to the file trusts its certificates, and removing it revokes that trust.
    let other = Ca::new("other");
    replace(&fixture.path().join("ca.pem"), &format!("{}{}", fixture.ca.pem(), other.pem()));
    let bob = other.issue("bob", &[]);
    assert_eq!(handshake(&server, fixture.client(Some(&bob))).await.0, "ok bob");
    replace(&fixture.path().join("ca.pem"), &fixture.ca.pem());
    assert_eq!(handshake(&server, fixture.client(Some(&bob))).await.0, "unknown_issuer");
    assert_eq!(handshake(&server, only_renewed).await.0, "unknown_issuer", "client.pem now holds bob's certificate");
}

#[test]
fn errors_name_the_invalid_file() {
    let fixture = Fixture::new();
    let dir = fixture.path();
    std::fs::write(dir.join("empty"), "").unwrap();
    std::fs::write(dir.join("corrupt"), "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    fixture.ca.issue("other", &[]).write(dir, "other");
    let pair = |cert: &str, key: &str| KeyPair { cert: dir.join(cert), key: dir.join(key) };
    for (key_pair, expected) in [
        (pair("missing", "server.key"), "missing: No such file or directory (os error 2)"),
        (pair("empty", "server.key"), "empty: there is no certificate in it (PEM)"),
        (pair("server.key", "server.key"), "server.key: there is no certificate in it (PEM)"),
        (pair("corrupt", "server.key"), "corrupt: a certificate in it cannot be read: "),
        (
            pair("server.pem", "server.pem"),
            "server.pem: there is no private key in it (PEM): it holds a block of type CERT",
        ),
        (pair("server.pem", "other.key"), "other.key: it is not the key of "),
    ] {
        let error = Server::new(ServerOptions { key_pair, ..fixture.server.clone() }).unwrap_err().to_string();
        let text = error.strip_prefix(&format!("{}/", dir.display())).unwrap_or(&error);
        assert!(text.starts_with(expected), "{text} is not {expected}");
    }
    for (trusted, crl, expected) in [
        ("empty", None, "empty: there is no certificate in it (PEM)"),
        ("ca.pem", Some("ca.pem"), "ca.pem: there is no usable revocation list in it"),
    ] {
        let clients = ClientCertificates::Required {
            trusted: Some(dir.join(trusted)),
            crl: crl.map(|crl| dir.join(crl)),
            allowed: Allowed::Everybody,
            check_address: false,
        };
        let error = Server::new(ServerOptions { clients, ..fixture.server.clone() }).unwrap_err().to_string();
        assert!(error.contains(expected), "{error} is not {expected}");
    }
}

#[test]
fn a_server_accepts_the_clients_of_another_if_they_share_a_ca_and_it_has_no_allow_list() {
    let fixture = Fixture::new();
    let server = |ca: &Ca, file: &str, allowed| {
        let trusted = Some(ca.write(fixture.path(), file));
        let clients = ClientCertificates::Required { trusted, crl: None, allowed, check_address: true };
        Server::new(ServerOptions { clients, ..fixture.server.clone() }).unwrap()
    };
    let clients = Server::new(fixture.server.clone()).unwrap();
    let peers = server(&fixture.ca, "copy", Allowed::Everybody);
    assert!(peers.accepts_clients_of(&clients));
    assert!(!server(&fixture.ca, "listed", Allowed::CommonNames(vec!["member".into()])).accepts_clients_of(&clients));
    assert!(!server(&Ca::new("ca"), "namesake", Allowed::Everybody).accepts_clients_of(&clients));
    let anonymous = ServerOptions { clients: ClientCertificates::NotAsked, ..fixture.server.clone() };
    assert!(!peers.accepts_clients_of(&Server::new(anonymous).unwrap()));
}

/// What a member that dials with `own`, and whose clients have `clients_ca`, makes of `caller` on its peer port.
async fn peer_handshake(fixture: &Fixture, clients_ca: &Ca, own: &Identity, caller: &Identity) -> String {
    let trusted = Some(clients_ca.write(fixture.path(), "clients-ca"));
    let required =
        ClientCertificates::Required { trusted, crl: None, allowed: Allowed::Everybody, check_address: false };
    let clients = Server::new(ServerOptions { clients: required, ..fixture.server.clone() }).unwrap();
    let files = own.write(fixture.path(), "own");
    let key_pair = Some(KeyPair { cert: files.cert, key: files.key });
    let dialling = Client::new("tests", ClientOptions { key_pair, ..fixture.client(None) }).unwrap();
    handshake(&fixture.server().without_clients_of(&clients, &dialling), fixture.client(Some(caller))).await.0
}

#[tokio::test]
async fn with_one_ca_and_no_allow_list_a_peer_needs_a_servers_certificate() {
    let fixture = Fixture::new();
    let ca = &fixture.ca;
    let own = ca.issue("node1", &[HOST]);
    for (caller, expected) in [
        (ca.issue("node2", &["node2", "10.0.0.2"]), "ok node2"),
        (ca.issue_for_client("app", &[]), "not_allowed"),
        (ca.issue_for_client("app", &["10.0.0.9"]), "not_allowed"),
        (ca.issue_for_client("node1", &[]), "not_allowed"),
        (ca.issue("app", &[]), "not_allowed"),
    ] {
        assert_eq!(peer_handshake(&fixture, ca, &own, &caller).await, expected);
    }
}

#[tokio::test]
async fn members_that_dial_with_a_clients_certificate_accept_its_name() {
    let fixture = Fixture::new();
    let [own, peer, app] = ["peer", "peer", "app"].map(|name| fixture.ca.issue_for_client(name, &[]));
    assert_eq!(peer_handshake(&fixture, &fixture.ca, &own, &peer).await, "ok peer");
    assert_eq!(peer_handshake(&fixture, &fixture.ca, &own, &app).await, "not_allowed");
}

#[tokio::test]
async fn an_allow_list_or_a_ca_of_their_own_decides_who_the_peers_are() {
    let mut fixture = Fixture::new();
    let [own, peer] = ["node1", "node2"].map(|name| fixture.ca.issue_for_client(name, &[]));
    assert_eq!(peer_handshake(&fixture, &Ca::new("clients"), &own, &peer).await, "ok node2");
    fixture.allow(Allowed::CommonNames(vec!["node2".into()]));
    assert_eq!(peer_handshake(&fixture, &fixture.ca, &own, &peer).await, "ok node2");
}
