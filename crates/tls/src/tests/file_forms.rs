//! Tests of the encodings and layouts that PEM files have in practice.

use crate::pem;
use crate::testing::Ca;

#[test]
fn encoding_and_layout_do_not_change_what_is_read() {
    let first = Ca::new("first");
    let second = Ca::new("second");
    let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let text = [first.pem(), second.pem(), key, first.revoke(&[]), second.revoke(&[])].concat();
    let read = |file: &[u8]| {
        (pem::certificates(file).unwrap(), pem::revocation_lists(file).unwrap(), pem::private_key(file).unwrap())
    };
    let expected = read(text.as_bytes());
    assert_eq!((expected.0.len(), expected.1.len()), (2, 2));
    for (from, to) in [
        ("\n", "\r\n"),
        ("\n", "\r"),
        ("\n", " \t\n\n    "),
        ("-----BEGIN", "\u{feff}-----BEGIN"),
        ("-----BEGIN", "0 s:CN = first\n-----BEGIN"),
        ("\n-----BEGIN", "-----BEGIN"),
        ("PRIVATE KEY", "RSA PRIVATE KEY"),
    ] {
        assert_eq!(read(text.replace(from, to).as_bytes()), expected, "{to:?}");
    }
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(read(&format!("\u{feff}{text}").encode_utf16().flat_map(encode).collect::<Vec<_>>()), expected);
        let unmarked: Vec<u8> = text.encode_utf16().flat_map(encode).collect();
        assert!(pem::certificates(&unmarked).unwrap_err().contains("UTF-16 without a byte order mark"));
    }
    assert_eq!(pem::certificates(format!("# {text}").as_bytes()).unwrap(), expected.0[1..], "commented out");
}

#[test]
fn errors_name_the_cause_without_quoting_the_key() {
    let key = rcgen::KeyPair::generate().unwrap();
    let text = key.serialize_pem();
    let secret = text.lines().nth(1).unwrap();
    for (file, cause) in [
        (key.serialize_der(), "DER"),
        (key.public_key_pem().into(), "type PUBLIC KEY"),
        (text.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "passphrase"),
        (text.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n", 1).into(), "passphrase"),
        (text.replace('\n', " ").into(), "line break"),
        (text.replace('\n', "\\n").into(), "line break"),
        (text[..100].into(), "truncated"),
        ("LS0tLS1CRUdJTi".into(), "base64 -d"),
        (Vec::new(), "empty"),
    ] {
        let error = pem::private_key(&file).unwrap_err();
        assert!(error.contains(cause) && !error.contains(secret), "{cause}: {error}");
    }
}
