//! The `RETIRED` file, which exists if this member was removed for good. With autopilot, it is written just before an
//! operator's removal, and keeps the member from rejoining by itself.

use crate::common::error::Error;
use crate::data_dir::text_file::{remove_file, write_text};
use crate::env::Env;
use std::path::Path;

const FILE: &str = "RETIRED";

pub(crate) fn is_recorded(data_dir: &Path, env: &dyn Env) -> bool {
    env.disk().open_read(&data_dir.join(FILE)).is_ok()
}

pub(crate) fn record(data_dir: &Path, env: &dyn Env) -> Result<(), Error> {
    let text = "An operator removed this member. Empty the data directory to let it join again.\n";
    write_text(env.disk().as_ref(), data_dir, &data_dir.join(FILE), text)
}

pub(crate) fn withdraw(data_dir: &Path, env: &dyn Env) -> Result<(), Error> {
    if is_recorded(data_dir, env) {
        remove_file(env.disk().as_ref(), data_dir, &data_dir.join(FILE))?;
    }
    Ok(())
}
