//! Binds the peer listeners.

use crate::common::config::Config;
use crate::common::error::{Error, FatalError};
use crate::common::urls;
use crate::env::{Env, Listener};

pub(crate) async fn open_listeners(config: &Config, env: &dyn Env) -> Result<Vec<Box<dyn Listener>>, Error> {
    let mut listeners = Vec::new();
    for url in &config.listen_peer_urls {
        listeners.push(env.listen(url.clone()).await.map_err(|error| {
            let reason = urls::listen_error_message(&error);
            FatalError::CannotListen { url: url.clone(), reason }
        })?);
    }
    Ok(listeners)
}
