//! Calls through the JSON gateway in `full` mode, using one HTTP/1.1 connection per call.
//!
//! No client library classifies the errors here, so every error except a definite rejection is an unknown outcome.

use crate::history::{KeyState, Op, Outcome, Span};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::env::ByteStream;
use serde_json::{Value, json};
use tonic::Code;

/// A request in the gateway's format.
pub struct JsonCall {
    path: &'static str,
    body: Value,
}

impl JsonCall {
    /// Returns `None` for operations that the simulation does not send through the gateway.
    pub fn of(op: &Op) -> Option<JsonCall> {
        let (path, body) = match op {
            Op::Put { key, value, lease } => {
                ("/v3/kv/put", json!({ "key": base64(key), "value": base64(value), "lease": lease.to_string() }))
            }
            Op::Delete { span } => ("/v3/kv/deleterange", json!({ "key": base64(&span.from), "range_end": end(span) })),
            Op::Get { span, serializable, revision } => {
                let revision = revision.to_string();
                let key = base64(&span.from);
                let body =
                    json!({ "key": key, "range_end": end(span), "serializable": serializable, "revision": revision });
                ("/v3/kv/range", body)
            }
            Op::Swap { parts } => ("/v3/kv/txn", swap(parts)),
            Op::Revoke { .. } | Op::Txn(_) | Op::Page { .. } | Op::Compact { .. } => return None,
        };
        Some(JsonCall { path, body })
    }

    /// Sends the request over a new connection and decodes the response.
    pub async fn send(self, stream: Box<dyn ByteStream>, keyspace: &str, op: &Op) -> Outcome {
        let Some((status, response)) = self.exchange(stream, keyspace).await else { return Outcome::Unknown };
        if status == http::StatusCode::OK {
            return read(op, &response);
        }
        match response["code"].as_i64().and_then(|code| i32::try_from(code).ok()).map(Code::from_i32) {
            Some(Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition | Code::NotFound) => {
                Outcome::Rejected(response["message"].as_str().unwrap_or_default().to_owned())
            }
            // Other codes are used both for requests that had no effect and for requests that may have had one.
            Some(_) | None => Outcome::Unknown,
        }
    }

    async fn exchange(self, stream: Box<dyn ByteStream>, keyspace: &str) -> Option<(http::StatusCode, Value)> {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        // The task ends after the response, or when the connection closes.
        tokio::spawn(connection);
        let request = http::Request::post(self.path)
            .header(http::header::HOST, "member")
            .header(http::header::CONTENT_TYPE, "application/json");
        let request = if keyspace == DEFAULT_KEYSPACE { request } else { request.header("quorate-keyspace", keyspace) };
        let request = request.body(Full::new(Bytes::from(self.body.to_string()))).ok()?;
        let response = sender.send_request(request).await.ok()?;
        let status = response.status();
        let body = response.into_body().collect().await.ok()?.to_bytes();
        Some((status, serde_json::from_slice(&body).ok()?))
    }
}

fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

fn end(span: &Span) -> String {
    base64(span.until.as_deref().unwrap_or_default())
}

fn swap(parts: &[(String, i64, String)]) -> Value {
    let first = parts.first().map_or("", |(key, _, _)| key);
    let compare = parts.iter().map(|(key, expected, _)| {
        json!({ "key": base64(key), "result": "EQUAL", "target": "MOD", "mod_revision": expected.to_string() })
    });
    let puts =
        parts.iter().map(|(key, _, value)| json!({ "request_put": { "key": base64(key), "value": base64(value) } }));
    json!({
        "compare": compare.collect::<Vec<_>>(),
        "success": puts.collect::<Vec<_>>(),
        "failure": [{ "request_range": { "key": base64(first) } }],
    })
}

fn read(op: &Op, response: &Value) -> Outcome {
    let revision = number(&response["header"]["revision"]);
    match op {
        Op::Get { .. } => Outcome::Read { revision, kvs: key_states(&response["kvs"]) },
        Op::Swap { .. } if response["succeeded"] != json!(true) => {
            Outcome::Read { revision, kvs: key_states(&response["responses"][0]["response_range"]["kvs"]) }
        }
        Op::Put { .. }
        | Op::Swap { .. }
        | Op::Delete { .. }
        | Op::Revoke { .. }
        | Op::Txn(_)
        | Op::Page { .. }
        | Op::Compact { .. } => Outcome::Done { revision, deleted: number(&response["deleted"]) },
    }
}

fn key_states(kvs: &Value) -> Vec<KeyState> {
    let text = |value: &Value| {
        let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let one = |kv: &Value| KeyState {
        key: text(&kv["key"]),
        value: text(&kv["value"]),
        create_revision: number(&kv["create_revision"]),
        mod_revision: number(&kv["mod_revision"]),
        version: number(&kv["version"]),
        lease: number(&kv["lease"]),
    };
    kvs.as_array().into_iter().flatten().map(one).collect()
}

/// The gateway encodes 64-bit integers as strings and omits zeros.
fn number(value: &Value) -> i64 {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_gateway_responses() {
        let get = Op::Get { span: Span::key("k1"), serializable: false, revision: 0 };
        let kv = json!({ "key": "azE=", "value": "djE=", "create_revision": "3", "mod_revision": "5", "version": "2" });
        let response = json!({ "header": { "revision": "7" }, "kvs": [kv], "count": "1" });
        let Outcome::Read { revision: 7, kvs } = read(&get, &response) else { panic!("{response}") };
        let KeyState { key, value, create_revision: 3, mod_revision: 5, version: 2, lease: 0 } = &kvs[0] else {
            panic!("{kvs:?}")
        };
        assert_eq!((key.as_str(), value.as_str()), ("k1", "v1"));
        let delete = Op::Delete { span: Span::prefix("k") };
        let response = json!({ "header": { "revision": "8" }, "deleted": "2" });
        assert_eq!(read(&delete, &response), Outcome::Done { revision: 8, deleted: 2 });
    }

    #[test]
    fn a_failed_swap_is_decoded_as_a_read() {
        let swap = Op::Swap { parts: vec![("k1".into(), 4, "v".into())] };
        assert!(JsonCall::of(&swap).is_some_and(|call| call.body["compare"][0]["mod_revision"] == "4"));
        let done = json!({ "header": { "revision": "5" }, "succeeded": true, "responses": [{ "response_put": {} }] });
        assert_eq!(read(&swap, &done), Outcome::Done { revision: 5, deleted: 0 });
        let failed = json!({ "header": { "revision": "5" }, "responses": [{ "response_range": {} }] });
        assert_eq!(read(&swap, &failed), Outcome::Read { revision: 5, kvs: Vec::new() });
    }
}
