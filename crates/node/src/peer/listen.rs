//! Binds the peer listeners.

use crate::common::error::FatalError;
use crate::common::urls;
use crate::env::{Env, Listener};
use crate::{Config, Error};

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
