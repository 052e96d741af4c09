//! Writes the directory of a cluster. No key is ever replaced.
//!
//! ```text
//! cluster.json     the plan
//! encryption.key   the original of each member's copy
//! quorate.env      credentials for the backup, if there are any
//! pki/             the CA, and a link to each certificate, so that `quorate cert renew` finds them all
//! members/NAME/    everything that one member needs
//! admin/           the root user's certificate and context
//! prometheus/      a scrape job and its certificate
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use quorate_tls::pki::{Days, Directory, Host, Name};

use super::plan::{Address, Plan};
use super::templates;
use crate::error::CliError;
use crate::saved_contexts::{self, SavedContext, json_file};

/// Each user who gets a certificate, and its directory.
pub(super) const CLIENTS: [(&str, &str); 2] = [("root", "admin"), ("monitor", "prometheus")];
pub(super) const PLAN: &str = "cluster.json";
const ENCRYPTION_KEY: &str = "encryption.key";
const ENVIRONMENT: &str = "quorate.env";

/// A cluster's directory, locked against other runs of `init`. Dropping it before [`commit`](Self::commit) removes
/// what this run has created.
pub(super) struct Layout {
    root: PathBuf,
    created: Vec<PathBuf>,
    _lock: File,
}

impl Layout {
    /// Creates the CA, the encryption key and the clients' files in a new or empty directory.
    pub fn create(root: &Path, plan: &Plan, environment: Option<&[u8]>) -> Result<Self, CliError> {
        let mut layout = Self::lock(root)?;
        if root.join(PLAN).exists() {
            let fix = "add members to it with --add, or choose another --dir";
            return Err(CliError::failed(format!("{} already holds a cluster's keys; {fix}", root.display())));
        }
        if fs::read_dir(root).map_err(failed(root))?.next().is_some() {
            return Err(CliError::failed(format!("{} is not empty; choose another --dir", root.display())));
        }
        for directory in ["pki", "members", "admin", "prometheus", "prometheus/targets"] {
            layout.create_directory(directory)?;
        }
        layout.pki().create_ca(Days::CA).map_err(CliError::failed)?;
        layout.write(ENCRYPTION_KEY, format!("{}\n", random_hex::<32>()?).as_bytes(), 0o600)?;
        if let Some(environment) = environment {
            layout.write(ENVIRONMENT, environment, 0o600)?;
        }
        for (user, directory) in CLIENTS {
            layout.pki().issue_client(&name(user)?, Days::LEAF).map_err(CliError::failed)?;
            layout.hand_over(user, directory, user)?;
        }
        layout.write("prometheus/quorate.yml", templates::prometheus_job(plan).as_bytes(), 0o600)?;
        Ok(layout)
    }

    /// Opens the directory of an earlier run.
    pub fn open(root: &Path) -> Result<(Self, Plan), CliError> {
        if !root.join(PLAN).exists() {
            return Err(CliError::failed(format!("{} is not from `quorate init`; give its --dir", root.display())));
        }
        let layout = Self::lock(root)?;
        Ok((layout, json_file::read(&root.join(PLAN))?))
    }

    fn lock(root: &Path) -> Result<Self, CliError> {
        Ok(Self { root: root.to_owned(), created: Vec::new(), _lock: json_file::lock_directory(root)? })
    }

    /// Writes a member's directory and its Prometheus target.
    pub fn add_member(&mut self, plan: &Plan, member: &Address, only_joins: bool) -> Result<(), CliError> {
        let member_name = member.name();
        let directory = format!("members/{member_name}");
        self.create_directory(&directory)?;
        // All members have one common name, so that the existing ones accept a new one without a change. A member
        // connects to itself, and to others on its machine, from a loopback address.
        let mut hosts = Vec::from(Host::loopback());
        hosts.retain(|host| *host != member.host);
        hosts.insert(0, member.host.clone());
        let report = self.pki().issue_member(&name("member")?, &hosts, Days::LEAF).map_err(CliError::failed)?;
        report.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
        self.hand_over("member", &directory, &format!("member-{member_name}"))?;

        self.copy(ENCRYPTION_KEY, &format!("{directory}/{ENCRYPTION_KEY}"))?;
        if self.root.join(ENVIRONMENT).exists() {
            self.copy(ENVIRONMENT, &format!("{directory}/{ENVIRONMENT}"))?;
        }
        let config = templates::member_config(plan, member, only_joins);
        self.write(&format!("{directory}/quorate.yaml"), config.as_bytes(), 0o600)?;
        if !plan.shares_machine(member) {
            self.write(&format!("{directory}/install.sh"), templates::INSTALL_SCRIPT.as_bytes(), 0o700)?;
        }
        let target = templates::prometheus_target(plan, member);
        self.write(&format!("prometheus/targets/{member_name}.json"), target.as_bytes(), 0o600)
    }

    /// Records the plan, lists its members in the administrator's context, and keeps the files.
    pub fn commit(mut self, plan: &Plan) -> Result<(), CliError> {
        let admin = SavedContext {
            endpoints: plan.hosts.iter().map(|member| member.client().to_string()).collect(),
            cacert: Some("ca.crt".to_owned()),
            cert: Some("root.crt".to_owned()),
            key: Some("root.key".to_owned()),
            ..SavedContext::default()
        };
        let root = self.root.canonicalize().map_err(failed(&self.root))?;
        for path in &self.created {
            // A key was moved into its directory after it was recorded.
            let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
            for path in entries.chain([path.clone()]).filter(|path| path.exists() && !path.is_symlink()) {
                quorate_os::files::copy_owner(&root, &File::open(&path).map_err(failed(&path))?);
            }
        }
        json_file::write(&self.root.join("admin").join(saved_contexts::FILE_NAME), &admin)?;
        json_file::write(&self.root.join(PLAN), plan)?;
        self.created.clear();
        Ok(())
    }

    fn pki(&self) -> Directory {
        Directory::new(self.root.join("pki"))
    }

    /// Moves a new certificate and its key from the CA's directory to their user's, and leaves `LINK.crt` behind.
    fn hand_over(&mut self, stem: &str, directory: &str, link: &str) -> Result<(), CliError> {
        let files = [format!("{stem}.crt"), format!("{stem}.key")];
        self.created.extend(files.iter().map(|file| self.root.join("pki").join(file)));
        for file in &files {
            let from = self.root.join("pki").join(file);
            fs::rename(&from, self.root.join(directory).join(file)).map_err(failed(&from))?;
        }
        let link = self.root.join(format!("pki/{link}.crt"));
        symlink(format!("../{directory}/{stem}.crt"), &link)
            .and_then(|()| sync_parent(&link))
            .map_err(failed(&link))?;
        self.created.push(link);
        self.copy("pki/ca.crt", &format!("{directory}/ca.crt"))
    }

    fn create_directory(&mut self, relative: &str) -> Result<(), CliError> {
        let path = self.root.join(relative);
        fs::create_dir(&path).and_then(|()| sync_parent(&path)).map_err(failed(&path))?;
        self.created.push(path);
        Ok(())
    }

    fn copy(&mut self, from: &str, to: &str) -> Result<(), CliError> {
        let from = self.root.join(from);
        self.write(to, &fs::read(&from).map_err(failed(&from))?, 0o600)
    }

    fn write(&mut self, relative: &str, bytes: &[u8], mode: u32) -> Result<(), CliError> {
        let path = self.root.join(relative);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path).map_err(failed(&path))?;
        self.created.push(path.clone());
        file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| sync_parent(&path)).map_err(failed(&path))
    }
}

impl Drop for Layout {
    fn drop(&mut self) {
        for path in self.created.iter().rev() {
            // The error that led here is the one to report.
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        }
    }
}

/// `N` random bytes in hexadecimal.
pub(super) fn random_hex<const N: usize>() -> Result<String, CliError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| CliError::failed("the system provides no random numbers"))?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}

fn name(text: &str) -> Result<Name, CliError> {
    text.parse().map_err(|error: quorate_tls::Error| CliError::failed(error))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> CliError + '_ {
    move |error| CliError::failed(format!("{}: {error}", path.display()))
}
