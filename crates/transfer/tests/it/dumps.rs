//! The output of `etcdctl get -w json` and `consul kv export`.

use expect_test::expect;
use quorate_transfer::ImportFormat::{Consul, Etcdctl};
use quorate_transfer::ImportOptions;

use crate::{import, import_every_form, options};

const HEADER: &str = r#""header":{"cluster_id":1,"member_id":2,"revision":9,"raft_term":2}"#;

fn response(kvs: &str, rest: &str) -> String {
    format!("{{{HEADER},\"kvs\":[{kvs}],{rest}}}\n")
}

#[test]
fn etcdctl_responses_are_decoded() {
    let kvs = r#"{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"MQ=="},
        {"key":"Yg==","create_revision":"3","mod_revision":"3","version":"1","lease":"0"}"#;
    let text = format!("{}{{{HEADER}}}\n", response(kvs, r#""count":2"#));
    for options in [ImportOptions::default(), options(Etcdctl, "")] {
        assert_eq!(import_every_form(&text, &options), "a = 1\nb = \n");
    }
}

#[test]
fn what_an_etcdctl_response_lacks_is_reported() {
    let keys_only = response(r#"{"key":"YQ==","mod_revision":2}"#, r#""count":1"#);
    let leased = response(r#"{"key":"YQ==","mod_revision":2,"value":"MQ==","lease":7}"#, r#""count":1"#);
    let limited = response(r#"{"key":"YQ==","mod_revision":2,"value":"MQ=="}"#, r#""more":true,"count":5"#);
    expect![[r#"
        f, line 1: no key has a value, as after `etcdctl get --keys-only`;
          if the values are really empty, pass --format etcdctl
        f, line 1 (array element 1): the key has a lease, but etcdctl does not record its TTL;
          pass --leases detach to keep such keys forever, or --leases skip to leave them out
        f, line 1: this response has more pages, which are not in the input;
          add them, or pass --allow-incomplete to import only this part
    "#]]
    .assert_eq(&[&keys_only, &leased, &limited].map(|text| import(text, &ImportOptions::default())).concat());
    let mut chosen = options(Etcdctl, "");
    chosen.allows_unknown_ttl = true;
    chosen.allows_incomplete = true;
    assert_eq!([keys_only, leased, limited].map(|text| import(text, &chosen)), ["a = \n", "a = 1\n", "a = 1\n"]);
}

#[test]
fn the_pages_of_an_etcdctl_range_must_add_up() {
    let page = |key: &str, rest| response(&format!(r#"{{"key":"{key}","mod_revision":2,"value":"MQ=="}}"#), rest);
    let [first, second, last] = [
        page("YQ==", r#""more":true,"count":3"#),
        page("Yg==", r#""more":true,"count":2"#),
        page("Yw==", r#""count":1"#),
    ];
    assert_eq!(import(format!("{first}{second}{last}"), &ImportOptions::default()), "a = 1\nb = 1\nc = 1\n");
    assert!(import(format!("{first}{last}"), &ImportOptions::default()).contains("has more pages"));
}

#[test]
fn consul_exports_are_decoded() {
    let export = "[\n\t{\n\t\t\"key\": \"a/\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"MA==\"\n\t},\n\
                  {\"key\":\"a/b\",\"flags\":42,\"value\":\"MQ==\"}\n]\n";
    expect![[r#"
        f, line 2: this looks like `consul kv export`, whose values are base64;
          pass --format consul to decode them, or --key key to store each record as JSON
        f, line 7: this key has Consul flags, which cannot be stored;
          pass --allow-incomplete to drop them
    "#]]
    .assert_eq(&[ImportOptions::default(), options(Consul, "")].map(|options| import(export, &options)).concat());
    let mut without_flags = options(Consul, "");
    without_flags.allows_incomplete = true;
    assert_eq!(import_every_form(export, &without_flags), "a/ = 0\na/b = 1\n");
    let api = r#"[{"LockIndex":0,"Key":"a/","Flags":0,"Value":null},{"Key":"b","Flags":0,"Value":"MQ=="}]"#;
    assert_eq!(import(api, &options(Consul, "")), "a/ = \nb = 1\n");
}
