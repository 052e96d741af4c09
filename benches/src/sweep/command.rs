//! Runs a command line with `quorate`, or with the program of etcd that has the command.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_testkit::program;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::site::{At, Site, archive_url};
use crate::cluster::System;
use crate::cpu_clock;

/// Writes the files that the rows' commands read.
pub fn write_inputs(site: &Site) -> Result<()> {
    let roles: String = (0..site.data.keys.div_ceil(100)).map(|n| format!("  - name: name-{n}\n")).collect();
    fs::write(site.dir().join("roles.yaml"), format!("roles:\n{roles}"))?;
    fs::write(site.dir().join("server.yaml"), "name: one\n")?;
    fs::write(site.dir().join("password"), "password\n")?;
    fs::write(site.dir().join("txn"), "mod(\"a\") = \"0\"\n\nput a 1\n\nput a 2\n\n")?;
    Ok(fs::write(site.dir().join("value"), site.at(0).value())?)
}

/// Runs `line`, and returns the command's CPU time.
///
/// The line may contain the placeholders of [`expand`]. If it ends in `< FILE`, that is the input. If it ends in
/// `| TEXT`, the command is killed when it has printed the text.
pub async fn run(at: At<'_>, line: &str) -> Result<Duration> {
    let site = at.site;
    let line = expand(at, line);
    let (line, awaited) = split_off(&line, " | ");
    let (line, input) = split_off(line, " < ");
    let errors = site.dir().join("stderr");

    let mut command = Command::from(program(&binary(&site.system, line)));
    command.args(line.split(' ')).current_dir(site.dir()).kill_on_drop(true);
    // Both programs read etcdctl's variables. Contexts must not reach the developer's own configuration.
    command.env("ETCDCTL_ENDPOINTS", site.endpoint()).env("ETCDCTL_COMMAND_TIMEOUT", "10m");
    command.env("XDG_CONFIG_HOME", site.dir());
    command.stdin(input.map_or_else(|| Ok(Stdio::null()), |name| File::open(site.dir().join(name)).map(Stdio::from))?);
    command.stdout(if awaited.is_some() { Stdio::piped() } else { Stdio::null() }).stderr(File::create(&errors)?);

    let before = cpu_clock::of_ended_children()?;
    let mut child = command.spawn().with_context(|| format!("cannot start `{line}`"))?;
    let has_succeeded = match awaited {
        Some(text) => kill_after_printing(&mut child, text).await?,
        None => child.wait().await?.success(),
    };
    ensure!(has_succeeded, "`{line}` failed: {}", String::from_utf8_lossy(&fs::read(errors)?).trim_end());
    Ok(cpu_clock::of_ended_children()? - before)
}

fn expand(at: At<'_>, line: &str) -> String {
    line.replace("{key}", &String::from_utf8_lossy(&at.key()))
        .replace("{prefix}", &String::from_utf8_lossy(&at.prefix()))
        .replace("{name}", &at.name())
        .replace("{lease}", &format!("{:x}", at.lease()))
        .replace("{revision}", &at.site.revision.to_string())
        .replace("{previous}", &(at.site.revision - 1).to_string())
        .replace("{archive}", &archive_url(at.site.dir()))
}

fn split_off<'a>(line: &'a str, operator: &str) -> (&'a str, Option<&'a str>) {
    line.split_once(operator).map_or((line, None), |(line, operand)| (line, Some(operand)))
}

fn binary(system: &System, line: &str) -> PathBuf {
    if system.is_quorate() {
        return system.binary.clone();
    }
    let is_offline = ["snapshot restore", "snapshot status"].iter().any(|command| line.starts_with(command));
    system.binary.with_file_name(if is_offline { "etcdutl" } else { "etcdctl" })
}

/// Returns whether the text was printed.
async fn kill_after_printing(child: &mut Child, text: &str) -> Result<bool> {
    let mut lines = BufReader::new(child.stdout.take().context("the output is not a pipe")?).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        if line.ends_with(text.as_bytes()) {
            child.kill().await?;
            return Ok(true);
        }
    }
    Ok(false)
}
