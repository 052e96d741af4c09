//! The user's contexts file: `$XDG_CONFIG_HOME/quorate/contexts.json`, by default under `~/.config`.

use std::path::PathBuf;

use super::{SavedContexts, json_file};
use crate::error::CliError;

const FILE_NAME: &str = "contexts.json";

/// Comes only from the environment, so a process with an empty environment has no contexts.
fn directory() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))?.join("quorate"))
}

/// Reads the file. There are no contexts if it does not exist, or if it is in another user's home directory, as it is
/// for a service that dropped its privileges and kept `HOME`.
pub fn load() -> Result<SavedContexts, CliError> {
    let Some(directory) = directory() else { return Ok(SavedContexts::default()) };
    let path = directory.join(FILE_NAME);
    if !path.exists() {
        return Ok(SavedContexts::default());
    }
    let mut saved: SavedContexts = json_file::read(&path)?;
    saved.contexts.values_mut().try_for_each(|context| context.make_paths_absolute(&directory))?;
    Ok(saved)
}

/// Changes the file, unless `change` fails. Concurrent updates wait for each other.
pub fn update(change: impl FnOnce(&mut SavedContexts) -> Result<(), CliError>) -> Result<(), CliError> {
    let directory = directory().ok_or_else(|| CliError::failed("set HOME or XDG_CONFIG_HOME to an absolute path"))?;
    let _lock = json_file::lock_directory(&directory)?;
    let mut saved = load()?;
    change(&mut saved)?;
    json_file::write(&directory.join(FILE_NAME), &saved)
}
