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
        let link = pki.join(name);
        // With a key beside it, the file is a certificate that the user has issued since.
        if !link.is_symlink() && !link.with_extension("key").exists() {
            relink(&link, target).map_err(failed(&link))?;
        }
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

fn relink(link: &Path, target: &Path) -> io::Result<()> {
    if link.exists() {
        fs::remove_file(link)?;
    }
    symlink(target, link)
}
