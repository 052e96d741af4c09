//! Reads and checks the input on a thread of its own, and asks the server for its request limit if a record is large.

use std::fmt::Display;
use std::path::PathBuf;

use quorate_client::Client;
use quorate_transfer::{ImportOptions, Staged, stage_with_limit};
use tokio::sync::{mpsc, oneshot};

use super::{Error, Importer, Leases, preflight};
use crate::report::Unit;

/// Assumed if the server cannot be asked: its default limit of 1.5 MiB, rounded up.
const REQUEST_BYTES_DEFAULT: usize = 2 << 20;

impl Importer {
    /// Reads and checks files or directories, where `-` is standard input. The records wait in a temporary file.
    ///
    /// `client` is awaited only if a record takes over 8 MiB of input, so files can be checked offline.
    ///
    /// # Errors
    /// [`Error::Input`], which lists the invalid records.
    pub async fn read(
        &self,
        files: Vec<PathBuf>,
        mut options: ImportOptions,
        client: impl Future<Output = Result<Client, impl Display>>,
    ) -> Result<Staged, Error> {
        options.allows_unknown_ttl = self.leases != Leases::Restore;
        let progress = self.reporter.progress("checking", Unit::Bytes);
        let (ask, mut questions) = mpsc::channel::<oneshot::Sender<usize>>(1);
        let reader = tokio::task::spawn_blocking(move || {
            let request_bytes_max = || {
                let (reply, answer) = oneshot::channel();
                ask.blocking_send(reply)
                    .ok()
                    .and_then(|()| answer.blocking_recv().ok())
                    .unwrap_or(REQUEST_BYTES_DEFAULT)
            };
            let staged =
                stage_with_limit(&files, &options, &|done, total| progress.update(done, total), &request_bytes_max);
            progress.clear();
            staged
        });
        // The reader asks at most once.
        if let Some(reply) = questions.recv().await {
            let request_bytes_max = request_bytes_bound(client).await.unwrap_or_else(|cause| {
                self.reporter.warning(&format!(
                    "assuming the default --max-request-bytes, because the cluster did not answer: {cause}"
                ));
                REQUEST_BYTES_DEFAULT
            });
            // If the reader has panicked, joining it reports that.
            let _ = reply.send(request_bytes_max);
        }
        let staged = reader.await.expect("the reader neither panics nor is aborted")?;
        staged.warnings().iter().for_each(|warning| self.reporter.warning(&warning.to_string()));
        if staged.record_count() == 0 {
            self.reporter.warning("the input has no records");
        }
        Ok(staged)
    }
}

async fn request_bytes_bound(client: impl Future<Output = Result<Client, impl Display>>) -> Result<usize, String> {
    let client = client.await.map_err(|error| error.to_string())?;
    preflight::request_bytes_bound(&client, REQUEST_BYTES_DEFAULT).await.map_err(|error| error.to_string())
}
