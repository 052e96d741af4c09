//! The files of an earlier build's `init`, `context` and `apply` work with this one.

use quorate_tests::cluster::{Cluster, ClusterSpec};

use crate::contexts::User;
use crate::old_data::unpack;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_administrators_files_of_earlier_builds_still_work() {
    for fixture in ["setup-e691c067", "setup-dbd96eca", "setup-bde5180b"] {
        use_files(fixture).await;
    }
}

async fn use_files(fixture: &str) {
    let Some(user) = User::new() else { return };
    unpack(fixture, user.home.path());
    user.expect("context list", 0, "https://127.0.0.1:2379");
    // The fixture's certificates may have expired.
    user.expect("cert renew --dir cluster/pki", 0, "");
    user.expect("config check cluster/members/127.0.0.1/quorate.yaml", 0, "");
    user.expect("context add again --from cluster/admin", 0, "saved");
    user.expect("init --add 127.0.0.2", 0, "cluster/members/127.0.0.2");

    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let apply = format!("--endpoints {} --command-timeout 60s apply -f desired.yaml", cluster.endpoint(0));
    user.expect(&apply, 0, "+ keyspace team-a: quota 2GiB, retention 1h");
    user.expect(&format!("{apply} --check"), 0, "");
}
