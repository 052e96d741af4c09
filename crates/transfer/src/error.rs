//! Errors, and the findings that point at a line of the input.

use std::{fmt, io};

/// How many problems are collected before the check stops.
const PROBLEMS_MAX: usize = 100;

/// Why the input cannot be imported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The options are invalid or contradict each other.
    #[error("{0}")]
    Options(String),

    /// A file or directory cannot be opened.
    #[error("cannot read {name}: {source}")]
    Open {
        /// The path, or "standard input".
        name: String,
        /// The cause.
        source: io::Error,
    },

    /// The temporary file that holds the checked records cannot be written or read.
    #[error("cannot use a temporary file: {0}; set TMPDIR to a directory with free space")]
    Temporary(#[source] io::Error),

    /// The input has bad records.
    #[error("{0}")]
    Invalid(Problems),
}

/// A problem or a warning, with its position in the input.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The file and line, such as `users.csv, line 3`.
    pub position: String,
    /// The cause, and the fix if there is one.
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.position, self.message)
    }
}

/// The first 100 problems of an input. Displays as one line each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Problems(Vec<Finding>);

impl Problems {
    /// Adds a problem, unless the list is full.
    pub fn push(&mut self, position: String, message: String) {
        if !self.is_full() {
            self.0.push(Finding { position, message });
        }
    }

    /// Whether further problems would be dropped, so that the check can stop.
    pub fn is_full(&self) -> bool {
        self.0.len() >= PROBLEMS_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails with [`Error::Invalid`] if there is any problem.
    pub fn into_result(self) -> Result<(), Error> {
        if self.0.is_empty() { Ok(()) } else { Err(Error::Invalid(self)) }
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(Finding::to_string).collect();
        f.write_str(&lines.join("\n"))?;
        if self.is_full() { write!(f, "\nstopped after {PROBLEMS_MAX} problems") } else { Ok(()) }
    }
}

/// Why a reader ends before the end of its file.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The rest of this file cannot be interpreted. Other files are still checked.
    File { line: u64, message: String },
    /// The list of problems is full.
    TooManyProblems,
    /// No file can be checked.
    Fatal(Error),
}

impl Stop {
    pub fn at(line: u64, message: impl fmt::Display) -> Self {
        Stop::File { line, message: message.to_string() }
    }
}
