//! Makes `quorate cert renew` and `cert list` reach every file of a directory from `init`.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::layout::{CLIENTS, PLAN, failed};
use super::plan::Plan;
use crate::error::CliError;
use crate::saved_contexts::json_file;

/// Runs `renew` on the directory `pki`. If that is from `init`, first restores its links to the certificates, which
/// `scp -r` turns into copies and `rsync -r` omits, and afterwards updates the copies of the CA's certificate.
pub fn renew_everywhere<T>(pki: &Path, renew: impl FnOnce() -> Result<T, CliError>) -> Result<T, CliError> {
    let links = links(pki)?;
    if links.is_empty() {
        return renew();
    }
    for (name, target) in &links {
        restore_link(pki, name, target).map_err(failed(&pki.join(name)))?;
    }

    let ca = pki.join("ca.crt");
    let before = fs::read(&ca).map_err(failed(&ca))?;
    let renewed = renew()?;
    let after = fs::read(&ca).map_err(failed(&ca))?;
    if after == before {
        return Ok(renewed);
    }
    for copy in links.iter().map(|(_, target)| pki.join(target).with_file_name("ca.crt")) {
        if fs::read(&copy).is_ok_and(|content| content == before) {
            json_file::replace_file(&copy, &after).map_err(failed(&copy))?;
        } else {
            eprintln!("Warning: {} is not a copy of the CA's file, so update it yourself", copy.display());
        }
    }
    Ok(renewed)
}

/// The certificates that `pki` should link to, and of which it has neither a link nor a current copy.
pub fn unlinked_certificates(pki: &Path) -> Result<Vec<PathBuf>, CliError> {
    let read = |path: &Path| fs::read(pki.join(path)).ok();
    let mut links = links(pki)?;
    links.retain(|(name, target)| ![name, &substitute(name)].map(|link| read(link.as_ref())).contains(&read(target)));
    Ok(links.into_iter().map(|(_, target)| pki.join(target)).collect())
}

/// The name and the target of each link that `pki` should have. Empty unless it is from `init`.
fn links(pki: &Path) -> Result<Vec<(String, PathBuf)>, CliError> {
    let plan = pki.join("..").join(PLAN);
    if !plan.exists() || !pki.canonicalize().is_ok_and(|path| path.ends_with("pki")) {
        return Ok(Vec::new());
    }
    let plan: Plan = json_file::read(&plan)?;
    let clients = CLIENTS.map(|(user, directory)| (format!("{user}.crt"), format!("../{directory}/{user}.crt").into()));
    let member = |name| (format!("member-{name}.crt"), format!("../members/{name}/member.crt").into());
    let links = plan.hosts.iter().map(|host| member(host.name())).chain(clients);
    Ok(links.filter(|(_, target)| pki.join(target).exists()).collect())
}

/// The name of a link if the user has since issued a certificate with its usual one.
fn substitute(name: &str) -> String {
    format!("linked-{name}")
}

fn restore_link(pki: &Path, name: &str, target: &Path) -> io::Result<()> {
    let usual = pki.join(name);
    let substitute = pki.join(substitute(name));
    let is_taken = !usual.is_symlink() && usual.with_extension("key").exists();
    if !is_taken && substitute.is_symlink() {
        fs::remove_file(&substitute)?;
    }
    let link = if is_taken { substitute } else { usual };
    if link.is_symlink() {
        return Ok(());
    }
    if link.exists() {
        fs::remove_file(&link)?;
    }
    symlink(target, link)
}
