//! A failover of watches whose keys have been quiet, so that they resume far behind the current revision.

use std::process::Command;

use futures::future::join_all;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_testkit::{Process, read_log};

use super::applications::{Application, go_client};
use super::harm::{now_ms, working_tasks};
use super::scene::Scene;
use crate::client::{Client, bytes};

const WATCHES: usize = 1000;
const PODS: usize = 10_000;
const WRITERS: usize = 20;
const PUTS_PER_TRANSACTION: usize = 100;

/// Opens the watches, writes the pods, kills a follower, and at once changes every watched key. The program logs how
/// late each event is as the harm of [`Application::Watchers`].
pub(super) async fn resume_after_pods(scene: &mut Scene) {
    let Some(program) = go_client() else { return };
    let log = Application::Watchers.log_path(scene.cluster.dir());
    let mut command = Command::new(program);
    command.args(["watchers", &WATCHES.to_string()]).args(scene.endpoints());
    let _watchers = Process::start(command, log.clone()).expect("a program");
    let all_report = async |what, since_ms| {
        eventually(what, async || accept_if(working_tasks(&read_log(&log), since_ms), |&count| count == WATCHES)).await
    };
    all_report("the watches to open", 0).await;

    let client = scene.client(scene.leader().await, WAIT_TIMEOUT);
    let writers = (0..WRITERS).map(async |writer| {
        for index in (writer..PODS).step_by(WRITERS) {
            client.put(&format!("/other/pods/{index}"), &pod(index)).await.expect("a pod is written");
        }
    });
    join_all(writers).await;

    let follower = scene.follower().await;
    scene.cluster.kill9(follower);
    let killed_ms = now_ms();
    for first in (0..WATCHES).step_by(PUTS_PER_TRANSACTION) {
        write_time(&client, first..first + PUTS_PER_TRANSACTION).await;
    }
    all_report("an event on every watch", killed_ms).await;
}

/// About 3 KB that compress as well as a pod does.
fn pod(index: usize) -> String {
    let field = |field| format!(r#""f:field-{field}":{{"name":"pod-{index}","uid":"{:08x}"}},"#, rand::random::<u32>());
    (0..60).map(field).collect()
}

async fn write_time(client: &Client, keys: std::ops::Range<usize>) {
    let value = bytes(&now_ms().to_string());
    let put = |index| PutRequest { key: bytes(&format!("/quiet/{index}")), value: value.clone(), ..Default::default() };
    let success = keys.map(|index| RequestOp { request: Some(Request::RequestPut(put(index))) }).collect();
    let request = TxnRequest { success, ..Default::default() };
    client.with_deadline(client.kv().txn(request)).await.expect("the watched keys are written");
}
