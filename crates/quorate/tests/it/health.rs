//! What `check health` and `status` say about keyspaces.

use quorate_client::{AlarmType, Client, ConnectOptions};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, StatusRequest};
use quorate_testkit::wait::WAIT_TIMEOUT;

use crate::site::Site;

/// The exit code and the output.
fn report(site: &Site, line: &str) -> (Option<i32>, String) {
    let output = site.run(line);
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_alarm_in_a_named_keyspace_is_critical() {
    let site = Site::plain(1);
    let url = site.cluster.endpoint(0);
    for (keyspace, alarm) in [("full", AlarmType::Nospace), ("split", AlarmType::Corrupt)] {
        site.ok(&format!("keyspace create {keyspace}"));
        let options = ConnectOptions::new().keyspace(keyspace).timeout(WAIT_TIMEOUT);
        let client = Client::connect([&url], options).await.unwrap();
        let own = client.maintenance().status(StatusRequest {}).await.unwrap().leader;
        // No replica reports member 0's alarm as its own, as with the alarm of a member that is down.
        let member_id = if alarm == AlarmType::Nospace { own } else { 0 };
        let request = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: alarm.into() };
        client.maintenance().alarm(request).await.unwrap();
    }
    let findings = ["keyspace full has a NOSPACE alarm", "keyspace split has a CORRUPT alarm"];

    let (code, text) = report(&site, "check health");
    assert!(code == Some(2) && text.contains(" alarms=2;") && !text.contains("degraded"), "{text}");
    assert!(findings.iter().all(|finding| text.contains(&format!("\nCRITICAL: {finding}"))), "{text}");
    let (code, text) = report(&site, "status");
    assert!(code == Some(1) && findings.iter().all(|finding| text.contains(finding)), "{text}");
    assert!(site.ok("keyspace status split").contains("alarm CORRUPT on an unknown member"));
}

mod slow {
    use super::*;

    #[test]
    fn a_user_without_a_role_learns_of_problems_but_not_of_names() {
        let site = Site::mutual_tls(&["--client-cert-auth"]);
        site.ok("keyspace create team-a --open --quota 1MiB");
        let put = format!("--keyspace team-a put key {}", "x".repeat(100_000));
        site.cluster.process(0).wait_until("a full keyspace", || !site.run(&put).status.success());
        site.cluster.process(0).wait_until("the alarm", || site.ok("keyspace status team-a").contains("alarm NOSPACE"));
        for line in ["user add root --no-password", "user add admin --no-password", "auth enable"] {
            site.ok(line);
        }
        site.fails("keyspace list", 1);

        for (line, expected) in [("check health", 2), ("status", 1)] {
            let (code, text) = report(&site, line);
            assert!(code == Some(expected) && text.contains(" has a NOSPACE alarm"), "{text}");
            assert!(text.contains("keyspace #") && !text.contains("team-a"), "{text}");
        }
    }
}
