//! `quorate apply` against real members.

use std::assert_matches;
use std::fs::File;
use std::process::Stdio;

use expect_test::expect;
use quorate_admin::apply::{self, Cluster, Desired, Prune};
use quorate_client::ConnectOptions;
use serde_json::{Value, json};

use crate::site::{Site, succeeded};

const MANUAL: &str = include_str!("../../../../docs/guides/APPLY.md");

/// The first block of the manual's page in this language.
fn example(language: &str) -> &'static str {
    MANUAL.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap()
}

#[test]
fn the_manuals_file_is_applied_once() {
    let site = Site::plain(1);
    site.write("cluster.yaml", example("yaml"));
    let auth = || ["", "--keyspace team-a"].map(|flags| site.run(&format!("auth status {flags}")).stdout);
    let untouched = site.ok("auth status");
    let planned = site.ok("apply -f cluster.yaml --dry-run");
    site.fails("apply -f cluster.yaml --check", 6);
    assert_eq!(site.ok("auth status"), untouched);

    let applied = site.ok("apply -f cluster.yaml");
    assert_eq!(applied, example("text"));
    assert_eq!(planned.split("Dry run").next(), applied.split("Applied").next());
    site.ok("--keyspace team-a --user app:app-secret put app/k v");
    site.fails("--keyspace team-a --user app:app-secret put other v", 1);
    site.ok("--keyspace team-a --user root:team-secret user list");

    let revisions = auth();
    let file = File::open(site.cluster.dir().join("cluster.yaml")).unwrap();
    assert_eq!(succeeded(site.command("apply -f - --prune").stdin(file).output().unwrap()), "No changes.\n");
    site.ok("apply -f cluster.yaml --check");
    assert_eq!(auth(), revisions);

    site.write("cluster.yaml", example("yaml").replace("2GiB", "4GiB"));
    let json = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    assert_eq!(json(&site.ok("apply -f cluster.yaml -w json")), json(example("json")));
}

#[test]
fn a_user_is_recreated_only_if_the_next_run_would_know_its_roles() {
    let site = Site::plain(1);
    site.ok("user add root --no-password");
    site.ok("role add extra");
    site.ok("user grant-role root extra");
    let file = |roles: &str| {
        format!("auth: true\nroles: [{{name: extra}}]\nusers: [{{name: root, password-file: root.password{roles}}}]")
    };
    assert!(site.refused(&file(""), "", 1).contains("would lose its role extra"));
    site.apply(&file(", roles: [extra]"), "");
    assert!(site.ok("--user root:root-secret user get root").contains("extra"));
}

#[test]
fn a_listed_role_or_permission_is_exact_and_an_omitted_list_is_not_managed() {
    let site = Site::plain(1);
    let file = |ops: &str, app: &str| {
        let root = "{name: root, password-file: root.password, roles: []}";
        let ops = format!("{{name: ops, password-env: APP_PASSWORD{ops}}}");
        format!("auth: true\nusers: [{root}, {ops}]\nroles: [{{name: app{app}}}]")
    };
    site.apply(&file(", roles: [root]", ", permissions: [{access: read, prefix: ''}]"), "");
    assert_eq!(site.apply(&file("", ""), "--prune"), "No changes.\n");
    assert!(site.refused(&file(", roles: ", ""), "", 3).contains("the value is missing"));
    assert!(site.refused(&file("", ", permissions: "), "", 3).contains("the value is missing"));
    assert!(site.apply(&file(", roles: []", ""), "--user ops:app-secret").contains("because it is the caller's"));

    let narrowed = file(", roles: [app]", ", permissions: [{access: read, prefix: app/}]");
    site.refused(&narrowed, "--check", 6);
    expect![[r#"
        + default: role app: read on prefix app/
        + default: user ops: role app
        - default: user ops: role root
        - default: role app: read on all keys
        Applied: 2 added, 0 changed, 2 deleted.
    "#]]
    .assert_eq(&site.apply(&narrowed, ""));
    site.ok("--user ops:app-secret get app/k");
    site.fails("--user ops:app-secret get payroll", 1);
}

#[test]
fn open_keyspaces_are_locked_declared_or_pruned_before_the_default_is_locked() {
    let site = Site::plain(1);
    site.apply("keyspaces: [{name: locked}, {name: open}, {name: unused}]", "");
    let top = "auth: true\nusers: [{name: root, password-file: root.password}]";
    let locked = "{name: locked, users: [{name: root, password-file: team-a.password}]}";
    let file = format!("{top}\nkeyspaces: [{{name: new, auth: false}}, {locked}, {{name: open, auth: false}}]");
    assert!(site.refused(top, "", 1).contains("keyspace open would stay open"));
    assert!(site.refused(&file, "", 1).starts_with("Error: keyspace unused would stay open"));
    assert_eq!(site.ok("user list"), "");
    expect![[r#"
        + default: user root
        + default: user root: role root
        + locked: user root
        + locked: user root: role root
        ~ locked: authentication: off -> on
        ~ keyspace open: open false -> true
        - keyspace unused: keys 0
        ~ default: authentication: off -> on
        + keyspace new: open true
        Applied: 5 added, 3 changed, 1 deleted.
    "#]]
    .assert_eq(&site.apply(&file, "--prune"));
}

#[test]
fn a_locked_keyspace_beside_an_open_default_is_changed_as_its_own_root() {
    let site = Site::plain(1);
    let inside = "auth: true, users: [{name: root, password-file: team-a.password}]";
    site.apply(&format!("keyspaces: [{{name: a, {inside}}}]"), "");
    assert!(site.refused("keyspaces: [{name: a, weight: 2}]", "", 2).contains("cannot log in to keyspace a"));
    assert!(site.apply(&format!("keyspaces: [{{name: a, weight: 2, {inside}}}]"), "").contains("weight 1 -> 2"));
    assert!(site.refused("keyspaces: []", "--prune", 1).contains("delete it as its own root"));
}

#[test]
fn roots_certificate_manages_a_locked_keyspace_beside_an_open_default() {
    let site = Site::mutual_tls(&["--client-cert-auth"]);
    site.ok("keyspace create team-a --root-password-file team-a.password");
    assert!(site.fails("keyspace update team-a --weight 2", 1).contains("log in as its own root"));
    site.ok("keyspace update team-a --weight 2 --cert certs/root@team-a.crt --key certs/root@team-a.key");
    let pruned = site.apply("keyspaces: []", "--prune --cert certs/root.crt --key certs/root.key");
    assert!(pruned.starts_with("- keyspace team-a"), "{pruned}");
}

const BY_CERTIFICATE: &str = "auth: true\nusers: [{name: root}, {name: admin, roles: [root]}]\n";

#[test]
fn auth_stays_off_if_the_server_ignores_the_certificates_name() {
    let site = Site::mutual_tls(&[]);
    assert!(site.refused(BY_CERTIFICATE, "", 1).contains("--client-cert-auth"));
    assert!(site.ok("auth status").contains("false"));
    assert_eq!(site.ok("user list"), "admin\nroot\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_library_takes_json_and_rechecks_a_keyspace_before_deleting_it() {
    let site = Site::plain(1);
    site.apply("auth: true\nusers: [{name: root, password-file: root.password}]", "");
    let cluster = Cluster::new([site.cluster.endpoint(0)], ConnectOptions::new()).user("root", "root-secret");
    let users = json!([{"name": "root", "password": "team-secret"}]);
    let keyspace = json!({"name": "a", "replicas": 1, "quota": 1 << 30, "auth": true, "users": users});
    let desired = Desired::from_json(json!({"keyspaces": [keyspace]})).unwrap();
    assert!(!format!("{desired:?}").contains("team-secret"));
    // A controller needs futures that are `Send`.
    let task = tokio::spawn(async move {
        apply::plan(&cluster, &desired, Prune::nothing()).await.unwrap().execute(|_| {}).await.unwrap();
        cluster
    });
    let cluster = task.await.unwrap();

    let none = Desired::from_json(json!({"keyspaces": [], "auth": null})).unwrap();
    let plan = apply::plan(&cluster, &none, Prune::everything([])).await.unwrap();
    assert_eq!(plan.changes().len(), 1);
    site.ok("--keyspace a --user root:team-secret put k v");
    assert_matches!(plan.execute(|_| {}).await, Err(apply::Error::Refused(_)));

    let error = Desired::from_json(json!({"users": [{"name": "a", "password-env": "PATH"}]})).unwrap_err();
    assert!(error.to_string().contains("only in a file"), "{error}");
}

#[test]
fn an_invalid_file_is_rejected_with_its_lines_before_connecting() {
    let site = Site::offline();
    site.write("empty.password", "\n");
    let mut errors = String::new();
    for yaml in [
        "# nothing",
        "auth: true\n---\nusers: []",
        "keyspaces:\n  - name: a\n    qouta: 1GiB",
        "users:\n  - name: a\n    colour: red",
        "users:\n  - roles: []",
        "users:\n  app: {}",
        "users: [app]",
        "auth: true\nauth: false",
        "users:\n  - name: a\n    password-file:",
        "keyspaces:\n  - name: a\n    protect:\n    quota: 1GiB",
        "keyspaces:\n  - {name: a, zones: ~}",
        "auth:\nusers: []",
        "users:
  - {name: a, password: inline-secret}
  - {name: a, password-file: absent}
  - {name: b, password-file: empty.password}
  - {name: c, password-env: UNSET, roles: [raeder]}
  - {name: \"\\e[2J\", password-env: $X}
roles:
  - name: reader
    permissions:
      - {access: all, prefix: a}
      - {access: read, prefix: }
      - {access: read, key: b, range-end: a}
      - {access: read, prefix: x}
      - {access: write, key: x, range-end: y}
keyspaces:
  - {name: default, replicas: 8}
  - {name: Team, quota: 2, retention: 10}
  - {name: b, retention: 1h, retention-revisions: 5, backup-url: 's3://id:url-secret@bucket'}",
    ] {
        errors += &site.refused(yaml, "", 3);
    }
    expect![[r#"
        Error: cluster.yaml: it is empty; declare auth, users, roles or keyspaces
        Error: cluster.yaml: it has several YAML documents; merge them into one
        Error: cluster.yaml:3: unknown key qouta; did you mean quota?
        Error: cluster.yaml:3: unknown key colour; expected name, roles, password-file, password-env, previous-password-file, previous-password-env
        Error: cluster.yaml:2: the key name is missing
        Error: cluster.yaml:2: expected a list, such as [a, b] or lines that start with "- "
        Error: cluster.yaml:1: expected keys with values, such as "name: a"
        Error: cluster.yaml:2: duplicate mapping key `auth` is not allowed here
        Error: cluster.yaml:3: the value is missing; give one, write [] for an empty list, or remove the key (in password-file)
        Error: cluster.yaml:3: the value is missing; give one, write [] for an empty list, or remove the key (in protect)
        Error: cluster.yaml:2: the value is missing; give one, write [] for an empty list, or remove the key (in zones)
        Error: cluster.yaml:1: the value is missing; give one, write [] for an empty list, or remove the key (in auth)
        Error: cluster.yaml:2: a password does not belong in this file; use password-file or password-env
        cluster.yaml:3: user a is declared twice
        cluster.yaml:3: cannot read a password from absent: No such file or directory (os error 2)
        cluster.yaml:4: cannot read a password from empty.password: the first line is empty
        cluster.yaml:5: role raeder is not declared; did you mean reader?
        cluster.yaml:5: the variable UNSET is not set
        cluster.yaml:6: the name of a user must be 1 to 1024 bytes without control characters
        cluster.yaml:6: expected the name of a variable, without $
        cluster.yaml:10: access must be read, write or readwrite, not all
        cluster.yaml:11: a permission needs exactly one of prefix, key (with an optional range-end) and from-key
        cluster.yaml:12: range-end must sort after key
        cluster.yaml:14: role reader has two permissions for prefix x; keep one
        cluster.yaml:16: declare the default keyspace's users and roles at the top level, and set its leader zone with `quorate keyspace update`
        cluster.yaml:16: replicas must be between 1 and 7
        cluster.yaml:17: a keyspace name must be 1 to 63 lowercase letters, digits and inner hyphens
        cluster.yaml:17: the quota must be at least 1MiB and less than 8EiB, or 0 for the members' quota
        cluster.yaml:17: invalid retention 10: expected a time such as 30m or 72h
        cluster.yaml:18: give retention or retention-revisions, not both
        cluster.yaml:18: backup-url must not hold credentials; the members use their own
    "#]]
    .assert_eq(&errors);
    assert!(site.refused(&"#".repeat(5 << 20), "", 3).contains("limit of 4MiB"));
    assert!(site.refused("auth:\u{a0}true", "", 3).contains("no-break space"));
    site.fails("apply -f a.yaml -f b.yaml", 128);
    site.fails("apply -f a.yaml --delete-data a", 128);
}

#[test]
fn files_are_read_as_windows_saves_them() {
    let site = Site::plain(1);
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    std::fs::create_dir(site.cluster.dir().join("config")).unwrap();
    site.write("config/pw", utf16("sécret\n"));
    site.write(
        "config/c.yaml",
        utf16("---\nauth: yes\nusers:\n  - name: root\n    password-file: pw\n  - name: 007\n"),
    );
    site.ok("apply -f config/c.yaml");
    assert_eq!(site.ok("--user root:sécret user list"), "007\nroot\n");
}

#[test]
fn a_template_may_quote_every_value() {
    let site = Site::plain(1);
    site.apply("auth: 'false'\nkeyspaces: [{name: 'a', replicas: '1', protect: \"true\"}]", "");
    site.write("plain.yaml", "auth: false\nkeyspaces: [{name: a, replicas: 1, protect: true}]");
    site.ok("apply -f plain.yaml --check");
}

mod slow {
    use super::*;

    #[test]
    fn every_setting_is_set_kept_and_reset() {
        let site = Site::mutual_tls(&["--zone=z1"]);
        let url = format!("file://{}/backup", site.cluster.dir().display());
        let all = format!("replicas: 1, zones: [z1], quota: 5MB, rate-limit: 8, retention: 90m, backup-url: '{url}'");
        let all = format!("{all}, leader-zone: z1, weight: 7");
        // The rate limit also applies to the requests that create these users.
        site.apply(&format!("keyspaces: [{{name: a, {all}, users: [{{name: x}}]}}]"), "");
        assert_eq!(site.apply("keyspaces: [{name: a}]", "--prune"), "No changes.\n");
        let reset =
            "keyspaces: [{name: a, zones: [], quota: 0, rate-limit: 0, retention-revisions: 9, backup-url: ''}]";
        expect![[r#"
        ~ keyspace a: zones [z1] -> all, quota 5MB -> default, rate-limit 8 -> none, retention 1h 30m -> 9 revisions, backup-url URL -> none
        Applied: 0 added, 1 changed, 0 deleted.
    "#]]
        .assert_eq(&site.apply(reset, "").replace(&url, "URL"));
        assert!(site.apply("keyspaces: [{name: a, retention: 0}]", "").contains("9 revisions -> default"));

        let error = site.refused("roles: [{name: r}]\nkeyspaces: [{name: b, replicas: 3}]", "", 1);
        assert!(error.contains("needs 3 members"), "{error}");
        let error = site.refused("roles: [{name: r}]\nkeyspaces: [{name: a, leader-zone: zz}]", "", 1);
        assert!(error.contains("no member is there"), "{error}");
        for (name, flags) in [("a", ""), ("b", ""), ("b", "--dry-run")] {
            let file = format!("roles: [{{name: r}}]\nkeyspaces: [{{name: {name}, zones: [nowhere]}}]");
            let error = site.refused(&file, flags, 1);
            assert!(error.contains("has 0 in its zones"), "{error}");
        }
        assert_eq!(site.ok("role list"), "");

        // Only the server knows that no member can take a replica.
        let members = site.ok("member list");
        site.ok(&format!("member drain --no-wait {}", members.split(',').next().unwrap()));
        site.write("cluster.yaml", "roles: [{name: r}]\nkeyspaces: [{name: b}]");
        let output = site.run("apply -f cluster.yaml -w json");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((output.status.code(), &report["changes"][0]["name"]), (Some(1), &json!("r")));
        let error = report["error"].as_str().unwrap();
        assert!(error.contains("keyspace b") && error.contains("cancel the drain of"), "{report}");
    }

    #[test]
    fn pruning_spares_root_the_caller_and_unnamed_data() {
        let site = Site::plain(1);
        site.apply(
            "
auth: true
users:
  - {name: root, password-file: root.password}
  - {name: ops, password-file: root.password, roles: [root]}
  - {name: app, password-env: APP_PASSWORD, roles: [a, b]}
  - {name: old}
roles:
  - {name: a, permissions: [{access: readwrite, key: k}, {access: read, key: a, range-end: m}]}
  - {name: b, permissions: [{access: write, from-key: x}]}
keyspaces:
  - {name: unused, auth: false, users: [{name: root, password-file: team-a.password}]}
  - {name: used, users: [{name: root, password-file: team-a.password}]}",
            "",
        );
        site.ok("--keyspace used --user root:team-secret put k v");
        let smaller = "
users: [{name: app, roles: [a]}]
roles: [{name: a, permissions: [{access: read, key: k}]}]
keyspaces: []";
        expect![[r#"
        ~ default: role a: readwrite -> read on key k
        - default: user app: role b
        - default: role a: read on keys from a until m
        Note: default: user old: not declared, and kept without --prune
        Note: default: user ops: not declared, and kept because it is the caller's
        Note: default: role b: not declared, and kept without --prune
        Note: keyspace unused: not declared, and kept without --prune
        Note: keyspace used: not declared, and kept without --prune
        Applied: 0 added, 1 changed, 2 deleted.
    "#]]
        .assert_eq(&site.apply(smaller, "--user ops:root-secret"));

        assert!(site.refused(smaller, "--user app:app-secret", 2).contains("as app: etcdserver: permission denied"));
        assert!(site.refused(smaller, "--user ops:root-secret --prune", 1).contains("--delete-data used"));
        expect![[r#"
        - default: user app: password
        - default: user old
        - default: role b
        - keyspace unused: keys 0
        - keyspace used: keys 1
        Note: default: user ops: not declared, and kept because it is the caller's
        Applied: 0 added, 0 changed, 5 deleted.
    "#]]
        .assert_eq(&site.apply(smaller, "--user ops:root-secret --prune --delete-data used"));
        site.apply("users: [{name: ops, roles: []}]", "--user ops:root-secret --prune");
        assert_eq!(site.ok("--user ops:root-secret user list"), "ops\nroot\n");
    }

    #[test]
    fn passwords_are_set_when_auth_is_enabled_and_can_be_rotated() {
        let site = Site::plain(1);
        // Setting a password has no effect on these users.
        site.ok("user add root --no-password");
        site.ok("user add app --no-password");
        site.ok("user add stale:other");
        let users = "
users:
  - {name: app, password-env: APP_PASSWORD, roles: [root]}
  - {name: stale, password-env: APP_PASSWORD, roles: [root]}
  - {name: root, password-file: root.password}";
        assert!(site.apply(users, "").contains("passwords are not compared"));
        let enabled = format!("auth: true{users}");
        site.apply(&enabled, "");
        for user in ["root:root-secret", "app:app-secret", "stale:app-secret"] {
            site.ok(&format!("--user {user} user list"));
        }

        site.write("old.password", "root-secret");
        site.write("root.password", "new-secret");
        assert!(site.refused(&enabled, "", 2).contains("previous-password-file"));
        let rotated =
            enabled.replace("root.password}", "root.password, previous-password-file: old.password}\n  - name: z");
        assert!(site.apply(&rotated, "").starts_with("~ default: user root: password\n+ default: user z"));
        site.ok("--user root:new-secret user list");
        assert!(site.apply(&rotated.replace("true", "false"), "").contains("authentication: on -> off"));
    }

    #[test]
    fn certificates_alone_manage_a_cluster() {
        let site = Site::mutual_tls(&["--client-cert-auth"]);
        assert!(site.refused("auth: true\nusers: [{name: root}]", "", 1).contains("would lock you out"));
        let keyspace = "keyspaces:\n  - name: team-b\n  - name: team-a\n    users: [{name: app}]\n";
        assert!(site.refused(&format!("{BY_CERTIFICATE}{keyspace}"), "", 1).contains("no way to log in"));
        assert_eq!(site.ok("user list"), "");

        let certificate = "    root-cert-file: certs/root@team-a.crt\n    root-key-file: certs/root@team-a.key";
        site.apply(&format!("{BY_CERTIFICATE}{keyspace}{certificate}"), "");
        assert!(site.ok("auth status").contains("true"));
        // An interrupted run leaves such a user.
        site.ok("user add quorate-apply-rescue-x --no-password");
        site.apply(BY_CERTIFICATE, "");
        site.apply("users: []", "--prune");
        assert_eq!(site.ok("user list"), "admin\nroot\n");

        let tenant = "--keyspace team-a --cert certs/root@team-a.crt --key certs/root@team-a.key";
        assert!(site.apply("users: []", &format!("{tenant} --prune")).starts_with("- team-a: user app\n"));
        assert!(site.refused("keyspaces: []", tenant, 3).contains("select the default keyspace"));
    }

    #[test]
    fn concurrent_runs_finish_what_a_killed_one_began() {
        let site = Site::plain(3);
        site.write("cluster.yaml", example("yaml"));
        let start =
            || site.command("apply -f cluster.yaml").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut killed = start();
        std::io::Read::read_exact(killed.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        killed.kill().unwrap();
        killed.wait().unwrap();
        for run in [start(), start(), start()] {
            succeeded(run.wait_with_output().unwrap());
        }
        assert_eq!(site.ok("apply -f cluster.yaml --prune"), "No changes.\n");
    }
}
