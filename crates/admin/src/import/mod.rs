//! Checks an entire input, first alone and then against the cluster, and only then writes it.
//!
//! Writes are idempotent and each key occurs once, so an interrupted import is completed by running it again.
//!
//! ```no_run
//! use quorate_admin::import::{Error, Existing, ImportOptions, Importer};
//!
//! # fn example(client: quorate_client::Client) {
//! # tokio::spawn(async move {
//! let importer = Importer::new().existing(Existing::Skip);
//! let connect = async { Ok::<_, Error>(client.clone()) };
//! let records = importer.read(vec!["all.jsonl".into()], ImportOptions::default(), connect).await?;
//! println!("{} keys written", importer.run(&client, &records).await?.written);
//! # Ok::<_, Error>(())
//! # });
//! # }
//! ```

mod batch;
mod preflight;
mod staging;
mod writer;

use std::sync::Arc;

use quorate_client::Client;
pub use quorate_transfer::{ImportFormat, ImportOptions, Staged};
use quorate_transfer::{Problems, display_key};

pub use self::batch::Leases;
use self::batch::{Batch, Batches, Limits, for_each_batch};
use self::preflight::Survey;
use self::writer::Writer;
pub use self::writer::{Counts, Existing};
use crate::report::{Progress, Reporter, Silent, Unit};

/// Why an import stopped. Nothing was written, unless it is [`Incomplete`](Self::Incomplete).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The options or some records are invalid, or the cluster would not accept them.
    #[error(transparent)]
    Input(#[from] quorate_transfer::Error),
    /// A request failed.
    #[error(transparent)]
    Cluster(#[from] quorate_client::Error),
    /// This key appeared after the check for [`Existing::Fail`].
    #[error("another client created {} during the import", display_key(.0))]
    Created(Vec<u8>),
    /// A batch was compared with the cluster many times, and was outdated each time.
    #[error("other clients keep changing the keys or revoking their leases")]
    Contended,
    /// Writing had begun. Run the import again to finish it.
    #[error("the import stopped after at least {done} of {total} records: {source}")]
    Incomplete {
        /// The records that are known to be imported.
        done: u64,
        /// All records.
        total: u64,
        /// The cause.
        source: Box<Error>,
    },
}

/// The settings of an import, as in `quorate import`.
#[must_use]
pub struct Importer {
    existing: Existing,
    leases: Leases,
    dry_run: bool,
    reporter: Arc<dyn Reporter>,
}

impl Default for Importer {
    fn default() -> Self {
        Self::new()
    }
}

impl Importer {
    /// Overwrites existing keys, restores leases and reports nothing.
    pub fn new() -> Self {
        Importer { existing: Existing::Overwrite, leases: Leases::Restore, dry_run: false, reporter: Arc::new(Silent) }
    }

    /// What to do with a key that exists with a different value or lease.
    pub fn existing(mut self, existing: Existing) -> Self {
        self.existing = existing;
        self
    }

    /// What to do with a record that has a lease.
    pub fn leases(mut self, leases: Leases) -> Self {
        self.leases = leases;
        self
    }

    /// Whether to count what would change, without writing.
    pub fn dry_run(mut self, dry_run: bool) -> Self {
        self.dry_run = dry_run;
        self
    }

    /// Where progress and warnings go.
    pub fn reporter(mut self, reporter: Arc<dyn Reporter>) -> Self {
        self.reporter = reporter;
        self
    }

    /// Checks the records from [`read`](Self::read) against the cluster's limits and permissions, and writes them.
    ///
    /// # Errors
    /// [`Error::Incomplete`] if some records may have been written.
    pub async fn run(&self, client: &Client, staged: &Staged) -> Result<Counts, Error> {
        let (writer, forecast) = self.check(client, staged).await?;
        let mut counts = if self.dry_run { forecast } else { self.write(&writer, staged).await? };
        // The rest were left out by `Leases::Skip`.
        counts.skipped += staged.record_count() - counts.total();
        Ok(counts)
    }

    /// Checks the records against the cluster. The counts are a forecast, made only if the options need one.
    async fn check(&self, client: &Client, staged: &Staged) -> Result<(Writer, Counts), Error> {
        let mut writer = Writer::new(client.clone(), self.existing);
        let mut counts = Counts::default();
        let Some(survey) = Survey::of(self.batches(staged, Limits::DEFAULT), self.existing)? else {
            return Ok((writer, counts));
        };
        writer.limits = preflight::check_limits(client, &survey, staged, self).await?;
        preflight::check_permissions(client, staged, self, writer.limits).await?;
        writer.expects_existing_keys = survey.has_existing_keys(client).await?;
        if self.dry_run || (self.existing == Existing::Fail && writer.expects_existing_keys) {
            let mut problems = Problems::default();
            let forecast = |batch| writer.clone().forecast(batch);
            let collect = |(batch_counts, conflicts): (Counts, Batch)| {
                counts += batch_counts;
                for (record, location) in conflicts {
                    let key = display_key(&record.key);
                    problems
                        .push(staged.position(location), format!("key {key} exists with a different value or lease"));
                }
                Ok(())
            };
            for_each_batch(self.progress("comparing"), self.batches(staged, writer.limits), forecast, collect).await?;
            problems.into_result()?;
        }
        Ok((writer, counts))
    }

    async fn write(&self, writer: &Writer, staged: &Staged) -> Result<Counts, Error> {
        let mut counts = Counts::default();
        let write = |batch| writer.clone().write(batch);
        let collect = |done| {
            counts += done;
            Ok(())
        };
        match for_each_batch(self.progress("importing"), self.batches(staged, writer.limits), write, collect).await {
            Ok(()) => Ok(counts),
            Err(error) => {
                Err(Error::Incomplete { done: counts.total(), total: staged.record_count(), source: error.into() })
            }
        }
    }

    fn batches<'a>(&self, staged: &'a Staged, limits: Limits) -> Batches<'a> {
        Batches::new(staged, self.leases, self.existing, limits)
    }

    fn progress(&self, step: &str) -> Box<dyn Progress> {
        self.reporter.progress(step, Unit::Keys)
    }
}
