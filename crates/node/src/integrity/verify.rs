//! Offline verification of a stopped member's identity, its write-ahead log and the storage engine of each of its
//! replicas. Reports every fault with its location and changes nothing.

use crate::common::config::EngineKind;
use crate::common::error::{Context, Error};
use crate::data_dir::encryption::{Ciphers, with_ciphers};
use crate::data_dir::identity::{self, IDENTITY_FILE};
use crate::data_dir::lock::lock_if_used;
use crate::data_dir::replicas::{StoredReplica, stored_replicas};
use crate::env::Env;
use crate::raft::{self, check_entry};
use bytes::Bytes;
use quorate_core::{GroupId, Revision};
use quorate_crypto::Keyring;
use quorate_storage::{EngineCheck, EngineError, RowFault, StorageError, check_engine, open_for_check};
use quorate_wal::{CheckVisitor, LogEntry, WalCheck, WalFault};
use std::path::{Path, PathBuf};

/// What to verify.
#[derive(Clone, Debug)]
pub struct Verify {
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// Its write-ahead log, if that is not below the data directory.
    pub wal_dir: Option<PathBuf>,
    /// A directory for a temporary copy of an engine that cannot be opened read-only (sled). The copy is removed
    /// afterwards.
    pub scratch: PathBuf,
}

/// Corruption found on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFault {
    /// The file, or the directory of an engine's files.
    pub file: PathBuf,
    /// Byte offset in the file, if that is known.
    pub offset: Option<u64>,
    /// A description of the engine row.
    pub row: Option<String>,
    /// The affected user key, if known.
    pub key: Option<Bytes>,
    /// The affected revision, if known.
    pub revision: Option<Revision>,
    /// What is wrong.
    pub problem: String,
}

impl DiskFault {
    fn of_file(file: &Path, problem: String) -> Self {
        Self { file: file.to_owned(), offset: None, row: None, key: None, revision: None, problem }
    }

    fn of_log(fault: WalFault) -> Self {
        let WalFault { path, offset, problem } = fault;
        Self { offset, ..Self::of_file(&path, problem) }
    }

    fn of_row(engine: &Path, fault: RowFault) -> Self {
        let RowFault { row, key, revision, problem } = fault;
        Self { row: Some(row), key, revision, ..Self::of_file(engine, problem) }
    }
}

/// Summary of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The member; `None` if its identity cannot be read.
    pub member_id: Option<u64>,
    /// Its cluster.
    pub cluster_id: Option<u64>,
    /// Its storage engine; `None` if it has none.
    pub engine: Option<EngineKind>,
    /// Results for the write-ahead log.
    pub log: WalCheck,
    /// Results for the default keyspace's engine.
    pub rows: EngineCheck,
    /// The number of faults found, in all keyspaces.
    pub faults: u64,
}

/// The results for one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedReplica {
    /// The name of its keyspace.
    pub keyspace: String,
    /// Its group in the write-ahead log: 0 in the default keyspace, and otherwise the replica's ID.
    pub group: GroupId,
    /// Results for its engine.
    pub rows: EngineCheck,
    /// The number of faults in its engine, or between that and the log.
    pub faults: u64,
}

/// Verifies everything that the member in `request.data_dir` has on disk. Calls `fault` for each fault as it is found,
/// and `progress` with each engine's verified and total bytes. Blocks on the disk.
///
/// # Errors
/// [`Error::Fatal`] if a member is running on the directory, it is not a Quorate data directory, or the disk fails.
pub fn verify(
    request: &Verify,
    env: &dyn Env,
    fault: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verified, Error> {
    verify_with(request, None, env, fault, progress)
}

/// Like [`verify`], for a directory that may be encrypted.
///
/// # Errors
/// As [`verify`], or if the key is missing or wrong.
pub fn verify_with(
    request: &Verify,
    keyring: Option<&Keyring>,
    env: &dyn Env,
    fault: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verified, Error> {
    verify_keyspaces(request, keyring, env, fault, progress).map(|(summary, _)| summary)
}

/// Like [`verify_with`], and also returns the results for each replica, the default keyspace's first.
///
/// # Errors
/// As [`verify_with`].
pub fn verify_keyspaces(
    request: &Verify,
    keyring: Option<&Keyring>,
    env: &dyn Env,
    fault: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Verified, Vec<VerifiedReplica>), Error> {
    let dir = &request.data_dir;
    let disk = env.disk();
    if disk.open_read(&dir.join(IDENTITY_FILE)).is_err() {
        return Err(identity::missing_identity(dir));
    }
    let _lock = lock_if_used(dir, env)?;
    let mut summary = Verified::default();
    let mut faults = 0;
    let mut report = |found: DiskFault| {
        faults += 1;
        fault(found);
    };
    let mut ciphers = None;
    match identity::stored_identity(dir, env) {
        Ok(Some(identity)) => {
            ciphers = Ciphers::unlock_offline(dir, &identity, keyring)?;
            summary.member_id = Some(identity.member_id.get());
            summary.cluster_id = Some(identity.cluster_id.get());
            summary.engine = Some(identity.engine);
        }
        Ok(None) => {}
        Err(error) => {
            report(DiskFault::of_file(&dir.join(IDENTITY_FILE), error.to_string()));
            if identity::mentions_data_key(dir, env) {
                // Without the data key, every entry and row would be reported as corrupt.
                return Ok((Verified { faults, ..summary }, Vec::new()));
            }
        }
    }
    let wal_dir = request.wal_dir.clone().unwrap_or_else(|| dir.join("wal"));
    let mut log = LogVisitor { report: &mut report };
    let checked = match &ciphers {
        Some(ciphers) => quorate_wal::check_encrypted(disk.as_ref(), &wal_dir, ciphers.log.as_ref(), &mut log),
        None => quorate_wal::check(disk.as_ref(), &wal_dir, &mut log),
    };
    match checked {
        Ok(checked) => summary.log = checked,
        Err(error) => report(DiskFault::of_log(error.into())),
    }
    let exists = |kind: &EngineKind| kind.path(dir).is_some_and(|path| disk.open_read(&path).is_ok());
    summary.engine = summary.engine.or_else(|| EngineKind::ALL.into_iter().find(exists));
    let check = ReplicaCheck { request, env, ciphers: ciphers.as_ref(), engine: summary.engine, log: &summary.log };
    let replicas = stored_replicas(dir, env)?.into_iter().map(|replica| check.run(replica, &mut report, progress));
    let replicas = replicas.collect::<Result<Vec<_>, _>>()?;
    summary.rows = replicas.first().map(|default| default.rows.clone()).unwrap_or_default();
    summary.faults = faults;
    Ok((summary, replicas))
}

/// What the checks of all replicas have in common.
struct ReplicaCheck<'a> {
    request: &'a Verify,
    env: &'a dyn Env,
    ciphers: Option<&'a Ciphers>,
    engine: Option<EngineKind>,
    log: &'a WalCheck,
}

impl ReplicaCheck<'_> {
    fn run(
        &self,
        replica: StoredReplica,
        report: &mut dyn FnMut(DiskFault),
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<VerifiedReplica, Error> {
        let mut faults = 0;
        let mut report = |mut fault: DiskFault| {
            faults += 1;
            if !replica.id.kind().represents_member() {
                fault.problem = format!("keyspace {}: {}", replica.keyspace, fault.problem);
            }
            report(fault);
        };
        let rows = self.check(&replica, &mut report, progress)?.unwrap_or_default();
        Ok(VerifiedReplica { keyspace: replica.keyspace, group: replica.id.into(), rows, faults })
    }

    /// `None` if the engine is missing or does not open.
    fn check(
        &self,
        replica: &StoredReplica,
        report: &mut dyn FnMut(DiskFault),
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Option<EngineCheck>, Error> {
        let dir = &replica.engine_dir;
        let purged = self.log.purged.get(&replica.id.get()).map(|(_, index)| *index);
        let engine = self.engine.and_then(|kind| Some((kind, kind.path(dir)?)));
        let Some((kind, path)) = engine.filter(|(_, path)| self.env.disk().open_read(path).is_ok()) else {
            if purged.is_some() {
                let problem = "the storage engine's files are missing, and the log no longer has its earliest entries";
                report(DiskFault::of_file(dir, problem.into()));
            }
            return Ok(None);
        };
        let ciphers = replica.engine_ciphers(self.ciphers, self.env)?;
        if self.ciphers.is_some() && ciphers.is_none() {
            let problem = "the engine is not encrypted, because it was unreadable when encryption was turned on";
            report(DiskFault::of_file(&path, problem.into()));
        }
        let rows = verify_engine(dir, &self.request.scratch, ciphers, kind, &path, report, progress)?;
        if let Some(problem) = rows.as_ref().zip(purged).and_then(|(rows, purged)| gap_before_log(rows, purged)) {
            report(DiskFault::of_file(&path, problem));
        }
        Ok(rows)
    }
}

/// `None` if the engine does not open.
fn verify_engine(
    dir: &Path,
    scratch: &Path,
    ciphers: Option<&Ciphers>,
    kind: EngineKind,
    path: &Path,
    report: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Option<EngineCheck>, Error> {
    let (engine, corruption) = match open_for_check(kind, dir, scratch) {
        Ok(opened) => opened,
        Err(error @ EngineError::InUse { .. }) => return Err(Error::fatal(error)),
        Err(error) => {
            report(DiskFault::of_file(path, engine_problem(error)));
            return Ok(None);
        }
    };
    if let Some(corruption) = corruption {
        report(DiskFault::of_file(path, engine_problem(corruption)));
    }
    let engine = with_ciphers(engine, ciphers);
    let total = engine.usage().map_or(0, |usage| usage.used_bytes);
    let mut on_fault = |row| report(DiskFault::of_row(path, row));
    match check_engine(engine.as_ref(), &mut on_fault, &mut |done| progress(done, total)) {
        Ok(rows) => Ok(Some(rows)),
        Err(StorageError::Engine(error)) => {
            report(DiskFault::of_file(path, engine_problem(error)));
            Ok(None)
        }
        Err(error) => Err(Error::fatal(error)),
    }
}

/// Describes the error without the advice meant for a running member.
fn engine_problem(error: EngineError) -> String {
    match error {
        EngineError::Corrupt { what, .. } => format!("the engine reports a corrupt file: {what}"),
        error @ (EngineError::InUse { .. }
        | EngineError::Format { .. }
        | EngineError::NoSpace { .. }
        | EngineError::Io { .. }) => error.to_string(),
    }
}

/// Describes the gap, if there is one, between the engine's applied index and the last index purged from the log.
fn gap_before_log(rows: &EngineCheck, purged: u64) -> Option<String> {
    // Each replica has an engine to itself, and stores its rows there as group 0.
    let applied = rows.applied.get(&GroupId::DEFAULT.get()).and_then(|applied| raft::last_of(*applied));
    let applied = applied.map_or(0, |last| last.index);
    (purged > applied)
        .then(|| format!("the log begins after entry {purged}, and the engine has nothing after entry {applied}"))
}

struct LogVisitor<'a> {
    report: &'a mut dyn FnMut(DiskFault),
}

impl CheckVisitor for LogVisitor<'_> {
    fn entry(&mut self, group: u32, entry: LogEntry) -> Result<(), Box<dyn std::error::Error>> {
        let index = entry.index;
        Ok(check_entry(entry.term, index, entry.body).context(format_args!("group {group}: entry {index}"))?)
    }

    fn fault(&mut self, fault: WalFault) {
        (self.report)(DiskFault::of_log(fault));
    }
}
