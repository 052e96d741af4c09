//! The destination of an export. If it is a file, an export that does not finish leaves no partial data in it.

use std::fs::{self, File};
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_os::files::{copy_owner, open_stream};
use tempfile::TempPath;

const BUFFER_BYTES: usize = 256 << 10;

/// A buffered destination. Dropping it without [`commit`](Output::commit) undoes the writes where that is possible.
#[derive(Debug)]
pub struct Output {
    writer: BufWriter<Encoder>,
    is_file: bool,
}

impl Output {
    /// Writes to a temporary file beside `path`, with mode 0600, that replaces `path` on commit. A device or a pipe is
    /// written directly. A name that ends in `.gz` selects gzip.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        let is_gzip = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz"));
        if let Some(stream) = open_stream(path)? {
            return Ok(Self::new(stream, Rollback::None, is_gzip));
        }
        if path.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        // Replace the target of a symbolic link, not the link.
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        let directory = path.parent().unwrap_or(&path).to_owned();
        let temporary = tempfile::Builder::new().prefix(".quorate-export-").suffix(".part").tempfile_in(&directory)?;
        let (file, temporary) = temporary.into_parts();
        copy_owner(&path, &file);
        Ok(Self::new(file, Rollback::Remove { temporary, path, directory }, is_gzip))
    }

    /// Writes to standard output.
    ///
    /// # Errors
    /// If standard output is closed.
    pub fn stdout() -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        let rollback = if metadata.is_file() { Rollback::Truncate { length: metadata.len() } } else { Rollback::None };
        Ok(Self::new(file, rollback, false))
    }

    fn new(file: File, rollback: Rollback, is_gzip: bool) -> Self {
        let is_file = !matches!(rollback, Rollback::None);
        let target = Target { file, bytes_written: 0, rollback };
        let encoder = match is_gzip {
            true => Encoder::Gzip(Box::new(GzEncoder::new(target, Compression::default()))),
            false => Encoder::Plain(target),
        };
        Output { writer: BufWriter::with_capacity(BUFFER_BYTES, encoder), is_file }
    }

    /// Whether the destination is a regular file, so that dropping this value has something to undo.
    pub fn is_file(&self) -> bool {
        self.is_file
    }

    /// Completes the output. A named file is synced, and then appears under its name.
    ///
    /// # Errors
    /// If the data cannot be written.
    pub fn commit(self) -> io::Result<()> {
        let mut target = match self.writer.into_inner().map_err(io::IntoInnerError::into_error)? {
            Encoder::Plain(target) => target,
            Encoder::Gzip(gzip) => gzip.finish()?,
        };
        if let Rollback::Remove { temporary, path, directory } = std::mem::replace(&mut target.rollback, Rollback::None)
        {
            target.file.sync_all()?;
            temporary.persist(path)?;
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

#[derive(Debug)]
enum Encoder {
    Plain(Target),
    Gzip(Box<GzEncoder<Target>>),
}

impl Write for Encoder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Encoder::Plain(target) => target.write(bytes),
            Encoder::Gzip(gzip) => gzip.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Encoder::Plain(target) => target.flush(),
            Encoder::Gzip(gzip) => gzip.flush(),
        }
    }
}

#[derive(Debug)]
enum Rollback {
    None,
    /// The shell redirected standard output to a file of this length.
    Truncate {
        length: u64,
    },
    /// Dropping `temporary` removes the file.
    Remove {
        temporary: TempPath,
        path: PathBuf,
        directory: PathBuf,
    },
}

#[derive(Debug)]
struct Target {
    file: File,
    bytes_written: u64,
    rollback: Rollback,
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).inspect(|count| self.bytes_written += *count as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        // If the length differs, something else also wrote to the file, and truncating would destroy that.
        if let Rollback::Truncate { length } = self.rollback
            && self.file.metadata().is_ok_and(|metadata| metadata.len() == length + self.bytes_written)
        {
            // The export has already failed, and that error is the one to report.
            let _ = self.file.set_len(length).and_then(|()| self.file.seek(SeekFrom::Start(length)));
        }
    }
}
