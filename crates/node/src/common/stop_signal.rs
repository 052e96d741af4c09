//! Lets any task stop the node. The first reason is the one that is reported.

use crate::common::error::Error;
use tokio::sync::watch;

pub(crate) fn stop(stopped: &watch::Sender<Option<Error>>, error: Error) {
    stopped.send_if_modified(|reason| {
        let first = reason.is_none();
        if first {
            tracing::error!(reason = %error, "stopping the node");
            *reason = Some(error);
        }
        first
    });
}
