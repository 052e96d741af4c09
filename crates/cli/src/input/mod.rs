//! Reads standard input and small files up to a limit, so that a wrong file fails early instead of exhausting memory.

mod confirmation;
pub(crate) mod tokenizer;

pub use confirmation::confirm;
pub(crate) use confirmation::require_confirmation;

use std::fs::File;
use std::io::{self, BufRead, IsTerminal as _, Read as _, Write as _};
use std::path::Path;

use crate::error::CliError;

/// The largest request that any server accepts. The binary asserts that the server agrees.
pub const REQUEST_BYTES_MAX: usize = 128 << 20;

/// Maximum length of a password line.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

/// The problem with a file that does not hold text.
pub(crate) const NOT_TEXT: &str = "it is not text; save it as UTF-8";

/// How much of a line an error message repeats.
const EXCERPT_BYTES_MAX: usize = 256;

/// A reader that fails with [`io::ErrorKind::FileTooLarge`] once it has read more than its limit in total.
pub(crate) struct Input<R> {
    reader: io::Take<R>,
    bytes_max: usize,
}

impl Input<io::StdinLock<'static>> {
    /// Standard input, limited to `--max-request-bytes` if that is positive, or else to the most that any server
    /// accepts.
    pub(crate) fn for_request(max_request_bytes: Option<i64>) -> Self {
        let chosen = max_request_bytes.and_then(|bytes| usize::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
        Self::new(io::stdin().lock(), chosen.unwrap_or(REQUEST_BYTES_MAX))
    }
}

impl<R: BufRead> Input<R> {
    /// Accepts up to `bytes_max` bytes from `reader`.
    pub fn new(reader: R, bytes_max: usize) -> Self {
        // One extra byte distinguishes input that just fits from input that is too large.
        Self { reader: reader.take((bytes_max as u64).saturating_add(1)), bytes_max }
    }

    /// Everything up to the end of the input.
    pub fn all(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.reader.read_to_end(&mut bytes)?;
        self.check_limit().map(|()| bytes)
    }

    /// The next line with its terminator; empty at the end of the input.
    pub(crate) fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.reader.read_until(b'\n', &mut bytes)?;
        self.check_limit().map(|()| bytes)
    }

    fn check_limit(&self) -> io::Result<()> {
        if self.reader.limit() > 0 {
            return Ok(());
        }
        let message = format!("standard input is too large: more than {} bytes", self.bytes_max);
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }
}

/// The path to open for a file argument, in which `-` stands for standard input.
pub fn file_or_stdin(path: &Path) -> &Path {
    if path.as_os_str() == "-" { Path::new("/dev/stdin") } else { path }
}

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark. The error does not name the file.
pub(crate) fn text_file(path: &Path, bytes_max: usize) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(file_or_stdin(path)).and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > bytes_max {
        return Err(format!("it is larger than {bytes_max} bytes"));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') { Err(NOT_TEXT.to_owned()) } else { Ok(text.into_owned()) }
}

/// Reads one line of standard input, without its terminator. Passwords are strings in the API, so it must be UTF-8.
pub(crate) fn password() -> io::Result<String> {
    password_from(io::stdin().lock())
}

/// Like [`password`], from any reader.
pub(crate) fn password_from(reader: impl BufRead) -> io::Result<String> {
    let line = Input::new(reader, PASSWORD_BYTES_MAX).line()?;
    let line = str::from_utf8(&line).map_err(|_| io::Error::other("it is not valid UTF-8"))?;
    Ok(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

/// Prompts for a password with echo disabled. Without a terminal, reads a line of standard input.
pub(crate) fn prompt_password(prompt: &str) -> Result<String, CliError> {
    use rustix::process::{Signal, kill_current_process_group};
    use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
    let stdin = io::stdin();
    let failed = |error: io::Error| CliError::failed(format!("cannot read the password: {error}"));
    if !stdin.is_terminal() {
        return password().map_err(failed);
    }
    let shown = tcgetattr(&stdin).map_err(|error| failed(error.into()))?;
    let mut hidden = shown.clone();
    // A signal would end the process with the echo off. Ctrl-C ends the line instead, and its signal follows below.
    let interrupt = shown.special_codes[SpecialCodeIndex::VINTR];
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(|error| failed(error.into()))?;
    let mut is_interrupted = false;
    let read = write!(io::stderr(), "{prompt}").and_then(|()| {
        let last = stdin.lock().fill_buf()?.last().copied();
        is_interrupted = last == Some(interrupt);
        if is_interrupted || last.is_none() { Ok(String::new()) } else { password() }
    });
    tcsetattr(&stdin, OptionalActions::Flush, &shown).map_err(|error| failed(error.into()))?;
    eprintln!();
    if is_interrupted {
        kill_current_process_group(Signal::INT).map_err(|error| failed(error.into()))?;
        return Err(failed(io::ErrorKind::Interrupted.into()));
    }
    read.map_err(failed)
}

/// Strips Unicode white space from both ends, and a byte order mark from the start.
pub(crate) fn trim(line: &[u8]) -> &[u8] {
    let head = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let line = &line[head.len() - head.trim_start_matches('\u{feff}').trim_start().len()..];
    let tail = line.utf8_chunks().last().filter(|chunk| chunk.invalid().is_empty()).map_or("", |chunk| chunk.valid());
    &line[..line.len() - (tail.len() - tail.trim_end().len())]
}

/// The start of some input, safe to print on a terminal.
pub(crate) fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(EXCERPT_BYTES_MAX)]);
    let text = text.replace(|c: char| c.is_control() && c != '\t', "\u{fffd}");
    if bytes.len() > EXCERPT_BYTES_MAX { text + "..." } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_inclusive_and_spans_lines() {
        assert_eq!(Input::new(&b"a\n\xff"[..], 3).all().unwrap(), b"a\n\xff");
        let mut input = Input::new(&b"a\nb\n"[..], 3);
        assert_eq!(input.line().unwrap(), b"a\n");
        assert_eq!(input.line().unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn trimming_keeps_bytes_that_are_not_utf8() {
        assert_eq!(trim(b"\xef\xbb\xbf \xa0 a \x85\xc2\xa0\r\n"), b"\xa0 a \x85");
        assert_eq!(trim(b"a \xff"), b"a \xff");
        assert_eq!(trim(b" \r\n"), b"");
    }
}
