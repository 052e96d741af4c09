//! Conversion between JSON and protobuf, and from headers to metadata.

use super::*;
use prost::Message;
use quorate_proto::etcdserverpb as pb;

fn message<M: Message + Default>(path: &str, json: impl AsRef<[u8]>) -> Result<M, String> {
    let descriptor = routes::find(path).expect("a route").method.input();
    let wire = decode::message(descriptor, json.as_ref()).map_err(|error| error.to_string())?;
    Ok(M::decode(&wire[..]).expect("a message"))
}

fn range(json: &str) -> Result<pb::RangeRequest, String> {
    message("/kv/range", json)
}

fn to_json(path: &str, response: &impl Message) -> String {
    let descriptor = routes::find(path).expect("a route").method.output();
    let mut json = Vec::new();
    encode::append(&encode::Message(&descriptor, &response.encode_to_vec()), &mut json);
    String::from_utf8(json).expect("UTF-8")
}

#[test]
fn a_packed_list_has_one_element_for_each_number() {
    let mut response = quorate_proto::quorate_v1::HistoryResponse::default();
    response.time_seconds = vec![1_800_000_000, 0, 7];
    assert_eq!(to_json("/quorate/history", &response), r#"{"time_seconds":["1800000000","0","7"]}"#);
}

#[test]
fn alternative_field_names_and_value_forms_are_accepted() {
    let expected = pb::RangeRequest {
        key: "foo".into(),
        range_end: "\0".into(),
        limit: 2,
        sort_order: 2,
        sort_target: 3,
        serializable: true,
        ..Default::default()
    };
    for json in [
        r#"{"key":"Zm9v","range_end":"AA==","limit":2,"sort_order":"DESCEND","sort_target":3,"serializable":true}"#,
        r#"{"key":"Zm9v","rangeEnd":"AA","limit":"2","sortOrder":2,"sortTarget":"MOD",
            "serializable":true,"x":[{}]}"#,
        r#"{"range_end":"YQ==","key":"Zm9v","rangeEnd":"AA==","limit":"2","sort_order":2,"sort_target":3,
            "serializable":true,"revision":null}"#,
    ] {
        assert_eq!(range(json).unwrap(), expected, "{json}");
    }
    for json in [r#"{"limit":30.0}"#, r#"{"limit":3e1}"#, r#"{"limit":"30.00"}"#, r#"{"limit":300E-1}"#] {
        assert_eq!(range(json).unwrap().limit, 30, "{json}");
    }
    assert_eq!(range("null").unwrap(), pb::RangeRequest::default());
    assert_eq!(range(r#"{"key":"_-8="}"#).unwrap().key, &b"\xff\xef"[..]);
    assert_eq!(range(r#"{"key":[ 255,239 ]}"#).unwrap().key, &b"\xff\xef"[..]);
    assert_eq!(range(r#"{"key":[0,null],"range_end":[]}"#).unwrap(), range(r#"{"key":"AAA="}"#).unwrap());
    assert_eq!(range(r#"{"key":"\/+8\u003d"}"#).unwrap().key, &b"\xff\xef"[..]);
}

#[test]
fn nested_messages_and_oneofs_are_decoded() {
    let json = r#"{"compare":[{"key":"YQ==","target":"VERSION","version":"0"}],
        "success":[{"requestPut":{"key":"YQ=="}},{},{"request_txn":{"failure":[{"requestRange":{}}]}}]}"#;
    let txn: pb::TxnRequest = message("/kv/txn", json).unwrap();
    // A oneof set to zero differs from an unset one.
    assert_eq!(txn.compare[0].target_union, Some(pb::compare::TargetUnion::Version(0)));
    assert_eq!(txn.success.len(), 3);
    assert_eq!(txn.success[1].request, None);
    let Some(pb::request_op::Request::RequestTxn(inner)) = &txn.success[2].request else { panic!("{txn:?}") };
    let empty = pb::request_op::Request::RequestRange(pb::RangeRequest::default());
    assert_eq!(inner.failure[0].request, Some(empty));
}

#[test]
fn invalid_values_give_gos_errors() {
    for (json, expected) in [
        ("[]", "json: cannot unmarshal array into Go value of type map[string]json.RawMessage"),
        (r#"{"key":1}"#, "json: cannot unmarshal number into Go value of type []uint8"),
        (r#"{"key":[97,300]}"#, "json: cannot unmarshal number 300 into Go value of type uint8"),
        (r#"{"key":[-1]}"#, "json: cannot unmarshal number -1 into Go value of type uint8"),
        (r#"{"key":[1.5]}"#, "json: cannot unmarshal number 1.5 into Go value of type uint8"),
        (r#"{"key":[97,"98"]}"#, "json: cannot unmarshal string into Go value of type uint8"),
        (r#"{"key":[[97]]}"#, "json: cannot unmarshal array into Go value of type uint8"),
        (r#"{"key":"***"}"#, "illegal base64 data at input byte 0"),
        (r#"{"key":"Zm9vZ"}"#, "illegal base64 data at input byte 4"),
        (r#"{"limit":"x"}"#, "invalid character 'x' looking for beginning of value"),
        (r#"{"limit":""}"#, "unexpected end of JSON input"),
        (r#"{"limit":"12x"}"#, "invalid character 'x' after top-level value"),
        (r#"{"limit":"007"}"#, "invalid character '0' after top-level value"),
        (r#"{"limit":"-"}"#, "unexpected end of JSON input"),
        (r#"{"limit":"-x"}"#, "invalid character 'x' in numeric literal"),
        (r#"{"limit":"1.x"}"#, "invalid character 'x' after decimal point in numeric literal"),
        (r#"{"limit":"1ef"}"#, "invalid character 'f' in exponent of numeric literal"),
        (r#"{"limit":"fa3b"}"#, "invalid character '3' in literal false (expecting 'l')"),
        (r#"{"limit":"true"}"#, "json: cannot unmarshal bool into Go value of type int64"),
        (r#"{"key":["a,b"]}"#, "json: cannot unmarshal string into Go value of type uint8"),
        (r#"{"limit":true,"key":1}"#, "json: cannot unmarshal number into Go value of type []uint8"),
        (r#""x""#, "json: cannot unmarshal string into Go value of type map[string]json.RawMessage"),
        ("-1 ", "json: cannot unmarshal number into Go value of type map[string]json.RawMessage"),
        ("true false", "json: cannot unmarshal bool into Go value of type map[string]json.RawMessage"),
        (r#"{"limit":1.5}"#, "json: cannot unmarshal number 1.5 into Go value of type int64"),
        (r#"{"limit":1e18}"#, "json: cannot unmarshal number 1e18 into Go value of type int64"),
        (
            r#"{"limit":9223372036854775808}"#,
            "json: cannot unmarshal number 9223372036854775808 into Go value of type int64",
        ),
        (r#"{"limit":true}"#, "json: cannot unmarshal bool into Go value of type int64"),
        (r#"{"serializable":"true"}"#, "json: cannot unmarshal string into Go value of type bool"),
        (r#"{"sort_order":"NOPE"}"#, r#"unknown value "\"NOPE\"" for enum etcdserverpb.RangeRequest.SortOrder"#),
    ] {
        assert_eq!(range(json).unwrap_err(), expected, "{json}");
    }
    let failure = message::<pb::TxnRequest>("/kv/txn", r#"{"success":{}}"#).unwrap_err();
    assert_eq!(failure, "json: cannot unmarshal object into Go value of type []json.RawMessage");
    let failure = message::<pb::LeaseGrantRequest>("/lease/grant", r#"{"TTL":[]}"#).unwrap_err();
    assert_eq!(failure, "json: cannot unmarshal array into Go value of type int64");
}

#[test]
fn invalid_syntax_is_reported_before_invalid_values() {
    for (json, expected) in [
        ("", "unexpected EOF"),
        (r#"{"a""#, "unexpected EOF"),
        ("[1,", "unexpected EOF"),
        (r#""abc"#, "unexpected EOF"),
        ("-", "unexpected EOF"),
        ("{\"limit\":true,\n\"key\":Zm9v}", "invalid character 'Z' looking for beginning of value"),
        ("{key:1}", "invalid character 'k' looking for beginning of object key string"),
        (r#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
        ("[1,]", "invalid character ']' looking for beginning of value"),
        (r#""\x""#, "invalid character 'x' in string escape code"),
        ("trux", "invalid character 'x' in literal true (expecting 'e')"),
        ("é", "invalid character 'Ã' looking for beginning of value"),
        ("'a'", r"invalid character '\'' looking for beginning of value"),
        (r#"{"a" 1}"#, "expected `:` at line 1 column 6"),
        (r#"{"a":1 "b"}"#, "expected `,` or `}` at line 1 column 8"),
        ("[1 2]", "expected `,` or `]` at line 1 column 4"),
        (r#""\u12g4""#, "invalid escape at line 1 column 7"),
    ] {
        assert_eq!(range(json).unwrap_err(), expected, "{json}");
    }
    assert!(range("{\"a\":\"a\nb\"}").unwrap_err().starts_with("control character"));
}

#[test]
fn a_duplicate_field_replaces_the_earlier_value() {
    for (json, same) in [
        (r#"{"key":1,"key":"YQ=="} x"#, r#"{"key":"YQ=="}"#),
        (r#"{"key":"YQ==","k\u0065y":null}"#, "{}"),
        (r#"{"rangeEnd":"YQ==","range_end":1}"#, r#"{"range_end":"YQ=="}"#),
    ] {
        assert_eq!(range(json).unwrap(), range(same).unwrap(), "{json}");
    }
    let json = r#"{"success":[1,{}],"success":{"a":1},"success":[null],"compare":[{"version":null}],"failure":null}"#;
    let expected = pb::TxnRequest {
        compare: vec![pb::Compare::default()],
        success: vec![pb::RequestOp::default()],
        failure: vec![],
    };
    assert_eq!(message("/kv/txn", json), Ok(expected));
}

#[test]
fn strings_are_unescaped_as_in_go() {
    for (text, expected) in [
        (&br#"a\n\t\"\\\/"#[..], "a\n\t\"\\/"),
        (br"\u00e9\ud834\udd1e\ud834x\udd1e\ud7ff", "é𝄞\u{fffd}x\u{fffd}\u{d7ff}"),
        (b"a\xff", "a\u{fffd}"),
        (b"", ""),
    ] {
        let json = [br#"{"\ud834":"\ud834","name":""#, text, br#""}"#].concat();
        assert_eq!(message::<pb::AuthUserGetRequest>("/auth/user/get", json).unwrap().name, expected);
    }
}

#[test]
fn nesting_is_limited() {
    let descriptor = routes::find("/kv/txn").unwrap().method.input();
    let nested = |levels: usize| {
        let json = format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(levels), "}]}".repeat(levels));
        decode::message(descriptor.clone(), json.as_bytes()).map_err(|error| error.to_string())
    };
    let expected = (0..99).fold(pb::TxnRequest::default(), |inner, _| {
        let request = Some(pb::request_op::Request::RequestTxn(inner));
        pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() }
    });
    assert_eq!(nested(99), Ok(expected.encode_to_vec()));
    assert_eq!(nested(100).unwrap_err(), "exceeded max depth");
    assert_eq!(range(&format!(r#"{{"unknown":{}"#, "[".repeat(100_000))).unwrap_err(), "exceeded max depth");
}

#[test]
fn a_stream_error_has_gos_escapes() {
    let line = reply::error_line(&Status::not_found("\"\\/\u{8}\u{c}\r\t\u{1}\u{7f}&é\u{2028}"));
    let message = "\\\"\\\\/\\u0008\\u000c\\r\\t\\u0001\u{7f}\\u0026é\\u2028";
    let fields = format!(r#""grpc_code":5,"http_code":404,"message":"{message}","http_status":"Not Found","code":5"#);
    assert_eq!(line, format!("{{\"error\":{{{fields}}}}}\n"));
}

#[test]
fn responses_are_encoded_as_in_etcd() {
    let header = pb::ResponseHeader { cluster_id: u64::MAX, member_id: 1, revision: -1, raft_term: 0, leader_id: 1 };
    let kv =
        |key: &'static str| quorate_proto::mvccpb::KeyValue { key: key.into(), mod_revision: 5, ..Default::default() };
    let response =
        pb::RangeResponse { header: Some(header), kvs: vec![kv("foo"), kv("a")], more: true, ..Default::default() };
    assert_eq!(
        to_json("/kv/range", &response),
        r#"{"header":{"cluster_id":"18446744073709551615","member_id":"1","revision":"-1"},"#.to_owned()
            + r#""kvs":[{"key":"Zm9v","mod_revision":"5"},{"key":"YQ==","mod_revision":"5"}],"more":true}"#
    );
    let member =
        pb::Member { id: 7, name: "a<b>\n".into(), peer_urls: vec!["x".into(), "y".into()], ..Default::default() };
    let response = pb::MemberListResponse { header: None, members: vec![member] };
    assert_eq!(
        to_json("/cluster/member/list", &response),
        r#"{"members":[{"ID":"7","name":"a\u003cb\u003e\n","peerURLs":["x","y"]}]}"#
    );
    let alarm = pb::AlarmMember { member_id: 0, alarm: 1 };
    let response = pb::AlarmResponse { header: None, alarms: vec![alarm, pb::AlarmMember::default()] };
    assert_eq!(to_json("/maintenance/alarm", &response), r#"{"alarms":[{"alarm":"NOSPACE"},{}]}"#);
    assert_eq!(to_json("/kv/put", &pb::PutResponse::default()), "{}");
}

#[test]
fn prefixed_headers_and_the_token_become_metadata() {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-metadata-hasleader", HeaderValue::from_static("true"));
    headers.insert("authorization", HeaderValue::from_static("Bearer x"));
    headers.insert("hasleader", HeaderValue::from_static("false"));
    headers.insert("grpc-timeout", HeaderValue::from_static("5S"));
    let forwarded = metadata(&headers).unwrap();
    let value = |name: &str| forwarded.get(name).map(|value| value.to_str().unwrap());
    assert_eq!(forwarded.len(), 4, "{forwarded:?}");
    assert_eq!((value("hasleader"), value("authorization")), (Some("true"), Some("Bearer x")));
    assert_eq!((value("grpc-timeout"), value("grpcgateway-accept")), (Some("5S"), Some("*/*")));
    headers.insert("grpc-timeout", HeaderValue::from_static("nope"));
    assert_eq!(metadata(&headers).unwrap_err().message(), "invalid grpc-timeout: nope");
}
