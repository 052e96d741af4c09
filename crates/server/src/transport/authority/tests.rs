use crate::transport::frame::{FLAG_PADDED, FLAG_PRIORITY, PREFACE, TYPE_CONTINUATION, TYPE_HEADERS};
use crate::transport::huffman::CODES;
use crate::transport::inbound::InboundFilter;
use http::Request;
use proptest::prelude::*;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, ReadBuf};

const END_HEADERS: u8 = 0x4;
const SETTINGS: u8 = 4;
const DATA: u8 = 0;

/// What etcdctl 3.4.23 sends for `endpoint status` of `http://127.0.0.1:24002`.
const STATUS_OF_HTTP: &str = "\
    8386459760a924882d9dcb6571afa066a925a87510ac6e48d36a3f41909d29aee30c044eae05c0b86e09a0005f5f8b1d75d0620d263d4c4d\
    65647a8b9acac8b4c7602bb2caecff40027465864d833505b11f40899acac8b24d494f6a7f860befbcebaf5b408d25062d495875996ee5b1\
    063d5f03332e34";
/// The same request for `unix:///tmp/cap1.sock`.
const STATUS_OF_UNIX: &str = "\
    8386459760a924882d9dcb6571afa066a925a87510ac6e48d36a3f4190b6a379b8c30c269ad820eb0ae8393aff5f8b1d75d0620d263d4c4d\
    65647a8b9acac8b4c7602bb2caecff40027465864d833505b11f40899acac8b24d494f6a7f860befbc169cb7408d25062d495875996ee5b1\
    063d5f03332e34";
/// The same from etcdctl 3.5.1, which sends the path alone.
const STATUS_OF_PATH: &str = "\
    8386459760a924882d9dcb6571afa066a925a87510ac6e48d36a3f418a6134d6c107585741c9d75f8b1d75d0620d263d4c4d65647a8a9aca\
    c8b4c7602bb2f2e040027465864d833505b11f40899acac8b24d494f6a7f860befbccbaf5b408d25062d495875996ee5b1063d5f03332e35";

fn from_hex(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> =
        hex.bytes().filter_map(|digit| (digit as char).to_digit(16)).map(|digit| digit as u8).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    let stream = if kind == SETTINGS { 0 } else { 1 };
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// A client's first bytes, up to the frames of its first request.
fn connection(frames: &[Vec<u8>]) -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, &[]), &frames.concat()].concat()
}

fn huffman_encode(text: &str) -> Vec<u8> {
    let mut bits = String::new();
    for character in text.bytes() {
        let (length, first, characters) =
            CODES.iter().find(|(.., characters)| characters.contains(&character)).expect("a character in the table");
        let index = characters.iter().position(|other| *other == character).expect("its index");
        bits.push_str(&format!("{:0width$b}", usize::from(*first) + index, width = usize::from(*length)));
    }
    while !bits.len().is_multiple_of(8) {
        bits.push('1');
    }
    (0..bits.len()).step_by(8).map(|at| u8::from_str_radix(&bits[at..at + 8], 2).expect("bits")).collect()
}

/// Encodes an HPACK string literal shorter than 127 bytes.
fn string(text: &str, huffman: bool) -> Vec<u8> {
    let text = if huffman { huffman_encode(text) } else { text.as_bytes().to_vec() };
    [vec![text.len() as u8 | u8::from(huffman) << 7], text].concat()
}

/// Builds the header block of a POST request. `field` is the first byte of the `:authority` field.
fn block(field: u8, authority: &str, huffman: bool) -> Vec<u8> {
    [vec![0x83, 0x86, 0x44], string("/a/b:c", huffman), vec![field], string(authority, huffman)].concat()
}

fn filtered_in_chunks(bytes: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let mut filter = InboundFilter::default();
    let mut output = vec![0; 2 * bytes.len()];
    let mut buf = ReadBuf::new(&mut output);
    for chunk in bytes.chunks(chunk_bytes) {
        filter.push(chunk, |_| ());
        filter.pop(&mut buf);
    }
    buf.filled().to_vec()
}

fn filtered(bytes: &[u8]) -> Vec<u8> {
    filtered_in_chunks(bytes, bytes.len())
}

/// The requests that h2 accepts from the filtered bytes.
async fn requests(bytes: &[u8]) -> Vec<Request<()>> {
    let (mut client, server) = tokio::io::duplex(1 << 16);
    client.write_all(&filtered(bytes)).await.unwrap();
    let mut connection = h2::server::handshake(server).await.unwrap();
    let mut requests = Vec::new();
    while let Ok(Some(Ok((request, _)))) = tokio::time::timeout(Duration::from_secs(1), connection.accept()).await {
        requests.push(request.map(drop));
    }
    requests
}

async fn request(bytes: &[u8]) -> Option<Request<()>> {
    requests(bytes).await.into_iter().next()
}

async fn authority(bytes: &[u8]) -> Option<String> {
    request(bytes).await.map(|request| request.uri().authority().expect("an authority").to_string())
}

fn headers(block: &[u8]) -> Vec<u8> {
    connection(&[frame(TYPE_HEADERS, END_HEADERS, block)])
}

#[tokio::test(start_paused = true)]
async fn etcdctls_authorities_become_valid() {
    for sent in [STATUS_OF_HTTP, STATUS_OF_UNIX, STATUS_OF_PATH] {
        let request = request(&headers(&from_hex(sent))).await.expect("a request");
        assert_eq!(request.uri().authority().map(|authority| authority.as_str()), Some("-"));
        assert_eq!(request.uri().path(), "/etcdserverpb.Maintenance/Status");
        assert_eq!(request.headers()["content-type"], "application/grpc");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_authorities_are_replaced_in_every_encoding() {
    let valid = ["localhost:2379", "[::1]:2379", "h"];
    let invalid = [
        "http://127.0.0.1:2379",
        "unixs:///a~b/c",
        "/run/my etcd.sock",
        "run%2Fkv.sock",
        "127.0.0.1:1,127.0.0.2:1",
        "[::1]:1,[::2]:1",
        "::1",
        "#initially=[https://a:2379;https://b:2379]",
        "a?b",
        "a@",
        "",
    ];
    for huffman in [false, true] {
        // Literals with indexing, without indexing and never indexed; each with an indexed and with a literal name.
        for name in [0x40, 0x00, 0x10]
            .into_iter()
            .flat_map(|kind| [vec![kind | 1], [vec![kind], string(":authority", huffman)].concat()])
        {
            for (text, expected) in valid.map(|text| (text, text)).into_iter().chain(invalid.map(|text| (text, "-"))) {
                let sent = headers(&[&[0x83, 0x86, 0x84][..], &name, &string(text, huffman)].concat());
                assert_eq!(authority(&sent).await.as_deref(), Some(expected), "{text} {name:?} {huffman}");
            }
        }
    }
    // Invalid UTF-8, and a backslash, whose code is not in the table.
    for value in [&b"\x02\xff\xfe"[..], b"\x83\xff\xfe\x1f"] {
        assert_eq!(authority(&headers(&[&[0x83, 0x86, 0x84, 0x41], value].concat())).await.as_deref(), Some("-"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_huffman_table_matches_h2() {
    let all: String = (b' '..=b'~').filter(|character| *character != b'\\').map(char::from).collect();
    let covered: usize = CODES.iter().map(|(.., characters)| characters.len()).sum();
    // The table also contains NUL.
    assert_eq!(covered, all.len() + 1);
    for half in [&all[..all.len() / 2], &all[all.len() / 2..]] {
        let text = format!("x{half}x");
        let block = [block(0x41, "a", true), vec![0x40], string("name", true), string(&text, true)].concat();
        let request = request(&headers(&block)).await.expect("a request");
        assert_eq!(request.headers()["name"], text.as_str());
    }
}

#[tokio::test(start_paused = true)]
async fn later_requests_can_refer_to_dynamic_table_entries() {
    let name = [vec![0x40], string("name", true), string("http://x/y", true)].concat();
    let first = [block(0x41, "http://a:1", true), name].concat();
    // An unindexed path, followed by the two newest dynamic table entries.
    let second = [&[0x83, 0x86, 0x04][..], &string("/", false), &[0xbf, 0xbe]].concat();
    let mut second = frame(TYPE_HEADERS, END_HEADERS, &second);
    // Set the next stream id.
    second[8] = 3;
    // A new value under the name of dynamic entry 63.
    let third = [&[0x83, 0x86, 0x84, 0x0f, 0x30][..], &string("/other", true), &[0xbe]].concat();
    let mut third = frame(TYPE_HEADERS, END_HEADERS, &third);
    third[8] = 5;
    let requests = requests(&connection(&[frame(TYPE_HEADERS, END_HEADERS, &first), second, third])).await;
    assert_eq!(requests.len(), 3);
    for request in requests {
        assert_eq!(request.uri().authority().map(|authority| authority.as_str()), Some("-"));
        assert_eq!(request.headers()["name"], "http://x/y");
    }
}

/// A request with padding, priority, continuations, a resized table, long strings, and bodies that look like headers.
fn complex_requests(authority: &str) -> Vec<u8> {
    let long = "/".repeat(300);
    let long = [&[0x00, 0x04][..], b"name", &[0x7f, 0xad, 0x01], long.as_bytes()].concat();
    let block =
        [vec![0x20], block(0x11, authority, true), long.clone(), vec![0x0f, 0x2b, 0x02], b"//".to_vec()].concat();
    let (start, rest) = block.split_at(1);
    let (middle, end) = rest.split_at(rest.len() - 12);
    let first = [&[4][..], &[0, 0, 0, 0, 15], start, &[0x41, 4, b'/', b'/']].concat();
    let body = [&[3, 0x41, 9][..], b"http://a/"].concat();
    let mut next = frame(TYPE_HEADERS, END_HEADERS, &self::block(0x41, authority, false));
    next[8] = 3;
    connection(&[
        frame(TYPE_HEADERS, FLAG_PADDED | FLAG_PRIORITY, &first),
        frame(TYPE_CONTINUATION, 0, middle),
        frame(TYPE_CONTINUATION, 0, &[]),
        frame(TYPE_CONTINUATION, END_HEADERS, end),
        frame(DATA, FLAG_PADDED, &body),
        next,
    ])
}

#[tokio::test(start_paused = true)]
async fn only_invalid_authorities_change_wherever_reads_are_split() {
    let valid = complex_requests("a:1");
    let invalid = complex_requests("http://127.0.0.1:2379/");
    for chunk_bytes in 1..invalid.len() {
        assert_eq!(filtered_in_chunks(&valid, chunk_bytes), valid);
        assert_eq!(filtered_in_chunks(&invalid, chunk_bytes), filtered(&invalid));
    }
    let requests = requests(&invalid).await;
    assert_eq!(requests.iter().map(|request| request.uri().to_string()).collect::<Vec<_>>(), ["http://-/a/b:c"; 2]);
    assert_eq!(requests[0].headers()["name"], "/".repeat(300));
}

#[tokio::test(start_paused = true)]
async fn a_rewritten_block_may_span_frames() {
    let field = [vec![0], string("name", false), string(&"x".repeat(100), false)].concat();
    let block = [block(0x41, "/", false), field.repeat(200)].concat();
    let (first, second) = block.split_at(block.len() / 2);
    let sent = connection(&[frame(TYPE_HEADERS, 0, first), frame(TYPE_CONTINUATION, END_HEADERS, second)]);
    assert_eq!(request(&sent).await.unwrap().headers().len(), 200);
}

#[test]
fn an_endless_block_is_not_withheld() {
    let sent = connection(&[frame(TYPE_HEADERS, 0, &[0x83]), frame(TYPE_CONTINUATION, 0, &[0x86]).repeat(8)]);
    assert_eq!(filtered(&sent), sent);
}

#[test]
fn a_block_with_an_overlong_integer_is_unchanged() {
    for start in [&[0xff, 0xff, 0xff, 0xff, 0xff][..], &[0x41, 0x7f, 0xff, 0xff, 0xff, 0xff]] {
        let sent = headers(&[start, &[0xff; 40], &[0x41, 8], b"http://a"].concat());
        assert_eq!(filtered(&sent), sent);
        // The next block is still rewritten.
        let next = frame(TYPE_HEADERS, END_HEADERS, &block(0x41, "http://a", false));
        let expected = frame(TYPE_HEADERS, END_HEADERS, &block(0x41, "-", false));
        assert_eq!(filtered(&[&sent[..], &next].concat()), [sent, expected].concat());
    }
}

proptest! {
    /// Arbitrary input never panics, and the output does not depend on how it is split.
    #[test]
    fn arbitrary_input_is_filtered_consistently(
        frames in proptest::collection::vec(
            (0_u8..10, any::<u8>(), proptest::collection::vec(any::<u8>(), 0..60)),
            0..6,
        ),
        length_error in 0_u8..4,
        split in any::<proptest::sample::Index>(),
    ) {
        let frames: Vec<_> = frames
            .iter()
            .map(|(kind, flags, payload)| {
                let mut frame = frame(*kind, *flags, payload);
                frame[2] = frame[2].wrapping_add(length_error);
                frame
            })
            .collect();
        let sent = connection(&frames);
        prop_assert_eq!(filtered_in_chunks(&sent, 1 + split.index(sent.len())), filtered(&sent));
    }
}
