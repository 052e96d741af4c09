//! How a long operation tells its caller what it is doing.

use std::io;

/// Receives messages for the operator. Their wording may change between releases. By default, each method does nothing.
pub trait Reporter: Send + Sync {
    /// A step has begun or ended.
    ///
    /// # Errors
    /// An error stops the operation.
    fn status(&self, _message: &str) -> io::Result<()> {
        Ok(())
    }

    /// Something needs attention, but the operation continues.
    fn warning(&self, _message: &str) {}

    /// Starts to show the progress of a step, such as "verifying". Several steps may run at once.
    fn progress(&self, _step: &str, _unit: Unit) -> Box<dyn Progress> {
        Box::new(Silent)
    }
}

/// The progress of one step. It is dropped when the step ends or fails.
pub trait Progress: Send + Sync {
    /// `done` of `total` units are complete. The total may be an estimate that changes.
    fn update(&self, done: u64, total: u64);

    /// The step has ended, and its progress is of no further interest.
    fn clear(self: Box<Self>) {}
}

/// What a [`Progress`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    /// Bytes of a file or a stream.
    Bytes,
    /// Keys that were read or written.
    Keys,
    /// Revisions of a history.
    Revisions,
    /// Write requests.
    Writes,
    /// Seconds of a wait.
    Seconds,
}

impl Unit {
    /// The plural noun, such as "keys".
    pub fn name(self) -> &'static str {
        match self {
            Unit::Bytes => "bytes",
            Unit::Keys => "keys",
            Unit::Revisions => "revisions",
            Unit::Writes => "writes",
            Unit::Seconds => "seconds",
        }
    }
}

pub(crate) struct Silent;

impl Reporter for Silent {}

impl Progress for Silent {
    fn update(&self, _: u64, _: u64) {}
}
