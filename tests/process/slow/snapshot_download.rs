//! What `snapshot save` says when its member fails.

use bytes::Bytes;
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::scratch_dir;
use tokio::net::TcpListener;

/// Responds to calls with an empty message, and disappears at the request for a snapshot. With `begins`, it first sends
/// the start of the response.
async fn serve_until_snapshot(listener: TcpListener, begins: bool) {
    let (socket, _) = listener.accept().await.unwrap();
    let mut connection = h2::server::handshake(socket).await.unwrap();
    // Dropping a request early would reset its stream.
    let mut requests = Vec::new();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let is_snapshot = request.uri().path().ends_with("/Snapshot");
        requests.push(request);
        if is_snapshot && !begins {
            return;
        }
        let mut body = respond.send_response(http::Response::new(()), false).unwrap();
        body.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
        if is_snapshot {
            // The connection sends only while it is polled.
            let _ = tokio::time::timeout(std::time::Duration::from_secs(1), connection.accept()).await;
            return;
        }
        body.send_trailers(http::HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())])).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_ends_with_the_cause_when_its_member_disappears() {
    let Some(quorate) = Quorate::find() else { return };
    for (begins, expected) in [(false, "stopped responding before it sent"), (true, "was lost during the download")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("--endpoints={}", listener.local_addr().unwrap());
        tokio::spawn(serve_until_snapshot(listener, begins));
        let dir = scratch_dir().unwrap();
        let file = dir.path().join("file").display().to_string();
        let (_, output) = quorate.run_failing(&[&endpoint, "snapshot", "save", &file]);
        assert!(output.contains(expected), "{output}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
