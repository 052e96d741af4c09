//! The operations on a certificate directory.

use super::ca::{self, Ca, Profile};
use super::input::{Days, Host, Name};
use super::store::{self, PemFile};
use super::summary::{Kind, Summary, Timestamp};
use crate::{Error, KeyPair, files};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

const CA: &str = "ca";
/// The file stem and common name of the certificate that all members share.
const MEMBER: &str = "member";
/// The file stem of the administrator's certificate.
const CLIENT: &str = "client";
/// The common name of the administrator's certificate: etcd's superuser.
const ROOT: &str = "root";

/// The result of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The certificates that were written or listed.
    pub certificates: Vec<Summary>,
    /// Outcomes that differ from what was requested, such as a shortened validity.
    pub warnings: Vec<String>,
    /// Problems that need an operator but did not stop the operation.
    pub errors: Vec<Error>,
}

/// A directory of certificates and keys.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Directory {
    path: PathBuf,
}

impl Directory {
    /// Names the directory without accessing it.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Creates whichever of `ca`, `member` and `client` (common name `root`) is missing.
    ///
    /// # Errors
    /// An existing file is unusable, an existing `member.crt` lacks one of `hosts`, or the directory is not writable.
    pub fn init(&self, hosts: &[Host], days: Days, ca_days: Days) -> Result<Report, Error> {
        require_hosts(hosts)?;
        let _lock = self.create_and_lock()?;
        let mut missing = Vec::new();
        for (stem, common_name, profile) in [(MEMBER, MEMBER, Profile::Member(hosts)), (CLIENT, ROOT, Profile::Client)]
        {
            if self.taken(stem)?.is_some() {
                self.check_existing(stem, common_name, profile)?;
            } else {
                missing.push((stem, common_name, profile));
            }
        }
        let mut batch = Batch::default();
        // Without anything to sign, the CA's key may be stored elsewhere.
        if !missing.is_empty() {
            let ca = if self.taken(CA)?.is_some() { self.load_ca()? } else { self.add_ca(ca_days, &mut batch)? };
            for (stem, common_name, profile) in missing {
                batch.issue(&ca, self.pair(stem), common_name, profile, days)?;
            }
        }
        batch.create()
    }

    /// Creates a root CA.
    ///
    /// # Errors
    /// One of its files exists, or the directory is not writable.
    pub fn create_ca(&self, days: Days) -> Result<Report, Error> {
        let _lock = self.create_and_lock()?;
        self.require_free(CA)?;
        let mut batch = Batch::default();
        self.add_ca(days, &mut batch)?;
        batch.create()
    }

    /// Issues a certificate for server and client authentication, which covers exactly `hosts`.
    ///
    /// # Errors
    /// The name is reserved or taken, the CA is unusable, or the directory is not writable.
    pub fn issue_member(&self, name: &Name, hosts: &[Host], days: Days) -> Result<Report, Error> {
        require_hosts(hosts)?;
        if name.as_str() == ROOT {
            return Err(reserved(name, "the member's certificate would authenticate as the root user"));
        }
        self.issue(name, Profile::Member(hosts), days)
    }

    /// Issues a certificate for client authentication only. With authentication enabled, `name` is the user.
    ///
    /// # Errors
    /// As for [`issue_member`](Self::issue_member).
    pub fn issue_client(&self, name: &Name, days: Days) -> Result<Report, Error> {
        if name.as_str().eq_ignore_ascii_case(MEMBER) {
            return Err(reserved(name, "the client would pass `--peer-cert-allowed-cn member`"));
        }
        self.issue(name, Profile::Client, days)
    }

    /// Renews the named certificates, or without names all that the CA issued. The CA is only renewed when it is named.
    ///
    /// Only the validity and the serial number change. With `within`, certificates that last longer than that are left
    /// alone, and a CA that does not is reported in [`Report::errors`].
    ///
    /// # Errors
    /// The CA or a named certificate is unusable, or a file cannot be replaced.
    pub fn renew(&self, names: &[Name], days: Option<Days>, within: Option<Days>) -> Result<Report, Error> {
        let _lock = self.lock_with_ca()?;
        let mut ca = self.load_ca()?;
        let deadline = within.map(|within| Timestamp::now().plus(within.seconds()));
        let is_due = |expiry: Timestamp| deadline.is_none_or(|deadline| expiry <= deadline);
        let ca_path = self.pair(CA).cert;
        let mut batch = Batch::default();
        let mut paths: BTreeSet<_> = names.iter().map(|name| self.pair(name.as_str()).cert).collect();

        // The CA goes first, because its expiry limits the others.
        if paths.remove(&ca_path) && is_due(ca.expiry()) {
            ca.renew(days.unwrap_or(Days::CA))?;
            batch.report.certificates.push(Summary::new(&ca_path, ca.der())?);
            batch.files.push(PemFile::certificates(ca_path.clone(), &ca.bundle));
        }
        if names.is_empty() {
            paths = self.certificate_paths()?;
            paths.remove(&ca_path);
        }
        for path in paths {
            // One stray file must not keep a scheduled run from renewing the rest.
            let old = match files::certificates(&path) {
                Ok(mut chain) => chain.swap_remove(0),
                Err(error) if names.is_empty() => {
                    batch.report.errors.push(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if !is_due(Summary::new(&path, &old)?.not_after) {
                continue;
            }
            match ca.check_renewable(&old) {
                Ok(()) => {
                    let days = days.unwrap_or(Days::LEAF);
                    batch.add_leaf(&ca, path, days, &ca.certify(&old, days)?)?;
                }
                Err(cause) if names.is_empty() => {
                    batch.report.warnings.push(format!("skipped {}: {cause}", path.display()));
                }
                Err(cause) => return Err(Error::file(&path, cause)),
            }
        }
        if deadline.is_some() && is_due(ca.expiry()) {
            let cause = format!("the CA expires at {}; run `quorate cert renew ca`", ca.expiry());
            batch.report.errors.push(Error::file(&ca_path, cause));
        }
        store::replace(&batch.files)?;
        Ok(batch.report)
    }

    /// Lists the `.crt` files, the CA first, and then those in `elsewhere`. Reads no keys. Unreadable files are reported in
    /// [`Report::errors`].
    ///
    /// # Errors
    /// The directory cannot be read or holds no `.crt` file.
    pub fn list(&self, elsewhere: &[PathBuf]) -> Result<Report, Error> {
        let ca_path = self.pair(CA).cert;
        let mut paths = Vec::from_iter(self.certificate_paths()?);
        if paths.is_empty() {
            return Err(Error::file(&self.path, "it holds no .crt files; run `quorate cert init`"));
        }
        paths.sort_by_key(|path| *path != ca_path);
        paths.extend_from_slice(elsewhere);
        let trusted = files::certificates(&ca_path).ok();
        let mut report = Report::default();
        for path in paths {
            match files::certificates(&path) {
                Ok(bundle) if path == ca_path => {
                    for der in &bundle {
                        report.certificates.push(Summary::new(&path, der)?);
                    }
                }
                Ok(chain) => report.certificates.push(summarize(&path, &chain, trusted.as_deref())?),
                Err(error) => report.errors.push(error),
            }
        }
        Ok(report)
    }

    fn issue(&self, name: &Name, profile: Profile<'_>, days: Days) -> Result<Report, Error> {
        if name.as_str().eq_ignore_ascii_case(CA) {
            return Err(reserved(name, "it names the CA's files"));
        }
        let _lock = self.lock_with_ca()?;
        self.require_free(name.as_str())?;
        let mut batch = Batch::default();
        batch.issue(&self.load_ca()?, self.pair(name.as_str()), name.as_str(), profile, days)?;
        batch.create()
    }

    fn add_ca(&self, days: Days, batch: &mut Batch) -> Result<Ca, Error> {
        let KeyPair { cert, key } = self.pair(CA);
        let (ca, key_pem) = Ca::generate(cert.clone(), days)?;
        batch.report.certificates.push(Summary::new(&cert, ca.der())?);
        batch.files.extend([PemFile::key(key, key_pem), PemFile::certificates(cert, &ca.bundle)]);
        Ok(ca)
    }

    fn load_ca(&self) -> Result<Ca, Error> {
        let pair = self.pair(CA);
        if !store::exists(&pair.key)? {
            return Err(Error::file(&pair.key, "it is missing, and signing needs the CA's key"));
        }
        Ca::load(&pair)
    }

    /// Checks that a pair that `init` would have created can stand in for a new one.
    fn check_existing(&self, stem: &str, common_name: &str, profile: Profile<'_>) -> Result<(), Error> {
        let pair = self.pair(stem);
        let chain = pair.load(&default_provider())?.cert.clone();
        let summary = summarize(&pair.cert, &chain, Some(&files::certificates(&self.pair(CA).cert)?))?;
        let (kind, hosts) = match profile {
            Profile::Member(hosts) => (Kind::Member, hosts),
            Profile::Client => (Kind::Client, &[][..]),
        };
        let is_listed = |host: &&Host| summary.hosts.iter().any(|known| known.eq_ignore_ascii_case(host.as_str()));
        let cause = if summary.not_after < Timestamp::now() {
            return Err(Error::file(&pair.cert, "it has expired; run `quorate cert renew`"));
        } else if let Some(problem) = &summary.problem {
            format!("is unusable ({problem})")
        } else if summary.kind != kind || summary.common_name.as_deref() != Some(common_name) {
            format!("is not a {kind} certificate for the common name {common_name}")
        } else if let Some(host) = hosts.iter().find(|host| !is_listed(host)) {
            format!("does not list {}", host.as_str())
        } else {
            return Ok(());
        };
        Err(Error::file(&pair.cert, format!("it exists but {cause}; delete it and {stem}.key to issue a new one")))
    }

    fn pair(&self, stem: &str) -> KeyPair {
        KeyPair { cert: self.path.join(format!("{stem}.crt")), key: self.path.join(format!("{stem}.key")) }
    }

    /// One of the pair's files, if any exists.
    fn taken(&self, stem: &str) -> Result<Option<PathBuf>, Error> {
        let KeyPair { cert, key } = self.pair(stem);
        Ok(if store::exists(&cert)? { Some(cert) } else { store::exists(&key)?.then_some(key) })
    }

    fn require_free(&self, stem: &str) -> Result<(), Error> {
        let Some(path) = self.taken(stem)? else { return Ok(()) };
        let fix = format!("run `quorate cert renew {stem}`, or delete {stem}.crt and {stem}.key first");
        Err(Error::file(&path, format!("it already exists; {fix}")))
    }

    fn certificate_paths(&self) -> Result<BTreeSet<PathBuf>, Error> {
        let paths: Result<BTreeSet<_>, _> =
            fs::read_dir(&self.path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut paths = paths.map_err(|error| Error::file(&self.path, error))?;
        paths.retain(|path| {
            let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            !is_hidden && path.extension().is_some_and(|extension| extension == "crt")
        });
        Ok(paths)
    }

    fn create_and_lock(&self) -> Result<File, Error> {
        fs::create_dir_all(&self.path)
            .map_err(|error| Error::file(&self.path, format!("cannot create the directory: {error}")))?;
        store::lock(&self.path)
    }

    fn lock_with_ca(&self) -> Result<File, Error> {
        if !store::exists(&self.pair(CA).cert)? {
            return Err(Error::file(&self.path, "it holds no ca.crt; run `quorate cert init`, or give another --dir"));
        }
        store::lock(&self.path)
    }
}

/// Signed certificates and their keys, not yet written.
#[derive(Default)]
struct Batch {
    files: Vec<PemFile>,
    report: Report,
}

impl Batch {
    fn issue(&mut self, ca: &Ca, pair: KeyPair, name: &str, profile: Profile<'_>, days: Days) -> Result<(), Error> {
        let (chain, key) = ca.issue(name, profile, days)?;
        self.files.push(PemFile::key(pair.key, key));
        self.add_leaf(ca, pair.cert, days, &chain)
    }

    fn add_leaf(&mut self, ca: &Ca, path: PathBuf, days: Days, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let summary = Summary::new(&path, &chain[0])?;
        // A CA created just before, for the same number of days, ends a moment earlier. That needs no warning.
        if ca.expiry().plus(60) < Timestamp::now().plus(days.seconds()) {
            let path = path.display();
            let expiry = summary.not_after;
            self.report.warnings.push(format!("{path} expires with its CA at {expiry}, in less than {days} days"));
        }
        self.report.certificates.push(summary);
        self.files.push(PemFile::certificates(path, chain));
        Ok(())
    }

    fn create(self) -> Result<Report, Error> {
        store::create(&self.files)?;
        Ok(self.report)
    }
}

fn summarize(
    path: &Path,
    chain: &[CertificateDer<'static>],
    trusted: Option<&[CertificateDer<'static>]>,
) -> Result<Summary, Error> {
    let mut summary = Summary::new(path, &chain[0])?;
    if summary.problem.is_none() && summary.kind != Kind::Ca {
        summary.problem = trusted.map_or(Some("no ca.crt to verify it".into()), |cas| ca::verify(chain, cas).err());
    }
    Ok(summary)
}

fn require_hosts(hosts: &[Host]) -> Result<(), Error> {
    if hosts.is_empty() { Err(Error::setting("a member certificate needs at least one host")) } else { Ok(()) }
}

fn reserved(name: &Name, reason: &str) -> Error {
    Error::setting(format!("the name {:?} is reserved: {reason}", name.as_str()))
}
