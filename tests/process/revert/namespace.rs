//! A Kubernetes namespace of stored objects. `kube_revert` has the real controllers.

use std::assert_matches;
use std::time::Duration;

use quorate_admin::revert::{Error, Point, Revert};
use quorate_client::store::Db;
use quorate_testkit::wait::eventually;
use quorate_testkit::{Process, Signal};
use quorate_tests::cluster::ClusterSpec;
use quorate_tests::tools::scratch_dir;
use serde_json::{Value, json};

use super::start;

const MANAGER: &str = "leases/kube-system/kube-controller-manager";
const PORTS: &str = "ranges/servicenodeports";

/// The object's UID is its name.
async fn put(db: &Db, path: &str, mut object: Value) {
    object["metadata"]["uid"] = path.rsplit('/').next().into();
    db.put(format!("/registry/{path}"), object.to_string()).await.unwrap();
}

async fn get(db: &Db, path: &str) -> Option<Value> {
    db.get(format!("/registry/{path}")).await.unwrap().map(|kv| serde_json::from_slice(&kv.value).unwrap())
}

fn ports(data: &str) -> Value {
    json!({ "range": "30000-32767", "data": data })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_returns_without_a_point_and_with_its_node_port_reserved() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let revert = "revert --kubernetes-namespace shop --yes";
    put(&db, "namespaces/shop", json!({})).await;
    put(&db, "services/specs/shop/web", json!({ "spec": { "ports": [{ "nodePort": 30000 }] } })).await;
    put(&db, "jobs/shop/charge", json!({ "status": { "active": 1 } })).await;
    cli.fails(revert, "give a time before it with --to-time");
    put(&db, "namespaces/shop", json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } })).await;
    put(&db, "jobs/shop/charge", json!({ "status": { "conditions": [{ "type": "Complete", "status": "True" }] } }))
        .await;
    cli.fails(revert, "is still terminating");
    cli.run("del /registry/ --prefix");
    put(&db, PORTS, ports("")).await;

    let plan = Revert::kubernetes_namespace("/registry", "shop", Point::BeforeDeletion).preview(&db).await.unwrap();
    put(&db, PORTS, ports("Ag==")).await;
    assert_matches!(plan.apply().await, Err(Error::Changed(key)) if key.ends_with(PORTS.as_bytes()));
    assert_eq!(get(&db, "namespaces/shop").await, None);

    let said = cli.run(revert);
    let undo =
        r#"To undo: echo '{"preconditions":{"uid":"shop"}}' | kubectl delete --raw /api/v1/namespaces/shop -f -"#;
    assert!(said.contains("back to 4,") && said.contains(undo), "{said}");
    assert_eq!(get(&db, PORTS).await.unwrap()["data"], "Aw==");
    assert_eq!(get(&db, "jobs/shop/charge").await.unwrap()["status"]["conditions"][0]["type"], "Complete");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_withheld_object_fails_the_revert_but_an_event_or_an_excluded_object_does_not() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    let service = json!({ "spec": { "ports": [{ "nodePort": 30000 }] } });
    put(&db, "namespaces/shop", json!({})).await;
    put(&db, "services/specs/shop/web", service.clone()).await;
    cli.run("put /registry/events/shop/started {} --ttl 1h");
    cli.run("del /registry/ --prefix");
    put(&db, "services/specs/other/rival", service).await;
    let revert = "revert --kubernetes-namespace shop --to-revision 4 --yes";
    cli.partly_fails(&format!("{revert} --dry-run"), "would leave out 1 key that would do harm");
    cli.partly_fails(revert, "left out 1 key that would do harm");
    assert!(get(&db, "namespaces/shop").await.is_some());
    cli.run(&format!("{revert} --exclude /registry/services/specs/shop/web"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_manager_whose_clock_is_behind_is_seen_to_run() {
    let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
    put(&db, "namespaces/shop", json!({})).await;
    cli.run("del /registry/ --prefix");
    let renew = || put(&db, MANAGER, json!({ "spec": { "renewTime": "2001-01-01T00:00:00.000000Z" } }));
    renew().await;
    let manager = async {
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            renew().await;
        }
    };
    let plan = tokio::select! {
        plan = Revert::kubernetes_namespace("/registry", "shop", Point::Revision(2)).preview(&db) => plan.unwrap(),
        () = manager => unreachable!(),
    };
    assert!(plan.warnings[0].contains("kube-controller-manager"), "{:?}", plan.warnings);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_interrupted_revert_is_finished_without_pauses_once_the_controllers_have_stopped() {
        // A pause of a second precedes each link, so the revert outlasts any wait.
        const LINKS: usize = 200;
        let Some((_cluster, cli, db)) = start(ClusterSpec::new(1)).await else { return };
        put(&db, "namespaces/shop", json!({})).await;
        for link in 0..LINKS {
            let reference = |name: String| json!({ "apiVersion": "v1", "kind": "Secret", "name": name, "uid": name });
            let owners = Vec::from_iter(link.checked_sub(1).map(|owner| reference(owner.to_string())));
            put(&db, &format!("secrets/shop/{link}"), json!({ "metadata": { "ownerReferences": owners } })).await;
        }
        cli.run("del /registry/ --prefix");

        let logs = scratch_dir().unwrap();
        let mut command = cli.quorate.command();
        command.args(["--command-timeout=60s", "--dial-timeout=60s", "--endpoints", &cli.endpoint]);
        command.args(["revert", "--kubernetes-namespace", "shop", "--yes"]);
        let process = Process::start(command, logs.path().join("revert")).unwrap();
        eventually("the first wave", async || get(&db, "namespaces/shop").await).await;
        process.signal(Signal::INT);
        assert!(!process.wait_exit().success());
        let said = process.log();
        assert!(said.contains("Warning: kube-controller-manager") && said.contains("To undo: "), "{said}");

        let renewed = "2001-01-01T00:00:00.000000Z";
        put(&db, MANAGER, json!({ "spec": { "renewTime": renewed } })).await;
        let finish = said.lines().find_map(|line| line.strip_prefix("To finish the revert: quorate ")).unwrap();
        let finish = format!("{finish} --yes -w json");
        let outcome: Value =
            serde_json::from_str(&cli.quorate.run(&Vec::from_iter(finish.split(' '))).unwrap()).unwrap();
        assert!(outcome["transactions"].as_u64().unwrap() <= 2 && outcome["warnings"] == json!([]), "{outcome}");
        assert_eq!(cli.run("ls /registry/secrets/shop/").lines().count(), LINKS);
    }
}
