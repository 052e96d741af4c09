//! How clients that know nothing of keyspaces select one, and that their identity is valid only there.

use quorate_client::{Client, ConnectOptions, Error, KeyspaceOptions, TlsOptions};
use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_testkit::free_port;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{in_path, skip};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_names_and_listeners_select_a_keyspace_with_its_own_users() {
    let mut cluster = SecureCluster::new(2, "https");
    if !cluster.is_quorate() {
        return;
    }
    let names = ["127.0.0.1", "localhost", "a.ks.test", "b.ks.test", "c.ks.test", "both.m0.ks.test", "both.m1.ks.test"];
    cluster.write(&cluster.ca.issue("server", &names), "server");
    for name in ["root", "root@a", "root@b"] {
        cluster.write(&cluster.ca.issue(name, &[]), name);
    }
    let bound = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port().expect("a port")));
    for (member, url) in bound.iter().enumerate() {
        let own = vec![
            "--keyspace-domain=ks.test".to_owned(),
            format!("--listen-keyspace-urls=a={url}"),
            format!("--advertise-keyspace-urls=*=https://*.m{member}.ks.test:443"),
        ];
        let flags = [cluster.client_flags("server"), cluster.peer_flags("server"), own].concat();
        cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    cluster.spawn_all();
    (0..2).for_each(|member| cluster.wait_healthy(member));
    let connect = async |endpoint: &str, server_name: &str, certificate: &str, options: ConnectOptions| {
        let files = ["pem", "key"].map(|extension| cluster.file(&format!("{certificate}.{extension}")));
        let tls = TlsOptions::new().ca_file(cluster.file("ca.pem")).identity(&files[0], &files[1]);
        Client::connect([endpoint], options.tls(tls.server_name(server_name)).timeout(WAIT_TIMEOUT)).await
    };
    let get = async |client: Result<Client, Error>| match async { client?.get("k", None).await }.await {
        Ok(response) => {
            response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).unwrap_or_default()
        }
        Err(error) => error.to_string(),
    };

    let admin = connect(&cluster.endpoint(0), "localhost", "root", ConnectOptions::new()).await.expect("a client");
    for name in ["a", "b"] {
        admin.keyspace_create(name, KeyspaceOptions::new().replicas(1), Some(name)).await.expect("a keyspace");
        let server_name = format!("{name}.ks.test");
        let certificate = format!("root@{name}");
        let client = connect(&cluster.endpoint(0), &server_name, &certificate, ConnectOptions::new()).await;
        client.expect("a client").put("k", format!("in {name}"), None).await.expect("a put");
    }
    let holder = admin.keyspace_status("a").await.expect("a status").replicas.remove(0).member_name;
    let holders_url = &bound[usize::from(holder.ends_with('1'))];
    // Each keyspace has one replica, so one of the two members forwards.
    for (member, bound) in bound.iter().enumerate() {
        let any = &cluster.endpoint(member);
        let plain = ConnectOptions::new;
        for (endpoint, server_name, certificate, options, expected) in [
            (any, "localhost", "root", plain(), ""),
            (any, "a.ks.test", "root@a", plain(), "in a"),
            (any, "b.ks.test", "root@b", plain(), "in b"),
            (bound, "localhost", "root@a", plain(), "in a"),
            (bound, "localhost", "root", plain().user("root", "a"), "in a"),
            (any, "c.ks.test", "root", plain(), "quorate: keyspace \"c\" does not exist"),
            (any, "a.ks.test", "root", plain(), "etcdserver: user name is empty"),
            (any, "a.ks.test", "root@b", plain(), "etcdserver: user name is empty"),
            (
                any,
                "a.ks.test",
                "root",
                plain().user("root", "b"),
                "etcdserver: authentication failed, invalid user ID or password",
            ),
            (
                bound,
                "localhost",
                "root@b",
                plain().keyspace("b"),
                "quorate: this connection serves only keyspace \"a\"",
            ),
        ] {
            let found = get(connect(endpoint, server_name, certificate, options).await).await;
            assert_eq!(found, expected, "{certificate} at {server_name} on {endpoint}");
        }
        let client = connect(bound, "localhost", "root@a", plain()).await.expect("a client");
        let lists_holder = async || {
            let list = client.cluster().member_list(MemberListRequest::default()).await.expect("the members");
            list.members[0].client_urls == std::slice::from_ref(holders_url)
        };
        eventually("the replica's own port in the member list", lists_holder).await;
    }

    // The JSON gateway rejects a client with only a certificate if its own keyspace has authentication on.
    let Some(curl) = in_path("curl") else { return skip("curl") };
    let post = |member: usize, keyspace: &str, path: &str, body: &str| {
        let [ca, certificate, key] = ["ca.pem", "root@a.pem", "root@a.key"].map(|name| cluster.file(name));
        let mut command = std::process::Command::new(&curl);
        command.args(["-sS", "--cacert", &ca, "--cert", &certificate, "--key", &key, "-d", body, "-H"]);
        command.args([format!("Quorate-Keyspace: {keyspace}"), format!("{}/v3/{path}", cluster.endpoint(member))]);
        String::from_utf8_lossy(&command.output().expect("curl").stdout).into_owned()
    };
    admin.keyspace_create("open", KeyspaceOptions::new().open(true).replicas(1), None).await.expect("a keyspace");
    admin.keyspace_create("both", KeyspaceOptions::new().open(true), None).await.expect("a keyspace");

    // A client that selects by name gets each member's name for the keyspace, and each of those selects it.
    let by_name = |member: usize, path: &str, arguments: &[&str]| {
        let [ca, certificate, key] = ["ca.pem", "root.pem", "root.key"].map(|name| cluster.file(name));
        let address = format!("::{}", cluster.endpoint(member).trim_start_matches("https://"));
        let mut command = std::process::Command::new(&curl);
        command.args(["-sS", "--noproxy", "*", "--cacert", &ca, "--cert", &certificate, "--key", &key]);
        command.args(["--connect-to", &address, &format!("https://both.m{member}.ks.test{path}")]).args(arguments);
        String::from_utf8_lossy(&command.output().expect("curl").stdout).into_owned()
    };
    for member in 0..2 {
        let lists_both = async || {
            let list = by_name(member, "/v3/cluster/member/list", &["-d", "{}"]);
            (0..2).all(|listed| list.contains(&format!(r#""clientURLs":["https://both.m{listed}.ks.test:443"]"#)))
        };
        eventually("both members' names", lists_both).await;
        assert_eq!(by_name(member, "/debug/vars", &[]), "404 page not found\n");
    }

    post(0, "default", "auth/user/add", r#"{"name":"root","password":"pw"}"#);
    post(0, "default", "auth/user/grant", r#"{"user":"root","role":"root"}"#);
    post(0, "default", "auth/enable", "{}");
    for member in 0..2 {
        for (keyspace, is_served) in [("default", false), ("a", false), ("open", true)] {
            let response = post(member, keyspace, "kv/range", r#"{"key":"aw=="}"#);
            assert_eq!(response.contains("revision"), is_served, "{keyspace} on member {member}: {response}");
        }
    }
}
