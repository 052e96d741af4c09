//! `quorate cert`, checked with `openssl`, etcdctl, curl and real members.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use quorate_testkit::wait::eventually_blocking;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{Etcdctl, in_path, program, scratch_dir, skip};
use serde_json::{Value, json};

/// Shell functions. `own_ca [OPTION...]` makes `certs/ca.crt` for the key in `certs/ca.key`.
const PRELUDE: &str = r#"
quorate() { "$BINARY" "$@"; }
verify() { openssl verify -x509_strict -CAfile certs/ca.crt "$@"; }
ec_key() { openssl genpkey -quiet -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }
own_ca() {
    openssl req -x509 -key certs/ca.key -out certs/ca.crt -days 1000 -addext keyUsage=critical,keyCertSign \
        -subj /DC=com/DC=example/OU=a/OU=b+O=c/CN=Own "$@"
}
sign() {
    name=$1; subject=$2; printf "$3" >ext; shift 3; ec_key "$name.key"
    openssl req -new -key "$name.key" -subj "$subject" |
        openssl x509 -req -CA certs/ca.crt -CAkey certs/ca.key -extfile ext -out "$name.crt" "$@"
}
"#;

/// A shell in a scratch directory.
struct Shell {
    quorate: Quorate,
    dir: tempfile::TempDir,
}

impl Shell {
    fn new() -> Option<Self> {
        if in_path("openssl").is_none() {
            skip("openssl");
            return None;
        }
        Some(Self { quorate: Quorate::find()?, dir: scratch_dir().unwrap() })
    }

    fn output(&self, script: &str) -> Output {
        let mut shell = program(Path::new("sh"));
        shell.args(["-ec", &[PRELUDE, script].concat()]).env("BINARY", self.quorate.binary());
        shell.current_dir(self.dir.path()).output().unwrap()
    }

    /// Returns standard output and standard error.
    #[track_caller]
    fn run(&self, script: &str) -> (String, String) {
        let Output { status, stdout, stderr } = self.output(script);
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(status.success(), "{script}\n{stdout}{stderr}");
        (stdout, stderr)
    }

    /// Asserts that a script fails, names `cause` and changes no file.
    #[track_caller]
    fn assert_rejected(&self, script: &str, cause: &str) {
        let before = self.files();
        let output = self.output(script);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(cause), "{script}: {}: {stderr}", output.status);
        assert!(self.files() == before, "{script} changed files");
    }

    /// Every path below the scratch directory, with the content of files.
    fn files(&self) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let mut files = BTreeMap::new();
        let mut directories = vec![self.dir.path().to_owned()];
        while let Some(directory) = directories.pop() {
            for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
                directories.extend(path.is_dir().then(|| path.clone()));
                files.insert(path.clone(), fs::read(path).ok());
            }
        }
        files
    }

    fn mode(&self, file: &str) -> u32 {
        fs::metadata(self.dir.path().join(file)).unwrap().permissions().mode() & 0o777
    }

    /// The entry of `cert list` with this name.
    fn listed(&self, name: &str) -> Value {
        let list: Vec<Value> = serde_json::from_str(&self.run("quorate cert list -w json").0).unwrap();
        list.into_iter().find(|entry| entry["name"] == name).unwrap()
    }

    /// Asserts that a certificate is valid for `days` from now.
    #[track_caller]
    fn assert_valid_for_days(&self, name: &str, days: i64) {
        let left = self.listed(name)["days_left"].as_i64().unwrap();
        assert!((days - 1..=days).contains(&left), "{name} has {left} days left");
    }
}

#[test]
fn init_issues_strictly_valid_certificates() {
    let Some(shell) = Shell::new() else { return };
    shell.run("quorate cert init --hosts 'N1.Example.com., 10.0.0.1,[fd00::1],*.db.example.com' --hosts localhost");
    shell.run(
        "verify -purpose sslserver -verify_hostname x.db.example.com -verify_ip fd00::1 certs/member.crt
         verify -purpose sslclient certs/member.crt certs/client.crt
         verify -attime $(($(date +%s) - 1800)) certs/member.crt",
    );
    shell.assert_rejected("verify -purpose sslserver certs/client.crt", "purpose");
    assert_eq!(
        shell.listed("member")["hosts"],
        json!(["n1.example.com", "*.db.example.com", "localhost", "10.0.0.1", "fd00::1", "127.0.0.1", "::1"])
    );
    for (name, kind, days) in [("ca", "ca", 3650), ("member", "member", 365), ("client", "client", 365)] {
        let entry = shell.listed(name);
        assert_eq!((&entry["kind"], &entry["status"]), (&json!(kind), &json!("valid")));
        assert_eq!(shell.mode(&format!("certs/{name}.key")), 0o600);
        shell.assert_valid_for_days(name, days);
    }
    assert_eq!(shell.listed("client")["common_name"], "root");

    // X.509 encodes dates from 2050 on differently.
    shell.run("rm -r certs; quorate cert ca --days 36500; quorate cert client system:app --days 20000");
    shell.run("verify certs/system:app.crt");
    shell.assert_valid_for_days("system:app", 20000);
}

#[test]
fn init_creates_only_what_is_missing() {
    let Some(shell) = Shell::new() else { return };
    shell.run("for i in 1 2 3; do quorate cert init --hosts a.example & done; wait; mv certs/ca.key .");
    let before = shell.files();
    assert!(shell.run("quorate cert init --hosts a.example").0.contains("nothing changed"));
    assert!(shell.files() == before);
    shell.assert_rejected("quorate cert init --hosts a.example,b.example", "does not list b.example");
    shell.run("rm certs/member.*");
    shell.assert_rejected("quorate cert init", "ca.key: it is missing");
    shell.run("mv ca.key certs; quorate cert init --hosts b.example; verify certs/member.crt certs/client.crt");
    shell.run("rm certs/client.crt");
    shell.assert_rejected("quorate cert init", "client.crt");
}

#[test]
fn invalid_arguments_change_nothing() {
    let Some(shell) = Shell::new() else { return };
    for (arguments, cause) in [
        ("init --hosts a.example,", "it is empty"),
        ("init --hosts https://a.example", "without a scheme"),
        ("init --hosts 10.0.0.1:2379", "port"),
        ("init --hosts 10.0.0.256", "not a valid IP address"),
        ("init --hosts 0.0.0.0", "listen address"),
        ("init --hosts 'a b'", "commas"),
        ("init --hosts 'a.*.example'", "wildcard"),
        ("init --hosts '*'", "wildcard"),
        ("init --hosts a..example", "label"),
        ("init --hosts bücher.example", "xn--"),
        ("init --no-loopback", "at least one host"),
        ("init --days 0", "number of days"),
        ("init --ca-days 36501", "number of days"),
        ("init -w protobuf", "output formats"),
        ("client app", "no ca.crt"),
        ("renew", "no ca.crt"),
        ("list", "certs"),
    ] {
        shell.assert_rejected(&format!("quorate cert {arguments}"), cause);
    }
    shell.run("quorate cert ca; quorate cert client app; ln -s ../elsewhere certs/link.key");
    for (arguments, cause) in [
        ("ca", "already exists"),
        ("client app", "already exists"),
        ("client link", "already exists"),
        ("client ../app", "invalid name"),
        ("client a/b", "invalid name"),
        ("client ''", "invalid name"),
        ("client new.crt", "extension"),
        ("client CA", "reserved"),
        ("client member", "--peer-cert-allowed-cn"),
        ("member ca --hosts a", "reserved"),
        ("member root --hosts a", "root user"),
        ("member n1", "--hosts"),
        ("renew app missing", "missing.crt"),
        ("renew ../certs/app", "invalid name"),
        ("renew app ca --days 30", "shorten"),
    ] {
        shell.assert_rejected(&format!("quorate cert {arguments}"), cause);
    }
}

#[test]
fn an_intermediate_ca_is_sent_with_its_certificates() {
    let Some(shell) = Shell::new() else { return };
    shell.run(
        r"mkdir certs; ec_key certs/ca.key; own_ca -days 50; cp certs/ca.crt root.crt
          sign sub /CN=Sub 'basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign' -days 100
          cat root.crt sub.crt >certs/ca.crt; mv sub.key certs/ca.key
          quorate cert init; openssl verify -x509_strict -CAfile root.crt -untrusted certs/member.crt certs/member.crt",
    );
    shell.assert_valid_for_days("member", 50);
    shell.assert_rejected("quorate cert renew ca", "intermediate");
}

#[test]
fn an_unusable_ca_is_rejected_with_its_cause() {
    for (script, cause) in [
        ("own_ca; ec_key certs/ca.key", "is not the key of"),
        ("own_ca; openssl pkey -in certs/ca.key -aes128 -passout pass:secret -out k; mv k certs/ca.key", "passphrase"),
        ("own_ca; rm certs/ca.key", "ca.key: it is missing"),
        ("own_ca -outform DER", "DER"),
        ("openssl genrsa 1024 >certs/ca.key; own_ca", "RSA of 2048"),
        (
            "own_ca; sign leaf /CN=leaf basicConstraints=CA:FALSE; mv leaf.crt certs/ca.crt; mv leaf.key certs/ca.key",
            "CA:TRUE",
        ),
        ("openssl req -x509 -key certs/ca.key -out certs/ca.crt -subj /CN=x -addext keyUsage=cRLSign", "keyCertSign"),
        ("own_ca -subj /CN=root", "own subject"),
        ("own_ca -addext 'nameConstraints=critical,permitted;DNS:example.com'", "would reject"),
    ] {
        let Some(shell) = Shell::new() else { return };
        shell.run(&format!("mkdir certs; ec_key certs/ca.key; {script}"));
        shell.assert_rejected("quorate cert init --hosts a.example.com", cause);
        if script.contains("nameConstraints") {
            shell.run("quorate cert init --hosts a.example.com --no-loopback; verify certs/member.crt");
        }
    }
}

#[test]
fn renewal_changes_only_the_validity_and_serial_number() {
    let Some(shell) = Shell::new() else { return };
    shell.run(
        r"quorate cert ca
          sign app /O=a/O=b/CN=app 'subjectAltName=URI:spiffe://x/app,DNS:app\nextendedKeyUsage=serverAuth' -days -1
          chmod 640 app.crt; ln -s ../app.crt certs/app.crt",
    );
    assert_eq!(shell.listed("app")["status"], "expired");
    let print = |options: &str| shell.run(&format!("openssl x509 -in app.crt -noout {options}")).0;
    let identity = print("-text -certopt no_serial,no_validity,no_sigdump");
    let serial = print("-serial");
    shell.run("ln app.crt open-elsewhere; quorate cert renew; verify app.crt; test -L certs/app.crt");
    assert_eq!(print("-text -certopt no_serial,no_validity,no_sigdump"), identity);
    assert_ne!(print("-serial"), serial);
    assert_eq!(shell.mode("app.crt"), 0o640);
    shell.assert_valid_for_days("app", 365);
    // The file was replaced, not written in place.
    shell.assert_rejected("verify open-elsewhere", "expired");

    shell.run("quorate cert client both; cat certs/both.key >>certs/both.crt");
    shell.assert_rejected("quorate cert renew", "also holds a private key");
}

#[test]
fn renewal_never_signs_a_foreign_certificate() {
    let Some(shell) = Shell::new() else { return };
    // The other CA has the same name.
    shell.run(
        "mkdir certs; ec_key certs/ca.key; own_ca; quorate cert client foreign
         ec_key certs/ca.key; own_ca; quorate cert client app --days 5",
    );
    assert_eq!(shell.listed("foreign")["status"], "not issued by ca.crt");
    shell.assert_rejected("quorate cert renew app foreign", "not issued by");

    shell.run("cp certs/foreign.crt before; echo text >certs/broken.crt");
    let output = shell.output("quorate cert renew");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("skipped certs/foreign.crt") && stderr.contains("broken.crt"));
    shell.assert_rejected("quorate cert list", "broken.crt");
    shell.run("cmp before certs/foreign.crt; rm certs/broken.crt");
    shell.assert_valid_for_days("app", 365);
}

#[test]
fn scheduled_renewal_is_quiet_until_something_is_due() {
    let Some(shell) = Shell::new() else { return };
    shell.run("quorate cert init --days 100; quorate cert client soon --days 10");
    assert_eq!(shell.run("quorate cert renew --within 5"), (String::new(), String::new()));
    let (renewed, _) = shell.run("quorate cert renew --within 30 --days 60");
    assert!(renewed.starts_with("Renewed certs/soon.crt") && renewed.lines().count() == 1, "{renewed}");
    shell.assert_valid_for_days("soon", 60);
    shell.assert_valid_for_days("member", 100);
}

#[test]
fn certificates_do_not_outlive_their_ca() {
    let Some(shell) = Shell::new() else { return };
    let (_, warnings) = shell.run("quorate cert init --ca-days 20");
    assert!(warnings.contains("member.crt expires with its CA"), "{warnings}");
    assert_eq!(shell.listed("member")["not_after"], shell.listed("ca")["not_after"]);
    let output = shell.output("quorate cert renew --within 30");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("cert renew ca"));

    shell.run("openssl x509 -in certs/ca.crt -key certs/ca.key -days -1 -out expired; mv expired certs/ca.crt");
    shell.assert_rejected("quorate cert client app", "the CA expired");
    shell.run("quorate cert renew ca --within 30; verify certs/member.crt; quorate cert renew --within 30");
    shell.assert_valid_for_days("member", 365);
}

#[test]
fn a_cluster_runs_on_the_printed_flags_and_is_renewed_without_a_restart() {
    let Some(shell) = Shell::new() else { return };
    let etcdctls = Etcdctl::all();
    if etcdctls.is_empty() || in_path("curl").is_none() {
        return skip("etcdctl and curl");
    }
    let (printed, _) = shell.run(r#"quorate cert init --days 2 --dir "$PWD/it's here"; ln -s "it's here" certs"#);
    let flags_after = |heading: &str| {
        let paragraph = printed.split("\n\n").find(|paragraph| paragraph.starts_with(heading)).unwrap();
        let (words, _) = shell.run(&format!(r"printf '%s\n' {}", paragraph.split_once('\n').unwrap().1));
        words.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let server = flags_after("Server flags");
    let client = flags_after("Client flags");
    let [server, client] = [&server, &client].map(|flags| flags.iter().map(String::as_str).collect::<Vec<_>>());

    let mut cluster = SecureCluster::new(3, "https");
    (0..3).for_each(|member| cluster.set_flags(member, &server));
    cluster.spawn_all();
    let curl = |name: &str, url: &str| {
        format!("curl -sS --noproxy '*' --cacert certs/ca.crt --cert certs/{name}.crt --key certs/{name}.key {url}")
    };
    let assert_serving = |cluster: &SecureCluster| {
        for member in 0..3 {
            cluster.wait_healthy(member);
            let endpoint = cluster.endpoint(member);
            for etcdctl in etcdctls.iter().map(|etcdctl| etcdctl.with_endpoints(std::slice::from_ref(&endpoint))) {
                cluster.eventually(&etcdctl, &[&client[..], &["put", "k", "v"]].concat());
            }
            assert!(shell.run(&curl("client", &format!("{endpoint}/version"))).0.contains("etcdserver"));
        }
    };
    assert_serving(&cluster);

    assert!(!shell.output(&curl("client", &cluster.peer_url(0))).status.success());
    eventually_blocking("the peer port to reject the client", || cluster.log(0).contains("not on the allow list"));

    shell.run("quorate cert renew ca --days 5000; quorate cert renew");
    let (renewed, _) = shell.run("openssl x509 -in certs/member.crt -noout -serial");
    for address in (0..3).flat_map(|member| [cluster.client_address(member), cluster.peer_address(member)]) {
        let connect = format!("openssl s_client -connect {address} -cert certs/member.crt -key certs/member.key");
        assert_eq!(shell.run(&format!("{connect} </dev/null | openssl x509 -noout -serial")).0, renewed);
    }
    // A restarted member has to make new connections to the two that kept running.
    cluster.kill9(2);
    cluster.spawn(2);
    assert_serving(&cluster);
}

mod slow {
    use super::*;

    #[test]
    fn a_ca_from_openssl_signs_and_is_renewed() {
        for key in [
            "openssl genrsa 2048",
            "openssl genrsa -traditional 2048",
            "openssl ecparam -genkey -name prime256v1",
            "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384",
            "openssl ecparam -genkey -noout -name secp521r1",
            "openssl genpkey -algorithm ED25519",
        ] {
            let Some(shell) = Shell::new() else { return };
            shell.run(&format!(
                r"mkdir certs; {key} >certs/ca.key; own_ca; cp certs/ca.crt old-ca.crt
              sign by-serial /CN=old 'authorityKeyIdentifier=keyid,issuer:always'
              sed -i 's/$/\r/' certs/ca.key certs/ca.crt
              quorate cert init; verify certs/member.crt certs/client.crt
              quorate cert renew ca; verify -check_ss_sig certs/member.crt by-serial.crt
              quorate cert renew; verify certs/member.crt; openssl verify -CAfile old-ca.crt certs/member.crt"
            ));
            shell.assert_valid_for_days("ca", 3650);
        }
    }
}
