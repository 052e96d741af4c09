//! A sample of `cargo xtask incidents`. It asserts only outcomes that do not depend on the machine's speed.

use quorate_tests::incidents::{self, Application, Incident, Kind, Outcome, Target};

/// The quorum is lost for longer than a lock's lease, and than Patroni retries. So this also shows that harm is counted.
async fn applications_notice_a_lost_quorum_and_recover(target: Target) {
    let incident = Incident::find("quorum_lost_longer").unwrap();
    let applications = [Application::Patroni, Application::Rust];
    let Some(Outcome { harm, .. }) = incidents::run(incident, target, false, &applications, None).await else {
        return;
    };
    let [patroni, rust] = applications.map(|application| &harm[&application]);
    assert!(patroni.count(Kind::Demotion) > 0, "{patroni:?}");
    assert!(rust.count(Kind::FailedCall) > 0 && rust.count(Kind::LostLock) > 0, "{rust:?}");
    assert_eq!(rust.count(Kind::EndedWatch), 0, "the Rust client resumes its watches");
    assert_eq!(patroni.count(Kind::StuckTask) + rust.count(Kind::StuckTask), 0, "{harm:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_quorum_on_a_keyspaces_port() {
    applications_notice_a_lost_quorum_and_recover(Target::Keyspace).await;
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lost_quorum_on_etcd() {
        applications_notice_a_lost_quorum_and_recover(Target::Etcd).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn calls_with_passwords_stay_linearizable_when_the_leader_is_cut_off() {
        let incident = Incident::find("leader_cut_off").unwrap();
        let Some(outcome) = incidents::run(incident, Target::Default, true, &[Application::Rust], None).await else {
            return;
        };
        let calls = outcome.harm[&Application::Rust].calls.expect("steady calls");
        assert!(calls.failed < calls.sent, "{calls:?}");
        assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
    }

    /// The health check has only two seconds for each member.
    mod alone {
        use super::*;

        async fn assert_health_names_the_cause(incident: &str, target: Target, application: Application) {
            let incident = Incident::find(incident).unwrap();
            let Some(outcome) = incidents::run(incident, target, false, &[application], None).await else { return };
            assert_eq!(outcome.misdiagnosis, None);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_hung_data_disk_is_named_for_a_named_keyspace() {
            assert_health_names_the_cause("leader_disk_hangs", Target::Keyspace, Application::Rust).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_hung_disk_is_named_although_half_of_the_members_are_idle() {
            assert_health_names_the_cause("leader_only_disk_hangs", Target::NoReplica, Application::Rust).await;
        }

        /// The Rust client would go to the replicas by itself.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_member_that_only_forwards_notices_that_its_path_drops_large_packets() {
            assert_health_names_the_cause("follower_small_mtu", Target::NoReplica, Application::Go).await;
        }
    }
}
