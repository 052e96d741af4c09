//! `member scale-down` in a cluster with named keyspaces. The cluster does the work, and the command only follows it.

use std::time::Instant;

use quorate_client::{Client, Error};
use quorate_proto::quorate_v1::{ScaleDownRequest, ScaleDownResponse};

use super::plan::{Candidate, Keyspace};
use crate::commands::member::drain::{Stall, summarize};
use crate::error::{CliError, describe};

/// The named keyspaces. etcd and older versions have none.
pub async fn list(client: &Client) -> Result<Vec<Keyspace>, Error> {
    let statuses = match client.keyspace_list().await {
        Err(error) if error.is_unimplemented() => Vec::new(),
        result => result?,
    };
    let named = statuses.into_iter().filter(|status| status.name != "default").map(|status| Keyspace {
        replicas: status.settings.and_then(|settings| settings.replicas).unwrap_or(0) as usize,
        name: status.name,
    });
    Ok(named.collect())
}

/// Has the cluster drain and remove `members`, and calls `on_removed` for each. Cancels the scale-down if it stalls.
///
/// Call it only if there are named keyspaces: it writes a catalog entry, which older versions cannot apply.
pub async fn remove(
    client: &Client,
    members: &[Candidate],
    mut on_removed: impl FnMut(&Candidate) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut remaining: Vec<&Candidate> = members.iter().collect();
    let mut reported = ScaleDownResponse::default();
    let mut stall = Stall::new(Instant::now());
    if !members.is_empty() {
        let names: Vec<String> = members.iter().map(|member| member.name.escape_debug().to_string()).collect();
        eprintln!("Removing {}. The cluster continues if this command exits", names.join(", "));
    }
    loop {
        // Without members, this cancels an earlier scale-down to a smaller size.
        let progress = match request(client, members).await {
            Err(error) if error.is_unimplemented() && members.is_empty() => return Ok(()),
            progress => progress.map_err(explain)?,
        };
        remaining.extract_if(.., |member| !progress.member_ids.contains(&member.id)).try_for_each(&mut on_removed)?;
        if remaining.is_empty() {
            return Ok(());
        }
        if !progress.keyspaces.is_empty() && progress.keyspaces != reported.keyspaces {
            eprintln!("Draining members: {}", summarize(&progress.keyspaces));
        }
        for problem in progress.problems.iter().filter(|problem| !reported.problems.contains(problem)) {
            eprintln!("Warning: {problem}");
        }
        if stall.observe(Instant::now(), progress.keyspaces.len() + remaining.len(), progress.problems.len()) {
            request(client, &[]).await.map_err(explain)?;
            return Err(CliError::failed(format!(
                "the members cannot be drained and removed: {}. The scale-down is canceled after {} of {} removals",
                progress.problems.join("; "),
                members.len() - remaining.len(),
                members.len()
            )));
        }
        reported = progress;
    }
}

async fn request(client: &Client, members: &[Candidate]) -> Result<ScaleDownResponse, Error> {
    let mut request = ScaleDownRequest::default();
    request.member_ids = members.iter().map(|member| member.id).collect();
    client.fleet().scale_down(request).await
}

fn explain(error: Error) -> CliError {
    if error.is_unimplemented() {
        return CliError::failed(
            "this version of the server cannot scale down by itself; upgrade it, or use `quorate member drain` and \
             `quorate member remove`",
        );
    }
    match error {
        Error::Unavailable { .. } => CliError::failed(format!(
            "{}. The cluster continues the scale-down; run the command again to follow it",
            describe(&error)
        )),
        error => error.into(),
    }
}
