//! Certificates, CRLs and keys made with the `openssl` command, used by real processes.

use std::process::Command;

use quorate_testkit::wait::eventually_blocking;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{in_path, skip};

/// Defines `issue NAME EXTENSIONS [OPTION...]`. Without extensions, OpenSSL before 3.2 writes X.509 version 1.
const PRELUDE: &str = r#"
KEY="-newkey ec -pkeyopt ec_paramgen_curve:P-256"; CA=ca
root() { openssl req -x509 $KEY -nodes -subj /CN=$1 -keyout $1.key -out $1.pem; }
issue() {
    name=$1; extensions=$2; shift 2; echo "$extensions" >ext
    openssl req $KEY -nodes -subj /CN=$name -keyout $name.key -out csr
    openssl x509 -req -in csr -CA $CA.pem -CAkey $CA.key -CAcreateserial ${extensions:+-extfile ext} -out $name.pem "$@"
}
root ca; issue server subjectAltName=IP:127.0.0.1; issue app ""
"#;

struct Fixture {
    quorate: Quorate,
    cluster: SecureCluster,
}

impl Fixture {
    fn new(members: usize, peer_scheme: &'static str, script: &str) -> Option<Self> {
        if in_path("openssl").is_none() {
            skip("openssl");
            return None;
        }
        let quorate = Quorate::find()?;
        let cluster = SecureCluster::new(members, peer_scheme);
        let output =
            Command::new("sh").args(["-ec", &[PRELUDE, script].concat()]).current_dir(cluster.dir()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Some(Self { quorate, cluster })
    }

    fn start(&mut self, flags: &[String]) {
        for member in 0..self.cluster.len() {
            self.cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
        }
        self.cluster.spawn_all();
    }

    fn run_as(&self, name: &str, args: &[&str]) -> anyhow::Result<String> {
        let [ca, cert, key] =
            ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|file| self.cluster.file(file));
        let endpoint = self.cluster.endpoint(0);
        self.quorate.run(&[&["--endpoints", &endpoint, "--cacert", &ca, "--cert", &cert, "--key", &key], args].concat())
    }

    fn assert_rejected(&self, name: &str, logged: &str) {
        eventually_blocking(logged, || {
            assert!(self.run_as(name, &["--command-timeout=1s", "get", "k"]).is_err(), "{name} was accepted");
            self.cluster.log(0).contains(logged)
        });
    }
}

#[test]
fn clients_and_peers_use_certificates_and_crls_without_extensions() {
    let script = r#"
        issue revoked ""; : >index
        printf '[ca]\ndefault_ca=d\n[d]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=2\n' >cnf
        openssl ca -config cnf -cert ca.pem -keyfile ca.key -revoke revoked.pem
        openssl ca -config cnf -cert ca.pem -keyfile ca.key -gencrl -out crl.pem
        openssl crl -in crl.pem -outform DER -out crl.der"#;
    let Some(mut fixture) = Fixture::new(2, "https", script) else { return };
    let cluster = &fixture.cluster;
    let files = [
        ("client-crl", "crl.pem"),
        ("peer-crl", "crl.der"),
        ("peer-client-cert", "app.pem"),
        ("peer-client-key", "app.key"),
    ];
    let files = files.map(|(flag, file)| format!("--{flag}-file={}", cluster.file(file)));
    fixture.start(&[cluster.client_flags("server"), cluster.peer_flags("server"), files.into()].concat());
    fixture.cluster.wait_healthy(0);
    fixture.run_as("app", &["--command-timeout=30s", "put", "k", "v"]).unwrap();
    fixture.assert_rejected("revoked", "Revoked");
}

#[test]
fn weak_signatures_are_rejected_with_their_cause() {
    for (script, cause) in [
        ("issue weak '' -sha1", "ecdsa-with-SHA1"),
        ("(KEY='-newkey rsa:1024'; root old); cat old.pem >>ca.pem; CA=old; issue weak ''", "RSA of 1024 bits"),
    ] {
        let Some(mut fixture) = Fixture::new(1, "http", script) else { return };
        fixture.start(&fixture.cluster.client_flags("server"));
        fixture.cluster.wait_healthy(0);
        fixture.assert_rejected("weak", cause);
    }
}

#[test]
fn unusable_files_stop_the_member_with_their_cause() {
    for (script, cause) in [
        ("KEY='-newkey rsa:1024'; issue bad ''", "RSA of 1024 bits"),
        ("KEY='-newkey ec -pkeyopt ec_paramgen_curve:P-224'; issue bad ''", "P-224"),
        ("cp app.pem bad.pem; openssl ec -in app.key -aes128 -passout pass:secret -out bad.key", "passphrase"),
        ("cp app.key bad.key; cat ca.pem app.pem >bad.pem", "must come first"),
        ("cp app.key bad.key; cp csr bad.pem", "CERTIFICATE REQUEST"),
        ("cp server.key bad.key; cp app.pem bad.pem", "is not the key of"),
    ] {
        let Some(mut fixture) = Fixture::new(1, "http", script) else { return };
        fixture.start(&fixture.cluster.client_flags("bad"));
        let log = fixture.cluster.wait_failed_start(0);
        assert!(log.contains(cause), "{script}: {log}");
    }
}

/// At startup a member signs a token and verifies it with the public key.
#[test]
fn jwt_public_keys_may_be_pkcs1_or_version_1_certificates() {
    let script = "KEY='-newkey rsa:2048'; issue jwt ''; issue other ''; KEY='-newkey rsa:1024'; issue short ''
        for name in jwt other short; do openssl rsa -in $name.key -RSAPublicKey_out -out $name.pub; done";
    let Some(mut fixture) = Fixture::new(1, "http", script) else { return };
    for (public, private, error) in [
        ("jwt.pub", "jwt.key", None),
        ("jwt.pem", "jwt.key", None),
        ("other.pub", "jwt.key", Some("are not a matching pair")),
        ("other.pem", "jwt.key", Some("are not a matching pair")),
        ("short.pub", "jwt.key", Some("RSA of 1024 bits")),
        ("jwt.pub", "short.key", Some("2048 to 8192 bits")),
    ] {
        let [public, private] = [public, private].map(|file| fixture.cluster.file(file));
        let flag = format!("--auth-token=jwt,sign-method=RS256,pub-key={public},priv-key={private}");
        let logged_before = fixture.cluster.log(0).len();
        fixture.start(&[fixture.cluster.client_flags("server"), vec![flag]].concat());
        if let Some(error) = error {
            assert!(fixture.cluster.wait_failed_start(0)[logged_before..].contains(error), "{public}, {private}");
        } else {
            fixture.cluster.wait_healthy(0);
            fixture.cluster.kill9(0);
        }
    }
}

#[test]
fn with_kubeadms_flags_a_member_passes_as_a_peer_and_a_client_does_not() {
    let Some(quorate) = Quorate::find() else { return };
    let mut cluster = SecureCluster::new(2, "https");
    for member in 0..2 {
        let name = format!("node{member}");
        cluster.write(&cluster.ca.issue(&name, &["127.0.0.1"]), &name);
        let flags = [cluster.client_flags(&name), cluster.peer_flags(&name)].concat();
        cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    cluster.spawn_all();
    cluster.wait_healthy(0);

    cluster.write(&cluster.ca.issue("app", &[]), "app");
    let [ca, cert, key] = ["ca.pem", "app.pem", "app.key"].map(|name| cluster.file(name));
    let call = ["--endpoints", &cluster.peer_url(0), "--cacert", &ca, "--cert", &cert, "--key", &key, "get", "k"];
    eventually_blocking("the rejection", || {
        quorate.output(&[&call[..], &["--command-timeout=1s"]].concat());
        cluster.log(0).contains("is a client's")
    });
}
