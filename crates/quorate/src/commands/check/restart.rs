//! `check restart`: the condition that a rolling restart must meet before it stops a member. It changes nothing.

use std::time::{Duration, Instant};

use clap::Args;
use dns_lookup::LookupErrorKind;
use quorate_admin::restart::{Quorum, first_hazard, is_running};
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, describe};
use quorate_cli::go_compat;
use quorate_cli::output::{print_line, printable};
use quorate_client::{Client, Error, KeyspaceStatus, Member};
use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_proto::quorate_v1::{ClusterOverviewRequest, ClusterOverviewResponse};

use crate::keys::KeyArgs;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many surveys in a row may fail during a wait. One timeout on a busy member must not end it.
const FAILURES_MAX: u32 = 3;
/// How long the name of `--while-resolves` may have no address, as it briefly does when a readiness probe fails.
const UNRESOLVED_MAX: Duration = Duration::from_secs(15);

/// Arguments of `check restart`.
#[derive(Debug, Clone, Args)]
pub struct RestartArgs {
    /// The members' names, in the order of their restarts [default: the member at --endpoints]
    #[arg(value_name = "MEMBER")]
    members: Vec<String>,

    /// Wait up to this long for the restart to become safe
    #[arg(long, value_name = "DURATION", value_parser = go_compat::parse_duration)]
    wait: Option<Duration>,

    /// Stop waiting once DNS has said for 15 s that this name has no address
    #[arg(long, value_name = "HOST", requires = "wait")]
    while_resolves: Option<String>,

    /// Also fail if a member's data needs an encryption key that is not among those given here; a key flag implies it
    #[arg(long)]
    compare_keys: bool,

    #[command(flatten)]
    keys: KeyArgs,
}

/// The cluster as one member sees it. It needs no quorum.
struct Survey {
    members: Vec<Member>,
    keyspaces: Vec<KeyspaceStatus>,
    served_by: u64,
}

impl Survey {
    async fn take(client: &Client) -> Result<Self, Error> {
        let list = client.cluster().member_list(MemberListRequest { linearizable: false }).await?;
        Ok(Self {
            served_by: list.header.map_or(0, |header| header.member_id),
            members: list.members,
            keyspaces: client.keyspace_list().await?,
        })
    }

    fn hazard(&self, order: &[String]) -> Option<String> {
        let quorums: Vec<_> = self.keyspaces.iter().map(|keyspace| Quorum::new(keyspace, &self.members)).collect();
        first_hazard(&quorums, order).map(|hazard| printable(&hazard))
    }

    /// The outages that no waiting can avoid, because a keyspace has too few replicas.
    fn interruptions(&self, order: &[String]) -> Vec<String> {
        let small = self.keyspaces.iter().filter(|keyspace| keyspace.replicas.len() < 3 && !keyspace.is_unavailable());
        let quorums: Vec<_> = small.map(|keyspace| (&keyspace.name, Quorum::new(keyspace, &self.members))).collect();
        let describe = |member: &String| {
            let mut interrupted = quorums.iter().filter(|(_, quorum)| !quorum.can_lose_disk(member));
            let (first, _) = interrupted.next()?;
            let keyspaces = match interrupted.count() {
                0 => format!("keyspace {first} has"),
                more => format!("keyspace {first} and {more} more have"),
            };
            Some(format!("{keyspaces} fewer than three replicas, and will be unavailable while {member} is down"))
        };
        order.iter().filter_map(describe).collect()
    }

    fn runs_a_replica(&self, member: &Member) -> bool {
        let mut replicas = self.keyspaces.iter().flat_map(|keyspace| &keyspace.replicas);
        replicas.any(|replica| replica.member_id == member.id && is_running(replica))
    }
}

impl RestartArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        if self.members.is_empty() && context.endpoints().await?.len() > 1 {
            return Err(CliError::usage("several endpoints are configured; name the members that you will restart"));
        }
        let client = context.without_keyspace().client().await?;
        check_releases(&client).await?;
        let survey = Survey::take(&client).await?;
        let order = self.order(&survey)?;
        if self.compare_keys || self.keys.are_given() {
            compare_keys(&client, &survey, &self.keys).await?;
        }
        if let Some(hazard) = survey.hazard(&order) {
            self.wait_until_safe(&client, &order, hazard).await?;
        }
        // After the wait, so that a hook that cannot prevent the stop still delays it.
        check_tls(&client, &order).await?;
        survey.interruptions(&order).iter().for_each(|warning| eprintln!("Warning: {}", printable(warning)));
        print_line(format_args!("Safe to restart: {}", printable(&order.join(", then "))))
    }

    /// Leaves out names that have not joined yet, as when a rollout also adds members.
    fn order(&self, survey: &Survey) -> Result<Vec<String>, CliError> {
        // A gRPC proxy lists itself, without an ID.
        if survey.members.iter().any(|member| member.id == 0) {
            return Err(CliError::failed("the endpoint is a proxy, which hides the members; give a member's address"));
        }
        if self.members.is_empty() {
            let own = survey.members.iter().find(|member| member.id == survey.served_by);
            let own = own.ok_or_else(|| CliError::failed("the endpoint is no longer a member"))?;
            return Ok(vec![own.name.clone()]);
        }
        let is_member = |name: &String| survey.members.iter().any(|member| member.name == *name);
        let (known, unknown): (Vec<_>, Vec<_>) = self.members.iter().cloned().partition(is_member);
        let problem = format!("no member is named {}", printable(&unknown.join(" or ")));
        if known.is_empty() {
            return Err(CliError::usage(format!("{problem}; see `quorate member list`")));
        }
        if !unknown.is_empty() {
            eprintln!("Warning: {problem}");
        }
        Ok(known)
    }

    async fn wait_until_safe(&self, client: &Client, order: &[String], mut hazard: String) -> Result<(), CliError> {
        let Some(limit) = self.wait else { return Err(CliError::failed(hazard)) };
        eprintln!("Waiting: {hazard}");
        let started = Instant::now();
        let mut last_resolved = started;
        let mut failures = 0;
        while started.elapsed() < limit {
            tokio::time::sleep(POLL_INTERVAL).await;
            match Survey::take(client).await {
                Ok(survey) => {
                    let Some(current) = survey.hazard(order) else { return Ok(()) };
                    hazard = current;
                    failures = 0;
                }
                Err(error) if failures < FAILURES_MAX => {
                    eprintln!("Warning: {}", describe(&error));
                    failures += 1;
                }
                Err(error) => return Err(error.into()),
            }
            if let Some(host) = &self.while_resolves {
                if !has_no_address(host.clone()).await {
                    last_resolved = Instant::now();
                } else if last_resolved.elapsed() > UNRESOLVED_MAX {
                    return Err(CliError::failed(format!("{hazard}. Stopped waiting, because {host} has no address")));
                }
            }
        }
        Err(CliError::failed(hazard))
    }
}

/// Whether DNS answers that the name has no address. An outage of DNS says nothing about the name.
async fn has_no_address(host: String) -> bool {
    let lookup = tokio::task::spawn_blocking(move || dns_lookup::getaddrinfo(Some(&host), None, None).err());
    let error = lookup.await.ok().flatten();
    error.is_some_and(|error| matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData))
}

/// Fails if a member runs a release from which this one cannot be reached one member at a time.
async fn check_releases(client: &Client) -> Result<(), CliError> {
    let old = match client.overview().cluster_overview(ClusterOverviewRequest::default()).await {
        Err(error) if error.is_unimplemented() => Some("the endpoint runs etcd or".to_owned()),
        overview => old_member(&overview?).map(|name| format!("{} runs", printable(name))),
    };
    let Some(old) = old else { return Ok(()) };
    Err(CliError::failed(format!(
        "{old} a release of Quorate older than 0.4.0, and the upgrade goes through 0.4.0; upgrade every member to \
         0.4.0 first, and check those restarts with that version's `quorate`"
    )))
}

/// The name of a member whose report has no version. One that is down or starting has no report.
fn old_member(overview: &ClusterOverviewResponse) -> Option<&str> {
    let old = overview.members.iter().filter(|member| member.report.as_ref().is_some_and(|it| it.version.is_empty()));
    // An old member also drops the version from the reports that it relays.
    let named = old.filter_map(|member| member.health.as_ref()).min_by_key(|member| member.id != overview.member_id);
    named.map(|member| member.name.as_str())
}

/// Fails if one of the members runs only because its connections are older than its TLS files.
async fn check_tls(client: &Client, order: &[String]) -> Result<(), CliError> {
    let overview = client.overview().cluster_overview(ClusterOverviewRequest::default()).await?;
    for member in overview.members {
        let name = member.health.unwrap_or_default().name;
        if let Some(problem) = member.report.unwrap_or_default().tls_problems.first().filter(|_| order.contains(&name))
        {
            let text = format!("{name} would not rejoin, because it has a TLS problem: {problem}");
            return Err(CliError::failed(printable(&text)));
        }
    }
    Ok(())
}

/// Fails if a running member could not open its data after a restart with `keys`.
async fn compare_keys(client: &Client, survey: &Survey, keys: &KeyArgs) -> Result<(), CliError> {
    let given: Vec<String> = keys.ids()?.iter().map(ToString::to_string).collect();
    for member in survey.members.iter().filter(|member| survey.runs_a_replica(member)) {
        let Some(url) = member.client_urls.first() else { continue };
        let name = printable(&member.name);
        let metrics = async { client.at(url)?.metrics().await }.await.map_err(|error| {
            CliError::failed(format!("cannot ask {name} for its encryption key's ID: {}", describe(&error)))
        })?;
        if let Some(needed) = key_id(&metrics)
            && !given.iter().any(|id| id == needed)
        {
            return Err(CliError::failed(format!(
                "{name} would not start again: its data is encrypted with key {}, which the new settings lack; keep \
                 that key, as the current or the old one",
                printable(needed)
            )));
        }
    }
    Ok(())
}

/// The ID of the master key in a member's metrics. `None` if its data is not encrypted.
fn key_id(metrics: &str) -> Option<&str> {
    let rest = metrics.lines().find_map(|line| line.strip_prefix("quorate_encryption_enabled{key_id=\""))?;
    rest.split('"').next().filter(|id| !id.is_empty())
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate_v1::MemberOverview;

    use super::*;

    #[test]
    fn only_a_report_without_a_version_shows_an_old_member() {
        for (versions, expected) in [
            ([Some("0.4.0"), Some("0.5.0"), Some("0.4.0")], None),
            ([None, Some("0.4.0"), None], None),
            ([None, Some("0.4.0"), Some("")], Some("c")),
            // The responding member is the only one that is certainly old.
            ([Some(""), Some(""), Some("")], Some("b")),
        ] {
            let mut overview = ClusterOverviewResponse::default();
            overview.member_id = 2;
            for ((id, name), version) in (1..).zip(["a", "b", "c"]).zip(versions) {
                let mut member = MemberOverview::default();
                let health = member.health.get_or_insert_default();
                health.id = id;
                health.name = name.into();
                if let Some(version) = version {
                    member.report.get_or_insert_default().version = version.into();
                }
                overview.members.push(member);
            }
            assert_eq!(old_member(&overview), expected, "{versions:?}");
        }
    }
}
