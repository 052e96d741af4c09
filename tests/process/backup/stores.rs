//! What the clients of the cloud stores send and tolerate, against a stand-in on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use super::*;

/// Serves one request for a bucket with one object. Like a bucket with Object Lock, it rejects an upload without a
/// checksum. Like a slow link under a timeout, it ends every download after a fourteenth of the object.
fn serve(stream: TcpStream, object: &mut Vec<u8>) -> std::io::Result<()> {
    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<_> = lines.map(|line| line.to_lowercase()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
    let respond = |status: &str, length: usize, body: &[u8]| {
        let common = "connection: close\r\netag: \"1\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
        let head = format!("HTTP/1.1 {status}\r\n{common}\r\ncontent-length: {length}\r\n\r\n");
        (&stream).write_all(&[head.as_bytes(), body].concat())
    };
    if header("put ").is_some() {
        object.resize(header("content-length: ").unwrap().parse().unwrap(), 0);
        reader.read_exact(object)?;
        return respond(if header("x-amz-checksum-sha256").is_some() { "200 OK" } else { "400 Bad Request" }, 0, &[]);
    }
    let Some((first, last)) = header("range: bytes=").and_then(|range| range.split_once('-')) else {
        return respond("200 OK", object.len(), &[]);
    };
    let part = &object[first.parse::<usize>().unwrap()..=last.parse::<usize>().unwrap()];
    let status = format!("206 Partial Content\r\ncontent-range: bytes {first}-{last}/{}", object.len());
    respond(&status, part.len(), &part[..part.len().min(object.len() / 14)])
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_have_checksums_and_downloads_continue_while_they_progress() {
    let Some(quorate) = Quorate::find() else { return };
    let cluster = Cluster::start(ClusterSpec::new(1)).await.unwrap();
    put(&cluster, "k", &"x".repeat(10_000)).await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut object = Vec::new();
        for stream in listener.incoming() {
            // The client's result is what counts.
            let _ = serve(stream.unwrap(), &mut object);
        }
    });
    let run = |command: &str, checksums: &str| {
        let mut process = quorate.command();
        process.args(["--endpoints", &cluster.endpoint(0), "snapshot", command, "s3://bucket/snapshot"]);
        process.envs([("AWS_ENDPOINT_URL", store.as_str()), ("AWS_ALLOW_HTTP", "true"), ("NO_PROXY", "127.0.0.1")]);
        process.envs([("AWS_ACCESS_KEY_ID", "dummy"), ("AWS_SECRET_ACCESS_KEY", "dummy")]);
        process.env("AWS_REQUEST_CHECKSUM_CALCULATION", checksums).output().unwrap()
    };
    assert!(!run("save", "when_required").status.success());
    for command in ["save", "status"] {
        let output = run(command, "");
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn external_account_credentials_are_rejected_with_the_alternatives() {
    let Some(archive) = Archive::new() else { return };
    let path = archive.dir.path().join("credentials.json");
    std::fs::write(&path, r#"{"type": "external_account", "token_url": "http://127.0.0.1:1"}"#).unwrap();
    for variable in ["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"] {
        let mut list = archive.quorate.command();
        list.args(["backup", "list", "gs://bucket"]).env(variable, &path).env("GOOGLE_BASE_URL", "http://127.0.0.1:1");
        let error = String::from_utf8(list.output().unwrap().stderr).unwrap();
        assert!(error.contains("are not supported, so use a service account key"), "{error}");
    }
}
