//! Lets a member that was removed on purpose join again, for `--rejoin-on`.

use super::files;
use quorate_node::{Config, Error};

/// Deletes the notice of a removal. Autopilot then treats the member like one that it has replaced, which moves its
/// data aside and rejoins under a new identity. A member that was not removed starts as usual.
///
/// Call it only when the process starts, so that a later removal still stops the process.
pub(crate) fn forget_removal(config: &Config) -> Result<(), Error> {
    files::remove(&config.data_dir.join("RETIRED"))
}
