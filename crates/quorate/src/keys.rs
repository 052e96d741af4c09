//! The encryption key options of the commands that read or write data files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_cli::error::CliError;
use quorate_cli::go_compat;
use quorate_cli::input::file_or_stdin;
use quorate_crypto::{KeyId, Keyring};
use quorate_server::KeySources;

/// The master keys, with the same options and `QUORATE_` variables as the server.
#[derive(Clone, Default, Args)]
pub struct KeyArgs {
    /// File with the encryption key: 32 bytes, raw, hex or base64
    #[arg(long, value_name = "FILE", help_heading = "Encryption")]
    encryption_key_file: Option<PathBuf>,

    /// Shell command that prints the encryption key, for a KMS or Vault
    #[arg(long, value_name = "COMMAND", help_heading = "Encryption")]
    encryption_key_command: Option<String>,

    /// Comma-separated files with earlier keys, to read data from before a rotation
    #[arg(long, value_name = "FILES", value_delimiter = ',', help_heading = "Encryption")]
    encryption_old_key_file: Vec<PathBuf>,

    /// Shell command that prints an earlier key
    #[arg(long, value_name = "COMMAND", help_heading = "Encryption")]
    encryption_old_key_command: Option<String>,

    /// Timeout for a command that prints a key [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = go_compat::parse_duration, help_heading = "Encryption")]
    encryption_key_command_timeout: Option<Duration>,
}

impl KeyArgs {
    /// Whether a flag names a key. Variables do not count.
    pub fn are_given(&self) -> bool {
        self.encryption_key_file.is_some()
            || self.encryption_key_command.is_some()
            || !self.encryption_old_key_file.is_empty()
            || self.encryption_old_key_command.is_some()
    }

    /// Loads the keys. Returns `None` if none is configured.
    pub fn keyring(&self) -> Result<Option<Keyring>, CliError> {
        let keyring = self.sources()?.load().map_err(CliError::failed)?;
        if let Some(warning) = keyring.as_ref().and_then(Keyring::warning) {
            eprintln!("Warning: {warning}");
        }
        Ok(keyring)
    }

    /// Loads the keys, and returns the IDs of the current one and of all earlier ones.
    pub fn ids(&self) -> Result<Vec<KeyId>, CliError> {
        let sources = self.sources()?;
        let mut ids: Vec<KeyId> = sources.load().map_err(CliError::failed)?.iter().map(Keyring::current_id).collect();
        // A keyring reveals only its current key's ID, so each earlier key is loaded as the current key of another.
        let old_files = sources.old_files.iter().map(|file| (Some(file.clone()), None));
        let old_command = sources.old_command.iter().map(|command| (None, Some(command.clone())));
        for (file, command) in old_files.chain(old_command) {
            let mut single = KeySources::default();
            single.file = file;
            single.command = command;
            single.command_timeout = sources.command_timeout;
            ids.extend(single.load().map_err(CliError::failed)?.iter().map(Keyring::current_id));
        }
        Ok(ids)
    }

    /// Fails if writing to `output` would replace one of the key files.
    pub fn check_not_replaced_by(&self, output: &Path) -> Result<(), CliError> {
        let Some(output) = output.canonicalize().ok().filter(|output| output.is_file()) else { return Ok(()) };
        let KeySources { file, old_files, .. } = self.sources()?;
        match file.iter().chain(&old_files).find(|key| key.canonicalize().is_ok_and(|key| key == output)) {
            Some(key) => Err(CliError::usage(format!("{} is an encryption key; save to another file", key.display()))),
            None => Ok(()),
        }
    }

    fn sources(&self) -> Result<KeySources, CliError> {
        let variable = |name: &str| std::env::var_os(format!("QUORATE_ENCRYPTION_{name}")).filter(|v| !v.is_empty());
        let text = |name: &str| variable(name).map(|value| value.to_string_lossy().into_owned());
        let mut sources = KeySources::default();
        (sources.file, sources.command) = match (&self.encryption_key_file, &self.encryption_key_command) {
            (None, None) => (variable("KEY_FILE").map(PathBuf::from), text("KEY_COMMAND")),
            (file, command) => (file.as_deref().map(|file| file_or_stdin(file).to_owned()), command.clone()),
        };
        sources.old_files = match (self.encryption_old_key_file.as_slice(), text("OLD_KEY_FILE")) {
            ([], Some(list)) => list.split(',').map(|path| path.trim().into()).collect(),
            (files, _) => files.to_vec(),
        };
        sources.old_command = self.encryption_old_key_command.clone().or_else(|| text("OLD_KEY_COMMAND"));
        let timeout = text("KEY_COMMAND_TIMEOUT").map(|text| go_compat::parse_duration(&text)).transpose();
        let timeout = self.encryption_key_command_timeout.or(timeout.map_err(CliError::usage)?);
        sources.command_timeout = timeout.unwrap_or(sources.command_timeout);
        Ok(sources)
    }
}

/// A command may contain credentials.
impl std::fmt::Debug for KeyArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyArgs").finish_non_exhaustive()
    }
}
