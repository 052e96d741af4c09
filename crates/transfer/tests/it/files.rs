//! Compression, encodings and options, which all formats share.

use expect_test::expect;
use quorate_transfer::ImportFormat::{Cassandra, Csv, DynamoDb, JsonLines};
use quorate_transfer::ImportOptions;

use crate::{gzip, import, import_paths, options, utf16};

#[test]
fn a_gzip_file_cut_anywhere_is_rejected() {
    let compressed = gzip("id\n1\n2\n3\n");
    for length in 2..compressed.len() {
        let output = import(&compressed[..length], &options(Csv, "id"));
        assert!(output.starts_with("f, line ") && output.contains("gzip data is"), "{length}: {output}");
    }
}

#[test]
fn an_error_late_in_a_file_has_its_line() {
    let rows: String = (0..30_000).map(|id| format!("{id:010}\n")).collect();
    let mut bytes = utf16(&format!("\u{feff}id\n{rows}"), u16::to_le_bytes);
    bytes.extend([0x00, 0xd8, b'\n', 0]);
    assert_eq!(import(bytes, &options(Csv, "id")), "f, line 30002: the text is not valid UTF-16LE\n");
}

#[test]
fn utf16_without_a_byte_order_mark_must_be_named() {
    let text = "id\nкафе\n";
    for (name, bytes) in [("utf-16le", utf16(text, u16::to_le_bytes)), ("utf-16be", utf16(text, u16::to_be_bytes))] {
        let mut options = options(Csv, "id");
        assert!(import(&bytes, &options).contains("--encoding utf-16le, utf-16be"));
        let expected = import(text, &options);
        options.encoding = Some(name.into());
        assert_eq!(import(&bytes, &options), expected);
    }
}

#[test]
fn other_encodings_must_be_named() {
    let text = b"id\ncaf\xe9\n";
    let mut options = options(Csv, "id");
    expect![[r#"
        f, line 2: the text is not valid UTF-8;
          name the file's encoding with --encoding, such as --encoding windows-1252
    "#]]
    .assert_eq(&import(text, &options));
    options.encoding = Some("latin-1".to_owned());
    assert_eq!(import(text, &options), "café = {\"id\":\"café\"}\n");
}

#[test]
fn unusable_inputs_are_named() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("empty")).unwrap();
    std::fs::write(dir.path().join("book.xlsx"), b"PK\x03\x04").unwrap();
    let outputs = ["absent", "empty", "book.xlsx"].map(|name| import_paths(dir.path(), &[name], &options(Csv, "id")));
    expect![[r#"
        cannot read absent: No such file or directory (os error 2)
        cannot read empty: the directory has no data files
        book.xlsx, line 1: this is a zip archive or a workbook;
          unpack it, or save the sheet as CSV
    "#]]
    .assert_eq(&outputs.concat());
}

#[test]
fn an_empty_file_has_no_records() {
    for options in [ImportOptions::default(), options(Csv, "id"), options(Cassandra, "id"), options(JsonLines, "id")] {
        assert_eq!(import("", &options), "");
    }
}

#[test]
fn invalid_options_are_rejected() {
    let mut separator = options(JsonLines, "id");
    let mut encoding = options(Csv, "id");
    separator.separator = Some(b';');
    encoding.encoding = Some("klingon".to_owned());
    let all = [options(DynamoDb, ""), options(Csv, "a,,b"), options(Csv, "a,a"), separator, encoding];
    expect![[r#"
        this format needs --key FIELD[,FIELD]: name the fields of the table's primary key
        --key has an empty field name
        --key names a field twice
        --delimiter, --columns and --header-line apply only to the csv and cassandra formats
        unknown encoding "klingon";
          examples are utf-8, utf-16le, windows-1252, shift_jis
    "#]]
    .assert_eq(&all.map(|options| import("", &options)).concat());
}
