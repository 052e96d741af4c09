//! DynamoDB's export to S3, and scan responses.

use expect_test::expect;
use quorate_transfer::ImportFormat::DynamoDb;

use crate::{gzip, import, import_every_form, import_paths, options};

#[test]
fn every_attribute_type_is_unwrapped() {
    let item = r#"{"Item":{"pk":{"S":"007"},"sk":{"N":"12345678901234567890123456789012345678"},"b":{"B":"AP8="},
        "yes":{"BOOL":true},"none":{"NULL":true},"ss":{"SS":["a",""]},"ns":{"NS":["1.50","-1E+3","007"]},
        "bs":{"BS":["AA=="]},"m":{"M":{"S":{"L":[{"N":"1"},{"M":{}},{"L":[]}]}}}}}"#;
    let digits = "12345678901234567890123456789012345678";
    let first = r#""b":"AP8=","bs":["AA=="],"m":{"S":[1,{},[]]},"none":null,"ns":[1.50,-1E+3,"007"]"#;
    let second = format!(r#""pk":"007","sk":{digits},"ss":["a",""],"yes":true"#);
    assert_eq!(import_every_form(item, &options(DynamoDb, "pk,sk")), format!("007/{digits} = {{{first},{second}}}\n"));
}

#[test]
fn scans_and_exports_give_the_same_records() {
    let (a, b) = (r#"{"id":{"S":"a"},"Items":{"L":[]}}"#, r#"{"id":{"S":"b"},"Item":{"N":"1"}}"#);
    for text in [
        format!("{{\"Item\":{a}}}\n{{\"Item\":{b}}}\n"),
        format!("{a}\n{b}\n"),
        format!("[{a},{b}]"),
        format!(r#"{{"Item":{a},"remarks":"checked"}}{{"Item":{{"Item":{{"N":"1"}},"id":{{"S":"b"}}}}}}"#),
        format!("{{\n  \"Items\": [\n    {a},\n    {b}\n  ],\n  \"Count\": 2,\n  \"ConsumedCapacity\": null\n}}\n"),
        format!(r#"{{"Count":1,"Items":[{a}],"LastEvaluatedKey":{a}}}{{"Items":[{b}],"NextToken":"x"}}{{"Items":[]}}"#),
    ] {
        let expected = "a = {\"Items\":[],\"id\":\"a\"}\nb = {\"Item\":1,\"id\":\"b\"}\n";
        assert_eq!(import_every_form(&text, &options(DynamoDb, "id")), expected, "{text}");
    }
}

#[test]
fn a_scan_without_its_last_page_is_rejected() {
    let page = r#"{"Items":[{"id":{"S":"a"}}],"LastEvaluatedKey":{"id":{"S":"a"}}}"#;
    expect![[r#"
        f, line 1: this response has more pages, which are not in the input;
          add them, or pass --allow-incomplete to import only this part
    "#]]
    .assert_eq(&import(page, &options(DynamoDb, "id")));
    let mut partial = options(DynamoDb, "id");
    partial.allows_incomplete = true;
    assert_eq!(import(page, &partial), "a = {\"id\":\"a\"}\n");
}

#[test]
fn bad_items_are_reported() {
    let deep = format!("{}{{\"N\":\"1\"}}{}", "{\"L\":[".repeat(100), "]}".repeat(100));
    let attributes = [r#""plain""#, r#"{"X":"a"}"#, r#"{"N":"1,5"}"#, r#"{"N":"NaN"}"#, r#"{"SS":[1]}"#, &deep];
    let mut text = attributes.map(|json| format!("{{\"Item\":{{\"id\":{json}}}}}\n")).concat();
    text += "{\"Item\":{\"id\":{\"NULL\":true}}}\n{\"Metadata\":{\"WriteTimestampMicros\":\"1\"},\"Keys\":{}}\n";
    text += "{\"Items\":[{\"id\":{\"S\":\"a\"}}],\"Count\"";
    expect![[r#"
        f, line 1: attribute "id": expected a DynamoDB type, as in {"S": "text"}
        f, line 2: attribute "id": unknown DynamoDB type "X"
        f, line 3: attribute "id": "1,5" is not a valid value of type N
        f, line 4: attribute "id": "NaN" is not a valid value of type N
        f, line 5: attribute "id": "1" is not a valid value of type S
        f, line 6: attribute "id": nested more than 64 levels deep
        f, line 7: key field "id" is null
        f, line 8: this is an incremental export, which lists changes;
          import a full export
        f, line 9: invalid JSON: the record is incomplete
    "#]]
    .assert_eq(&import(text, &options(DynamoDb, "id")));
}

#[test]
fn an_export_directory_is_checked_against_its_manifest() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("export/data")).unwrap();
    let write = |name: &str, bytes: &[u8]| std::fs::write(dir.path().join("export").join(name), bytes).unwrap();
    let import = || import_paths(dir.path(), &["export"], &options(DynamoDb, "id"));
    write("manifest-summary.json", br#"{"itemCount":2}"#);
    for name in ["manifest-summary.md5", "manifest-files.json", "_started", ".DS_Store"] {
        write(name, b"not data");
    }
    write("data/b.json.gz", &gzip(r#"{"Item":{"id":{"N":"2"}}}"#));
    write("data/empty.json.gz", &gzip(""));
    expect![[r#"
        export/manifest-summary.json: the export has 2 items, but the files hold 1;
          download all of them
    "#]]
    .assert_eq(&import());
    write("data/a.json.gz", &gzip(r#"{"Item":{"id":{"N":"1"}}}"#));
    assert_eq!(import(), "1 = {\"id\":1}\n2 = {\"id\":2}\n");
    write("data/c.json.gz", &gzip(r#"{"Item":{"id":{"N":"1"}}}"#));
    expect![[r#"
        export/data/c.json.gz, line 1: duplicate key "1", first used at export/data/a.json.gz, line 1
    "#]]
    .assert_eq(&import());
}

#[test]
fn batch_write_requests_give_their_items() {
    let puts = r#"[{"PutRequest":{"Item":{"id":{"S":"a"}}}},{"PutRequest":{"Item":{"id":{"S":"b"}}}}]"#;
    for text in [
        format!(r#"{{"orders":{puts}}}"#),
        format!(r#"{{"Items":{puts}}}"#),
        format!(r#"{{"RequestItems":{{"orders":{puts}}},"ReturnConsumedCapacity":"NONE"}}"#),
        puts.to_owned(),
    ] {
        assert_eq!(import(&text, &options(DynamoDb, "id")), "a = {\"id\":\"a\"}\nb = {\"id\":\"b\"}\n", "{text}");
    }
    let text = format!("{{\"a\":{puts},\"b\":{puts}}}\n{}", r#"{"a":[{"DeleteRequest":{"Key":{"id":{"S":"a"}}}}]}"#);
    expect![[r#"
        f, line 1: this batch writes to the tables "a" and "b";
          split it, and import each table with its own --prefix
        f, line 2 (array element 1): this is a DeleteRequest of a batch, but an import never deletes keys
    "#]]
    .assert_eq(&import(text, &options(DynamoDb, "id")));
}
