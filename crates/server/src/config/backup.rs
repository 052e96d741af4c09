//! The `--backup-*` flags.

use super::ServerConfig;
use super::settings::Settings;
use crate::error::StartError;

pub(super) fn read(settings: &Settings, config: &mut ServerConfig) -> Result<(), StartError> {
    let retention = settings.duration("backup-retention")?;
    let base_interval = settings.duration("backup-base-interval")?;
    let url = settings.text("backup-url").trim();
    let buffer_bytes = settings.bytes("backup-buffer-bytes")?;
    config.options.backup_schedule = Some((retention, base_interval));
    config.node.options.backup_revert_without_auth = settings.boolean("backup-revert-without-auth")?;
    if url.is_empty() {
        return Ok(());
    }
    // 0 would mean that there is no backup.
    config.node.options.archive_log_bytes = buffer_bytes.max(1) as u64;
    #[cfg(feature = "backup")]
    {
        let url = url.parse().map_err(|error| StartError::config(format!("--backup-url: {error}")))?;
        let backup = config.options.backup.insert(quorate_backup::BackupOptions::new(url));
        backup.retention = retention;
        backup.base_interval = base_interval;
        backup.check().map_err(|error| StartError::config(error.to_string()))?;
        warn_if_in_data_dir(config);
        Ok(())
    }
    #[cfg(not(feature = "backup"))]
    Err(StartError::config("--backup-url needs the `backup` feature of the quorate-server crate"))
}

#[cfg(feature = "backup")]
fn warn_if_in_data_dir(config: &mut ServerConfig) {
    let archive = config.options.backup.as_ref().and_then(|backup| backup.url.local_path());
    let data_dir = std::path::absolute(&config.node.data_dir).ok();
    if archive.zip(data_dir).is_some_and(|(archive, data_dir)| archive.starts_with(data_dir)) {
        let warning = "--backup-url is inside --data-dir, so losing or emptying that directory loses the backup too";
        config.warnings.push(warning.into());
    }
}
