//! Quorate's own format.

use std::collections::BTreeMap;
use std::io::Write as _;

use expect_test::expect;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use quorate_transfer::{Cells, ExportFormat, ImportOptions, Lease, Output, Writer, stage};

use crate::{import, saved_forms};

type Keys = BTreeMap<Vec<u8>, (Vec<u8>, Option<Lease>)>;

const TRICKY: &[&str] = &[
    "plain",
    "42",
    "007",
    "123456789012345678",
    "1e5",
    "1/2",
    "TRUE",
    "Mar 3",
    "market",
    "=1+1",
    "+1",
    "-1",
    "@a",
    "\t=1",
    "\r=1",
    " =1",
    "a;=1",
    "'quoted",
    "\"a\",b",
    "a\r\nb\n",
    "end ",
    "\u{feff}x",
    "a\u{2028}b",
    "base64:AA==",
    "json:\"a\"",
    "key",
    "value",
    "{\"a\":1}",
    "nul\0",
    ";",
    "é",
];

fn tricky_keys() -> Keys {
    let mut keys: Keys = TRICKY.iter().map(|text| (text.as_bytes().into(), (text.as_bytes().into(), None))).collect();
    keys.insert(b"\xff".into(), (Vec::new(), Some(Lease::new(-2, 60))));
    keys.insert(b"key".into(), (b"value".into(), None));
    keys
}

fn export(keys: &Keys, format: ExportFormat) -> String {
    let mut writer = Writer::new(Vec::new(), format).unwrap();
    keys.iter().for_each(|(key, (value, lease))| writer.write(key, value, *lease).unwrap());
    String::from_utf8(writer.finish().unwrap()).unwrap()
}

fn read(bytes: impl AsRef<[u8]>) -> Keys {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let staged = stage(&[file.path().to_owned()], &ImportOptions::default(), &|_, _| {}).unwrap();
    staged.records().map(Result::unwrap).map(|(record, _)| (record.key, (record.value, record.lease))).collect()
}

fn cells(text: &str, separator: u8) -> Vec<csv::StringRecord> {
    let mut builder = csv::ReaderBuilder::new();
    let reader = builder.has_headers(false).flexible(true).delimiter(separator).from_reader(text.as_bytes());
    reader.into_records().map(Result::unwrap).collect()
}

fn has_formula(text: &str) -> bool {
    let rows = [cells(text, b','), cells(text, b';'), cells(text, b'\t')].concat();
    rows.iter().flatten().any(|cell| cell.trim_start_matches(' ').starts_with(['=', '+', '-', '@', '\t', '\r']))
}

#[test]
fn the_formats_are_stable() {
    expect![[r#"
        key,value,lease,ttl
        "json:""\t=1""","json:""\t=1""",,
        "json:""\r=1""","json:""\r=1""",,
        "json:"" =1""","json:"" =1""",,
        "'""a"",b","'""a"",b",,
        "json:""'quoted""","json:""'quoted""",,
        '+1,'+1,,
        '-1,'-1,,
        '007,'007,,
        '1/2,'1/2,,
        '123456789012345678,'123456789012345678,,
        '1e5,'1e5,,
        42,42,,
        ';,';,,
        '=1+1,'=1+1,,
        '@a,'@a,,
        'Mar 3,'Mar 3,,
        'TRUE,'TRUE,,
        "json:""a\r\nb\n""","json:""a\r\nb\n""",,
        "json:""a\u003b=1""","json:""a\u003b=1""",,
        "json:""a\u2028b""","json:""a\u2028b""",,
        "json:""base64:AA==""","json:""base64:AA==""",,
        "json:""end ""","json:""end """,,
        "json:""json:\""a\""""","json:""json:\""a\""""",,
        key,value,,
        market,market,,
        base64:bnVsAA==,base64:bnVsAA==,,
        plain,plain,,
        value,value,,
        "{""a"":1}","{""a"":1}",,
        é,é,,
        "json:""\ufeffx""","json:""\ufeffx""",,
        base64:/w==,,fffffffffffffffe,60
    "#]]
    .assert_eq(&export(&tricky_keys(), ExportFormat::Csv));
    let keys = Keys::from([
        (b"a".into(), ("x\n\u{2028}".into(), None)),
        (b"b\xff".into(), (b"\0".into(), Some(Lease::new(0x1f, 60)))),
    ]);
    expect![[r#"
        {"key":"a","value":"x\n\u2028"}
        {"key_base64":"Yv8=","value_base64":"AA==","lease":"1f","ttl":60}
    "#]]
    .assert_eq(&export(&keys, ExportFormat::JsonLines));
}

#[test]
fn an_export_survives_editors() {
    for format in [ExportFormat::JsonLines, ExportFormat::Csv] {
        let text = export(&tricky_keys(), format);
        for (name, bytes) in
            saved_forms(&text).into_iter().chain([("trailing spaces", text.replace('\n', "  \n").into())])
        {
            assert_eq!(read(bytes), tricky_keys(), "{format:?}, {name}");
        }
    }
}

#[test]
fn an_export_survives_a_spreadsheet() {
    let rows = cells(&export(&tricky_keys(), ExportFormat::Csv), b',');
    for (separator, style, removed) in [(b';', csv::QuoteStyle::Necessary, ""), (b'\t', csv::QuoteStyle::Always, "'")] {
        let mut builder = csv::WriterBuilder::new();
        builder.delimiter(separator).quote_style(style).terminator(csv::Terminator::CRLF).flexible(true);
        let mut writer = builder.from_writer(Vec::new());
        writer.write_record(["Production keys"]).unwrap();
        writer.write_record(["Key", "Value", "Lease", "TTL"]).unwrap();
        for row in &rows[1..] {
            // Some spreadsheets drop empty cells at the end of a row, or the apostrophe.
            let cells = row.iter().take(if row[2].is_empty() { 2 } else { 4 });
            writer.write_record(cells.map(|cell| cell.trim_prefix(removed))).unwrap();
        }
        assert_eq!(read(writer.into_inner().unwrap()), tricky_keys());
    }
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let pieces = vec(prop::sample::select(TRICKY), 0..4).prop_map(|pieces| pieces.concat().into_bytes());
    prop_oneof![vec(any::<u8>(), 0..8), pieces, "[-=+@'\",;|\\\\ \t\r\na1é]{0,6}".prop_map(String::into_bytes)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_restored_and_no_cell_is_a_formula(mut pairs in btree_map(bytes(), bytes(), 0..20)) {
        pairs.remove(&b""[..]);
        let keys: Keys = pairs.into_iter().map(|(key, value)| (key, (value, None))).collect();
        let csv = export(&keys, ExportFormat::Csv);
        prop_assert!(!has_formula(&csv), "{csv}");
        prop_assert_eq!(&read(csv), &keys);
        prop_assert_eq!(&read(export(&keys, ExportFormat::JsonLines)), &keys);
    }
}

#[test]
fn an_apostrophe_that_was_typed_is_kept() {
    assert_eq!(import("key,value\na,'tis\n", &ImportOptions::default()), "a = 'tis\n");
}

#[test]
fn markers_are_decoded_only_in_an_export_or_by_choice() {
    let typed = "key,value\na,base64:QUJD\nb,'007\n";
    let mut options = ImportOptions::default();
    let files = [typed, "key,value\na, 1\n", "key,value,lease,ttl\na,base64:QUJD,,\n"];
    expect![[r#"
        f, line 2: the value "base64:QUJD" is ambiguous;
          pass --cells literal to keep it as text, or --cells encoded to decode it as in an export
        f, line 3: the value "\'007" is ambiguous;
          pass --cells literal to keep it as text, or --cells encoded to decode it as in an export
        f, line 2: ambiguous spaces around a cell;
          pass --cells literal to keep them, or --cells encoded to remove them as in an export
        f, line 2: ambiguous base64: cell, which an export would not write;
          pass --cells literal to keep it as text, or --cells encoded to decode it
    "#]]
    .assert_eq(&files.map(|text| import(text, &options)).concat());
    options.cells = Some(Cells::Literal);
    assert_eq!(
        files.map(|text| import(text, &options)),
        ["a = base64:QUJD\nb = '007\n", "a =  1\n", "a = base64:QUJD\n"]
    );
    options.cells = Some(Cells::Encoded);
    assert_eq!(files.map(|text| import(text, &options)), ["a = ABC\nb = 007\n", "a = 1\n", "a = ABC\n"]);
    assert!(!import(export(&tricky_keys(), ExportFormat::Csv), &ImportOptions::default()).contains("warning"));
}

#[test]
fn an_export_survives_pandas_and_r() {
    let keys =
        Keys::from([(b"a".into(), (b"007".into(), None)), (b"b".into(), (b"x".into(), Some(Lease::new(0x1f, 60))))]);
    assert_eq!(read(",key,value,lease,ttl\n0,a,'007,,\n1,b,x,1f,60.0\n"), keys);
    assert_eq!(read("\"\",key,value,lease,ttl\n\"1\",\"a\",\"'007\",\"\",NA\n\"2\",\"b\",\"x\",\"1f\",60\n"), keys);
}

#[test]
fn a_column_of_notes_is_ignored() {
    let output = import("Remarks,ttl,lease,value,key\nchecked,,,1,a\n", &ImportOptions::default());
    assert_eq!(output, "warning: f, line 1: ignoring column \"remarks\"\na = 1\n");
}

#[test]
fn other_files_are_not_mistaken_for_exports() {
    let files = [
        "id,name\n1,a\n",
        "key,value,owner\na,b,c\n",
        "key,value,lease,ttl\n,a,,\nb,base64:!,,\nc,json:\"x,,\nd,x,zz,1\ne,x,1f,\nf\ng,cut of",
        "{\"id\":1}\n{\"key\":\"a\"}\n{\"key\":\"a\",\"value\":1}\n{\"key\":\"a\",\"key_base64\":\"AA==\"}\n",
    ];
    expect![[r#"
        f, line 1: found no header with "key" and "value" (the file starts with "id,name");
          to import a file that `quorate export` did not write, pass --key FIELD
        f, line 1: unknown column "owner";
          to import a file that `quorate export` did not write, pass --key FIELD
        f, line 2: the key is empty
        f, line 3: the value is not valid base64: Invalid symbol 33, offset 0.
        f, line 4: the value is not a valid JSON string after "json:"
        f, line 5: the lease "zz" is not a hexadecimal lease ID
        f, line 6: the ttl "" is not between 1 and 9000000000 seconds
        f, line 7: expected 4 cells, but the row has 1
        f, line 8: expected 4 cells, but the row has 2
        f, line 1: unknown field "id";
          to import a file that `quorate export` did not write, pass --key FIELD
        f, line 2: the record needs a key and a value;
          to import a file that `quorate export` did not write, pass --key FIELD
        f, line 3: the value is not a string;
          to import a file that `quorate export` did not write, pass --key FIELD
        f, line 4: the key is given twice
    "#]]
    .assert_eq(&files.map(|text| import(text, &ImportOptions::default())).concat());
}

#[test]
fn an_output_file_changes_only_on_commit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("all.jsonl.gz");
    std::fs::write(&path, "previous").unwrap();
    let write = || {
        let mut output = Output::create(&path).unwrap();
        output.write_all(export(&tricky_keys(), ExportFormat::JsonLines).as_bytes()).unwrap();
        output.flush().unwrap();
        output
    };
    drop(write());
    assert_eq!(std::fs::read(&path).unwrap(), b"previous");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    write().commit().unwrap();
    let written = std::fs::read(&path).unwrap();
    assert!(written.starts_with(b"\x1f\x8b"));
    assert_eq!(read(written), tricky_keys());
}
