//! The output of cqlsh's `COPY TO`.

use expect_test::expect;
use quorate_transfer::Backslashes;
use quorate_transfer::ImportFormat::Cassandra;

use crate::{import, import_every_form, options, records};

/// One table as cqlsh writes it on Python 3.9, and on Python 3.10.
const ESCAPED_ONCE: &str = r#"id,text,tags
1,say \"hi\",
2,"a, \"b\"","{'x', 'y'}"
3,"one\ntwo\x00",0x00ff
4,"C:\\new\\",True
"#;
const ESCAPED_TWICE: &str = r#"id,text,tags
1,say \"hi\",
2,"a, \"b\"","{'x', 'y'}"
3,one\\ntwo\\x00,0x00ff
4,C:\\\\new\\\\,True
"#;

#[test]
fn both_kinds_of_escaping_give_the_stored_text() {
    let mut double = options(Cassandra, "id");
    double.backslashes = Some(Backslashes::Double);
    let twice = import_every_form(ESCAPED_TWICE, &double);
    expect![[r#"
        1 = {"id":"1","text":"say \"hi\"","tags":null}
        2 = {"id":"2","text":"a, \"b\"","tags":"{'x', 'y'}"}
        3 = {"id":"3","text":"one\ntwo\u0000","tags":"0x00ff"}
        4 = {"id":"4","text":"C:\\new\\","tags":"True"}
    "#]]
    .assert_eq(&twice);
    assert_eq!(import_every_form(ESCAPED_ONCE, &options(Cassandra, "id")).lines().collect::<Vec<_>>(), records(&twice));
}

#[test]
fn a_doubled_backslash_is_ambiguous_until_another_escape_or_the_option_decides() {
    let mut options = options(Cassandra, "id");
    let plan = "id\na\\\\nb\nPlan B:\\\\nwait\n";
    expect![[r#"
        f, line 2: ambiguous backslashes: cqlsh escapes them once or twice, and this file fits both;
          pass --backslashes double if cqlsh ran on Python 3.10 or later, otherwise --backslashes single
    "#]]
    .assert_eq(&import(plan, &options));
    assert!(import(ESCAPED_TWICE, &options).starts_with("f, line 4: ambiguous backslashes"));
    assert_eq!(import("id\nC:\\\\temp\\\\", &options), "C:\\temp\\ = {\"id\":\"C:\\\\temp\\\\\"}\n");
    options.backslashes = Some(Backslashes::Double);
    assert!(import(plan, &options).contains(r#"{"id":"Plan B:\nwait"}"#));
    options.backslashes = Some(Backslashes::Single);
    assert_eq!(import("id\na\\\\nb\n", &options), "a\\nb = {\"id\":\"a\\\\nb\"}\n");
}

#[test]
fn quotes_that_a_spreadsheet_doubled_are_accepted() {
    assert_eq!(
        import("id,a\n1,\"x \"\"y\"\"\"\n", &options(Cassandra, "id")),
        "1 = {\"id\":\"1\",\"a\":\"x \\\"y\\\"\"}\n"
    );
}

#[test]
fn a_file_without_a_header_needs_column_names() {
    let mut options = options(Cassandra, "day,id");
    expect![[r#"
        f, line 1: found no header with "day" and "id" (the file starts with "1,mon");
          export WITH HEADER = true, or name the columns with --columns
    "#]]
    .assert_eq(&import("1,mon\n2,tue\n", &options));
    options.columns = vec!["id".to_owned(), "day".to_owned()];
    let expected = "mon/1 = {\"id\":\"1\",\"day\":\"mon\"}\n";
    for text in ["1,mon\r\n", "1|mon\n", "ID;Day\n1;mon\n"] {
        assert_eq!(import(text, &options), expected, "{text:?}");
    }
    expect![[r#"
        f, line 1: ambiguous separator: both ',' and '|' fit;
          choose one with --delimiter
    "#]]
    .assert_eq(&import("1,a|b\n", &options));
}
