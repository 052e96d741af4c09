//! Turns the bytes of a file into UTF-8 text: decompresses gzip, removes a byte order mark and converts the encoding.
//!
//! Invalid input is an error, never a replacement character. UTF-8 passes through unchecked, and the readers validate
//! each record, so that they can report its line and continue.

use std::io::{self, BufRead, BufReader, Chain, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use flate2::read::MultiGzDecoder;

use crate::error::Stop;

const BUFFER_BYTES: usize = 64 << 10;

/// How much text is available for detecting the format and the header.
const SAMPLE_BYTES: u64 = 256 << 10;

pub(crate) const NOT_UTF8: &str =
    "the text is not valid UTF-8; name the file's encoding with --encoding, such as --encoding windows-1252";

/// UTF-16 would often pass as UTF-8, with a zero byte beside each character.
const HAS_ZERO_BYTES: &str = "the text has zero bytes, as UTF-16 without a byte order mark does; name the file's \
                              encoding with --encoding utf-16le, utf-16be or utf-8";

/// The signatures of files that users may mistake for supported ones.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "this is a zip archive or a workbook; unpack it, or save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "this is an Excel workbook; save the sheet as CSV"),
    (b"\x28\xb5\x2f\xfd", "this file is compressed with zstd; decompress it first"),
    (b"\xfd7zXZ", "this file is compressed with xz; decompress it first"),
    (b"\xff\xfe\0\0", "UTF-32 is not supported; convert the file to UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32 is not supported; convert the file to UTF-8"),
];

type Bytes<'a> = Box<dyn Read + 'a>;

/// The text of a file.
pub(crate) struct Text<'a> {
    /// The start of the text.
    pub sample: Vec<u8>,
    /// All of the text, including the sample.
    pub reader: BufReader<Chain<Cursor<Vec<u8>>, Bytes<'a>>>,
}

impl<'a> Text<'a> {
    pub fn open(file: impl Read + 'a, encoding: Option<&'static Encoding>) -> Result<Self, Stop> {
        let mut rest = decode(Box::new(file), encoding).map_err(|error| Stop::at(1, error))?;
        let mut sample = Vec::new();
        if let Err(error) = rest.by_ref().take(SAMPLE_BYTES).read_to_end(&mut sample) {
            return Err(Stop::at(1 + count_newlines(&sample), error));
        }
        let reader = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(sample.clone()).chain(rest));
        Ok(Text { sample, reader })
    }
}

pub(crate) fn count_newlines(bytes: &[u8]) -> u64 {
    bytes.iter().filter(|byte| **byte == b'\n').count() as u64
}

fn decode<'a>(file: Bytes<'a>, encoding: Option<&'static Encoding>) -> io::Result<Bytes<'a>> {
    let (mut start, mut file) = peek(file)?;
    if start.starts_with(b"\x1f\x8b") {
        (start, file) = peek(Box::new(Gunzip(MultiGzDecoder::new(file))))?;
    }
    if let Some((_, message)) = UNSUPPORTED.iter().find(|(signature, _)| start.starts_with(signature)) {
        return Err(io::Error::other(*message));
    }
    let (encoding, bom_bytes) = match (Encoding::for_bom(&start), encoding) {
        (Some(marked), _) => marked,
        (None, Some(named)) => (named, 0),
        (None, None) if start.contains(&0) => return Err(io::Error::other(HAS_ZERO_BYTES)),
        (None, None) => (UTF_8, 0),
    };
    file.read_exact(&mut [0; 3][..bom_bytes])?;
    if encoding == UTF_8 {
        return Ok(file);
    }
    Ok(Box::new(Transcoder {
        source: BufReader::with_capacity(BUFFER_BYTES, file),
        decoder: encoding.new_decoder_without_bom_handling(),
        decoded: Cursor::default(),
        state: State::Decoding,
    }))
}

/// Returns the first bytes of a stream, and the whole stream.
fn peek(mut stream: Bytes<'_>) -> io::Result<(Vec<u8>, Bytes<'_>)> {
    let mut start = Vec::new();
    stream.by_ref().take(512).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(stream))))
}

/// Names gzip in the decoder's errors.
struct Gunzip<R>(MultiGzDecoder<R>);

impl<R: Read> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other("the gzip data is truncated"),
            ErrorKind::InvalidInput | ErrorKind::InvalidData => {
                io::Error::other(format!("the gzip data is corrupt: {error}"))
            }
            _ => error,
        })
    }
}

enum State {
    Decoding,
    /// The error follows the text that is already decoded, so the reader reaches the line that has it.
    Malformed,
    Finished,
}

struct Transcoder<R> {
    source: R,
    decoder: Decoder,
    decoded: Cursor<Vec<u8>>,
    state: State,
}

impl<R: BufRead> Transcoder<R> {
    fn refill(&mut self) -> io::Result<()> {
        let input = self.source.fill_buf()?;
        let mut output = vec![0; BUFFER_BYTES];
        let is_last = input.is_empty();
        let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(input, &mut output, is_last);
        self.source.consume(read);
        output.truncate(written);
        self.decoded = Cursor::new(output);
        self.state = match result {
            DecoderResult::Malformed(..) => State::Malformed,
            DecoderResult::InputEmpty if is_last => State::Finished,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => State::Decoding,
        };
        Ok(())
    }
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty() {
            match self.state {
                State::Decoding => self.refill()?,
                State::Finished => break,
                State::Malformed => {
                    return Err(io::Error::other(format!("the text is not valid {}", self.decoder.encoding().name())));
                }
            }
        }
        self.decoded.read(buffer)
    }
}
