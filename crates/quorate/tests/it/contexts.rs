//! Commands that work on one member, under a context that lists several.

use serde_json::{Value, json};

use crate::site::Site;

#[test]
fn a_member_is_chosen_although_others_are_down() {
    let mut site = Site::plain(3);
    site.ok("put k v");
    assert!(site.fails("snapshot save listed.db", 5).contains("one selected node, not multiple"));

    let mut endpoints = site.cluster.endpoints();
    endpoints.insert(0, format!("unix://{}/absent", site.cluster.dir().display()));
    site.write("context.json", json!({ "endpoints": endpoints }).to_string());
    site.options = vec!["--context=./context.json".to_owned()];
    let keys = |file: &str| {
        let status: Value = serde_json::from_str(&site.ok(&format!("snapshot status {file} -w json"))).unwrap();
        status["totalKey"].clone()
    };
    assert!(String::from_utf8_lossy(&site.run("check restart").stderr).contains("name the members"));
    site.ok("snapshot save all.db");
    assert_eq!(keys("all.db"), 1);
    site.cluster.process(0).wait_until("a leadership transfer", || site.run("move-leader m1").status.success());
    site.ok(&format!("--endpoints={} get k", endpoints[3]));

    site.cluster.process(0).kill();
    site.cluster.process(1).kill();
    site.cluster.process(2).wait_until("a snapshot without a quorum", || {
        // The member first waits an election timeout for another replica to confirm the caller.
        let output = site.run("snapshot save last.db --command-timeout=6s");
        let warning = format!("using {}, which may lack recent writes", site.cluster.endpoint(2));
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains(&warning)
    });
    assert_eq!(keys("last.db"), 1);
}
