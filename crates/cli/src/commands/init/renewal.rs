//! Makes `quorate cert renew` reach every file of a directory from `init`.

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
    let plan = pki.join("..").join(PLAN);
    if !plan.exists() || !pki.canonicalize().is_ok_and(|path| path.ends_with("pki")) {
        return renew();
    }
    let mut links = links(&json_file::read(&plan)?);
    links.retain(|(_, target)| pki.join(target).exists());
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

/// The name and the target of each link in `pki`.
fn links(plan: &Plan) -> Vec<(String, PathBuf)> {
    let clients = CLIENTS.map(|(user, directory)| (format!("{user}.crt"), format!("../{directory}/{user}.crt").into()));
    let member = |name| (format!("member-{name}.crt"), format!("../members/{name}/member.crt").into());
    plan.hosts.iter().map(|host| member(host.name())).chain(clients).collect()
}

/// Links to `target` as `name`, or as `linked-NAME` if the user has since issued a certificate with that name.
fn restore_link(pki: &Path, name: &str, target: &Path) -> io::Result<()> {
    let usual = pki.join(name);
    let substitute = pki.join(format!("linked-{name}"));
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
