//! Plain CSV.

use expect_test::expect;
use quorate_transfer::ImportFormat::Csv;
use quorate_transfer::{Quotes, TotalRow};

use crate::{import, import_every_form, options, records};

const CLEAN: &str = "id,name,note\n007,Zoë,\"a, \"\"b\"\"\nc\"\n12345678901234567890123,,\\n\n";

#[test]
fn cells_become_strings() {
    let mut options = options(Csv, "id");
    options.prefix = b"p/".to_vec();
    expect![[r#"
        p/007 = {"id":"007","name":"Zoë","note":"a, \"b\"\nc"}
        p/12345678901234567890123 = {"id":"12345678901234567890123","name":"","note":"\\n"}
    "#]]
    .assert_eq(&import_every_form(CLEAN, &options));
}

#[test]
fn tables_as_people_save_them_give_the_same_records() {
    let clean = "id,name,city\n01,Ann,\"Rome, IT\"\n02,Bob,Oslo\n";
    let expected = import(clean, &options(Csv, "id"));
    assert_eq!(records(&expected).len(), 2);
    for variant in [
        "id;name;city\n01;Ann;Rome, IT\n02;Bob;Oslo\n",
        "id\tname\tcity\n01\tAnn\tRome, IT\n02\tBob\tOslo\n",
        "id|name|city\n01|Ann|Rome, IT\n02|Bob|Oslo\n",
        "sep=:\nid:name:city\n01:Ann:Rome, IT\n02:Bob:Oslo\n",
        "\"id\",\"name\",\"city\"\n\"01\",\"Ann\",\"Rome, IT\"\n\"02\",\"Bob\",\"Oslo\"\n",
        "id, name, city\n01, Ann, \"Rome, IT\"\n02, Bob, Oslo\n",
        "id,name,city  \n01,Ann,\"Rome, IT\"  \n02,Bob,Oslo  \n",
        "id,name,city,\n01,Ann,\"Rome, IT\",\n02,Bob,Oslo,\n",
        ",id,name,,city\n,01,Ann,,\"Rome, IT\"\n,02,Bob,,Oslo\n",
        "id,name,city\n\n01,Ann,\"Rome, IT\"\n,,\n  \n02,Bob,Oslo\n,,\n",
        ",id,name,city\n0,01,Ann,\"Rome, IT\"\n1,02,Bob,Oslo\n",
        "\"\",\"id\",\"name\",\"city\"\n\"1\",\"01\",\"Ann\",\"Rome, IT\"\n\"2\",\"02\",\"Bob\",\"Oslo\"\n",
        &clean.replace('\n', "\r"),
        &clean.replacen('\n', "\r\n", 2),
        &clean.replace("id,name,city", "ID,NAME,CITY"),
        &clean.replace("id,name,city", " Id ,Name ,City"),
        &format!("Customers\n{clean}"),
        &format!("Customers, all regions, by id\n{clean}"),
        &format!("\"Customers of 2024\nid\n\n{clean}"),
        &format!("Customers,,\nid,report 7,\nCreated,2024-01-02,\n,,\n{clean}"),
    ] {
        assert_eq!(records(&import(variant, &options(Csv, "id"))), records(&expected), "{variant:?}");
    }
}

#[test]
fn names_keep_their_case_if_the_key_matches_exactly() {
    assert_eq!(import("Id,Name\n1,a\n", &options(Csv, "Id")), "1 = {\"Id\":\"1\",\"Name\":\"a\"}\n");
    assert_eq!(import("ID,firstName\n1,a\n", &options(Csv, "id")), "1 = {\"id\":\"1\",\"firstName\":\"a\"}\n");
}

#[test]
fn spaces_in_cells_are_data() {
    assert_eq!(import("id,a\n1, b \n", &options(Csv, "id")), "1 = {\"id\":\"1\",\"a\":\" b \"}\n");
}

#[test]
fn skipped_text_is_reported() {
    expect![[r#"
        warning: f, line 3: using this line as the header and skipping the text above
        1 = {"id":"1","a":"2"}
    "#]]
    .assert_eq(&import("Title\n\nid,a\n1,2\n", &options(Csv, "id")));
}

#[test]
fn a_total_row_needs_a_decision() {
    let text = "id,n\nsum,1\nb,2\nTotal,3\n";
    let mut options = options(Csv, "id");
    let output = import(text, &options);
    assert!(output.contains("f, line 4: the last row looks like a total"), "{output}");
    for (decision, count) in [(TotalRow::Skip, 2), (TotalRow::Import, 3)] {
        options.total_row = Some(decision);
        assert_eq!(records(&import(text, &options)).len(), count);
    }
}

#[test]
fn a_total_row_is_skipped_whichever_columns_form_the_key() {
    for key in ["amount", "id,name"] {
        let mut options = options(Csv, key);
        options.total_row = Some(TotalRow::Skip);
        let output = import("id,name,amount\n1,a,5\n2,b,7\nTotal,,12\n", &options);
        assert_eq!(records(&output).len(), 2, "{output}");
    }
}

#[test]
fn every_bad_row_is_reported_with_its_line() {
    let text = b"a,b,c\n1,2,\"x\ny\"\n1,2,z\n3,4\n3,4,5,6\n,7,8\nx/y,z,1\nx,y/z,2\n\
                 5,6,\"q\"r\n7,8,\xe9\na,b,c\n9,9,\"open\n1,1,1\n";
    expect![[r#"
        f, line 4: duplicate key "1/2", first used at f, line 2
        f, line 5: expected 3 cells, but the row has 2
        f, line 6: expected 3 cells, but the row has 4
        f, line 7: key field "a" is empty
        f, line 9: duplicate key "x/y/z", first used at f, line 8;
          a key field contains "/", so different fields can give one key
        f, line 10: text follows a closing quote;
          a quote inside a quoted cell must be doubled
        f, line 11: the text is not valid UTF-8;
          name the file's encoding with --encoding, such as --encoding windows-1252
        f, line 12: this row repeats the header;
          pass the files separately instead of joining them
        f, line 13: a quote in this row is never closed
    "#]]
    .assert_eq(&import(text, &options(Csv, "a,b")));
}

#[test]
fn an_unclear_header_is_rejected() {
    let files = [
        "name,city\nAnn,Rome\n",
        "id,name,name\n1,a,b\n",
        "id,ID\n1,2\n",
        "id,a;id\n1,2;3\n",
        "1,a\n2,b\n3,id\n4,c\n",
        ",id\nx,a\n",
        "id\nSmith, John\n",
    ];
    expect![[r#"
        f, line 1: found no header with "id" (the file starts with "name,city");
          check --key, or pass --delimiter for an unusual separator, or --columns if the file has no header
        f, line 1: duplicate column "name"
        f, line 1: duplicate column: key field "id" is ambiguous between columns 1 and 2
        f, line 1: ambiguous separator: both ';' and ',' fit;
          choose one with --delimiter
        f, line 3: ambiguous header: this row names the key, but the rows above it look like data;
          pass --header-line 3 to skip them, or --columns if the file has no header
        f, line 2: column 1 has a value but no name;
          name all columns with --columns and --header-line
        f, line 2: expected 1 cells, but the row has 2
    "#]]
    .assert_eq(&files.map(|text| import(text, &options(Csv, "id"))).concat());
}

#[test]
fn options_resolve_an_unclear_header() {
    let mut chosen = options(Csv, "id");
    chosen.separator = Some(b';');
    assert_eq!(import("id,a;id\n1,2;3\n", &chosen), "3 = {\"id,a\":\"1,2\",\"id\":\"3\"}\n");

    let mut chosen = options(Csv, "id");
    chosen.header_line = Some(3);
    assert_eq!(import("1,a\n2,b\nn,id\n4,c\n", &chosen), "c = {\"n\":\"4\",\"id\":\"c\"}\n");
    chosen.header_line = Some(1);
    chosen.columns = vec!["row".to_owned(), "id".to_owned()];
    assert_eq!(import(",id\n0,a\n", &chosen), "a = {\"row\":\"0\",\"id\":\"a\"}\n");
}

#[test]
fn the_list_of_problems_is_limited() {
    let output = import(format!("id\n{}", "1\n".repeat(1000)), &options(Csv, "id"));
    assert_eq!((output.lines().count(), output.lines().last()), (101, Some("stopped after 100 problems")));
}

#[test]
fn quotes_that_may_be_text_are_rejected() {
    let merged = "id\tt\n1\t\"Open\n\n2\tDisc 12\"\n";
    let files = [merged, &merged.replace('\t', ","), "id|t\n1|\"a\"\n", "id\tt\n1\t\"a\" b\n2\t\"c\n"];
    expect![[r#"
        f, line 2: ambiguous quotes: a quoted cell joins lines that would each be a complete row;
          pass --quotes literal if quotes are part of the text, or --quotes csv if they enclose cells
        f, line 2: ambiguous quotes: a quoted cell joins lines that would each be a complete row;
          pass --quotes literal if quotes are part of the text, or --quotes csv if they enclose cells
        f, line 2: ambiguous quotes: a cell is in quotes that it does not need;
          pass --quotes literal if quotes are part of the text, or --quotes csv if they enclose cells
        f, line 2: text follows a closing quote;
          a quote inside a quoted cell must be doubled;
          if quotes are part of the text, pass --quotes literal
        f, line 3: a quote in this row is never closed;
          if quotes are part of the text, pass --quotes literal
    "#]]
    .assert_eq(&files.map(|text| import(text, &options(Csv, "id"))).concat());

    let mut chosen = options(Csv, "id");
    // A quoted header, or a row that needs its quotes, leaves one reading.
    for text in [merged.replace("id", "\"id\""), format!("{merged}3\t\"a\nb\"\n")] {
        assert!(import(&text, &chosen).starts_with("1 = "), "{text:?}");
    }
    chosen.quotes = Some(Quotes::Csv);
    assert_eq!(import(merged, &chosen), "1 = {\"id\":\"1\",\"t\":\"Open\\n\\n2\\tDisc 12\"}\n");
    chosen.quotes = Some(Quotes::Literal);
    expect![[r#"
        1 = {"id":"1","t":"\"Open"}
        2 = {"id":"2","t":"Disc 12\""}
    "#]]
    .assert_eq(&import(merged, &chosen));
}

#[test]
fn a_doubled_quote_shows_that_a_tab_separated_file_quotes_its_cells() {
    let saved_by_a_spreadsheet = "id\tt\n1\t\"a, b\"\n2\t\"12\"\" disc\"\n";
    expect![[r#"
        1 = {"id":"1","t":"a, b"}
        2 = {"id":"2","t":"12\" disc"}
    "#]]
    .assert_eq(&import(saved_by_a_spreadsheet, &options(Csv, "id")));
}

#[test]
fn an_unnamed_column_that_may_hold_ids_is_skipped_only_on_request() {
    let mut options = options(Csv, "name");
    for text in [",name\n4711,a\n", ",name\n0,a\n7,b\n"] {
        assert!(import(text, &options).contains("does not count the rows"), "{text:?}");
    }
    options.header_line = Some(1);
    options.columns = vec![String::new(), "name".to_owned()];
    assert_eq!(import(",name\n4711,a\n", &options), "a = {\"name\":\"a\"}\n");
}
