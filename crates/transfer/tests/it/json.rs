//! JSON Lines and the output of `mongoexport`.

use expect_test::expect;
use quorate_transfer::ImportFormat::{JsonLines, MongoDb};

use crate::{import, import_every_form, options};

const FIRST: &str = r#"{"id":123456789012345678901234567890,"z":1.10,"a":[1e999,{"b":"x \" }"}]}"#;
const SECOND: &str = r#"{"id":"007","name":"Zoë"}"#;

#[test]
fn records_keep_their_digits_and_order_in_any_layout() {
    let expected = format!("123456789012345678901234567890 = {FIRST}\n007 = {SECOND}\n");
    let pretty = |json: &str| json.replace("{\"", "{\n  \"").replace(",\"", ",\n  \"").replace(",{", ",\n{");
    for text in [
        format!("{FIRST}\n{SECOND}\n"),
        format!("[{FIRST},{SECOND}]\n"),
        format!("[\n{},\n{}\n]\n", pretty(FIRST), pretty(SECOND)),
        format!("{}\n{}\n", pretty(FIRST), pretty(SECOND)),
        format!("{FIRST}\n\u{feff}{SECOND}\n"),
    ] {
        assert_eq!(import_every_form(&text, &options(JsonLines, "id")), expected, "{text}");
    }
}

#[test]
fn an_array_may_be_longer_than_any_buffer() {
    let records: Vec<String> =
        (0..9000).map(|id| format!(r#"{{"id":{id},"text":"é\\\"{}"}}"#, "x".repeat(40))).collect();
    let expected: String = records.iter().enumerate().map(|(id, json)| format!("{id} = {json}\n")).collect();
    assert!(import(format!("[{}]", records.join(",")), &options(JsonLines, "id")) == expected);
}

#[test]
fn key_fields_may_be_nested_or_in_another_case() {
    let text = r#"{"a":{"b":{"c":1}},"x.y":true,"ID":"k"}"#;
    assert_eq!(import(text, &options(JsonLines, "a.b.c,x.y,id")), format!("1/true/k = {text}\n"));
}

#[test]
fn every_bad_record_is_reported_with_its_line() {
    let text = r#"{"id":1}
{"id":"1"}
{"name":"a"}
{"id":null}
{"id":""}
{"id":[1]}
{"id":{"a":1}}
{"id":2,"id":3}
{"Id":2,"ID":3}
{"id":4,
{"id":"five
not json
{"id":007}
{
  "id": 6,
  "a": nope
}
{"id":7
"#;
    expect![[r#"
        f, line 2: duplicate key "1", first used at f, line 1
        f, line 3: key field "id" is missing;
          the record has "name"
        f, line 4: key field "id" is null
        f, line 5: key field "id" is empty
        f, line 6: key field "id" is an array
        f, line 7: key field "id" is an object with "a";
          name a field as id.NAME
        f, line 8: duplicate field "id"
        f, line 9: key field "id" is ambiguous: it matches "Id" and "ID"
        f, line 10: invalid JSON: the record is incomplete
        f, line 11: invalid JSON: the line ends inside a string
        f, line 12: expected a JSON object
        f, line 13: invalid JSON: invalid number
        f, line 16: invalid JSON: expected ident
        f, line 18: invalid JSON: the record is incomplete
    "#]]
    .assert_eq(&import(text, &options(JsonLines, "id")));
}

#[test]
fn problems_in_an_array_name_the_element() {
    let files = [r#"[{"id":1},{"id":2},{"id":1}]"#, r#"[{"id":1},2]"#, "[\n{\"id\":1},\n", "[\n{\"id\":1},\n{\"id\""];
    expect![[r#"
        f, line 1 (array element 3): duplicate key "1", first used at f, line 1 (array element 1)
        f, line 1: expected a JSON object as array element 2
        f, line 1: the array has no closing "]";
          the file is truncated
        f, line 3: invalid JSON: the record is incomplete
    "#]]
    .assert_eq(&files.map(|text| import(text, &options(JsonLines, "id"))).concat());
}

#[test]
fn relaxed_and_canonical_mongodb_values_give_the_same_key() {
    let uuid = "00112233-4455-6677-8899-aabbccddeeff";
    for (value, key) in [
        (r#"{"$oid":"65a1b2c3d4e5f60718293a4b"}"#, "65a1b2c3d4e5f60718293a4b"),
        ("9007199254740993", "9007199254740993"),
        (r#"{"$numberLong":"9007199254740993"}"#, "9007199254740993"),
        (r#"{"$numberInt":"-1"}"#, "-1"),
        (r#"{"$numberDouble":"1.0"}"#, "1.0"),
        (r#"{"$numberDecimal":"0.10"}"#, "0.10"),
        (r#"{"$date":"2024-01-02T03:04:05.67Z"}"#, "2024-01-02T03:04:05.67Z"),
        (r#"{"$date":{"$numberLong":"1704164645670"}}"#, "2024-01-02T03:04:05.67Z"),
        (r#"{"$date":"2024-01-02T03:04:05.670Z"}"#, "2024-01-02T03:04:05.67Z"),
        (r#"{"$date":"2024-01-02T03:04:00.000Z"}"#, "2024-01-02T03:04:00Z"),
        (r#"{"$date":"2024-01-02T03:04:00Z"}"#, "2024-01-02T03:04:00Z"),
        (r#"{"$date":1704164640000}"#, "2024-01-02T03:04:00Z"),
        (r#"{"$date":{"$numberLong":"-1"}}"#, "1969-12-31T23:59:59.999Z"),
        (r#"{"$date":{"$numberLong":"9223372036854775807"}}"#, "9223372036854775807"),
        (r#"{"$binary":{"base64":"ABEiM0RVZneImaq7zN3u/w==","subType":"04"}}"#, uuid),
        (r#"{"$binary":"ABEiM0RVZneImaq7zN3u/w==","$type":"04"}"#, uuid),
        (r#"{"$binary":{"base64":"AP8=","subType":"00"}}"#, "AP8="),
        (r#"{"$timestamp":{"t":5,"i":6}}"#, "5.6"),
    ] {
        let document = format!(r#"{{"_id":{value}}}"#);
        assert_eq!(import(&document, &options(MongoDb, "")), format!("{key} = {document}\n"));
    }
}

#[test]
fn a_compound_id_needs_its_fields_named() {
    let document = r#"{"_id":{"shop":"a","n":{"$numberInt":"1"}}}"#;
    expect![[r#"
        f, line 1: key field "_id" is an object with "shop", "n";
          name a field as _id.NAME
    "#]]
    .assert_eq(&import(document, &options(MongoDb, "")));
    assert_eq!(import(document, &options(MongoDb, "_id.shop,_id.n")), format!("a/1 = {document}\n"));
}
