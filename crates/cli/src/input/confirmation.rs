//! Asks the user before a step that may lose data.

use std::io::{self, IsTerminal as _, Write as _};

use super::{Input, trim};
use crate::error::CliError;

/// Maximum length of a typed confirmation.
const CONFIRMATION_BYTES_MAX: usize = 4096;

/// Returns whether the user types `expected`.
pub fn confirm(prompt: &str, expected: &str) -> Result<bool, CliError> {
    let failed = |error| CliError::failed(format!("cannot read the confirmation: {error}"));
    write!(io::stderr(), "{prompt}").map_err(failed)?;
    let line = Input::new(io::stdin().lock(), CONFIRMATION_BYTES_MAX).line().map_err(failed)?;
    Ok(trim(&line) == expected.as_bytes())
}

/// Shows `warning`, and fails unless the user types `expected` at a terminal. `verb` is what the command does.
pub fn require_confirmation(warning: &str, expected: &str, verb: &str) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::usage(format!("cannot ask for confirmation without a terminal; add --yes to {verb}")));
    }
    if confirm(&format!("{warning}. Type {expected} to confirm: "), expected)? {
        Ok(())
    } else {
        Err(CliError::failed("the answer does not match; nothing was changed"))
    }
}
