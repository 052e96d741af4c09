//! `member replace`: replaces a failed member in one command.
//!
//! The steps are derived from the cluster's current state ([`plan`]), so an interrupted run is completed by running the
//! command again. The failed member is removed first: it contributes nothing to the quorum, and the cluster rejects
//! additions while it is listed. The new member does not vote until it has caught up, so quorum is not at risk if it
//! never starts.

use std::collections::BTreeSet;

use clap::Args;
use quorate_client::Client;
use quorate_endpoint::normalize_advertised;
use quorate_proto::etcdserverpb::{Member, MemberAddRequest, MemberListRequest};
use quorate_proto::quorate_v1::ClusterHealthRequest;
use quorate_proto::quorum::{Loss, Vote, Votes};

use super::{find_member, print_start_environment, split_urls};
use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::output::print_line;

/// Arguments of `member replace`.
#[derive(Debug, Clone, Default, Args)]
pub struct ReplaceArgs {
    /// The failed member: its name or hexadecimal ID
    #[arg(value_name = "MEMBER_ID")]
    id: Option<String>,

    /// Name of the new member [default: the failed member's name]
    #[arg(value_name = "NAME")]
    name: Option<String>,

    /// Comma-separated peer URLs of the new member; the failed member's can be reused
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
    peer_urls: String,
}

/// A membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Add,
    Remove,
}

/// The steps that remain.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Plan {
    steps: Vec<Step>,
    /// Name of the new member, if it is known.
    name: Option<String>,
    /// A learner is replaced by a learner.
    is_learner: bool,
}

/// Plans the replacement, or explains why it is unsafe. `responsive` holds the IDs of the members that respond.
fn plan(members: &[Member], responsive: &BTreeSet<u64>, failed: u64, urls: &[String]) -> Result<Plan, String> {
    let shares_url = |member: &&Member| member.peer_urls.iter().any(|url| urls.contains(url));
    let new = members.iter().filter(|member| member.id != failed).find(shares_url);
    if let Some(new) = new.filter(|new| !new.name.is_empty()) {
        return Err(format!(
            "{} is the address of member {:x} ({}), which has been started: if it is the replacement, finish with \
             `quorate member remove {failed:x}`; otherwise choose different --peer-urls",
            urls.join(","),
            new.id,
            new.name
        ));
    }
    if let Some(new) = new.filter(|new| new.peer_urls.iter().collect::<BTreeSet<_>>() != urls.iter().collect()) {
        return Err(format!("member {:x} has only some of these --peer-urls: give all of its own, or none", new.id));
    }
    let Some(member) = members.iter().find(|member| member.id == failed) else {
        return match new {
            Some(new) => Ok(Plan { steps: vec![], name: None, is_learner: new.is_learner }),
            None if members.iter().any(|member| !responsive.contains(&member.id)) => Err(format!(
                "member {failed:x} does not exist, and another member is not responding: check the ID with `quorate \
                     member list`. If the member was already removed, finish with `quorate member add`"
            )),
            // An earlier run already removed it.
            None => Ok(Plan { steps: vec![Step::Add], name: None, is_learner: false }),
        };
    };
    if responsive.contains(&failed) {
        return Err(format!(
            "member {failed:x} ({}) is still responding: stop it first. To move a healthy member, add the new one, \
             wait until it is serving, then remove the old one",
            member.name
        ));
    }
    let vote = |member: &Member| {
        let is_up = responsive.contains(&member.id);
        // A member that was added but never started has no vote yet, although it is listed as a voter.
        let has_started = is_up || !member.name.is_empty();
        (member.id, Vote::new(!member.is_learner && has_started, is_up))
    };
    let quorum: Votes<_> = members.iter().map(vote).collect();
    if !quorum.can_lose(&failed, Loss::Disk) {
        let responding = quorum.count(Vote::Up);
        let votes = responding + quorum.count(Vote::Down);
        return Err(format!(
            "quorum lost: only {responding} of {votes} voters are responding, and a membership change needs {}. \
             Restart another member. If that is impossible, run `quorate recover`",
            votes / 2 + 1
        ));
    }
    let steps = if new.is_some() { vec![Step::Remove] } else { vec![Step::Remove, Step::Add] };
    let name = Some(member.name.clone()).filter(|name| !name.is_empty());
    Ok(Plan { steps, name, is_learner: member.is_learner })
}

impl ReplaceArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let failed = resolve_failed(self.id.as_deref(), context).await?;
        let urls = split_urls(&self.peer_urls)?;
        // The cluster would reject these only after the removal.
        for url in &urls {
            normalize_advertised(url).map_err(|error| CliError::usage(format!("--peer-urls: {url}: {error}")))?;
        }
        let client = context.client().await?;
        let responsive = responsive_members(&client).await?;
        // Serializable, because there may be no quorum. The leader validates each change again.
        let members = list(&client, false).await?;
        let plan = plan(&members, &responsive, failed, &urls).map_err(CliError::failed)?;
        let name = self.name.or(plan.name);
        let name = name.ok_or_else(|| CliError::usage("the failed member's name is unknown: specify NAME"))?;
        if let Some(other) = members.iter().find(|member| member.id != failed && member.name == name) {
            return Err(CliError::failed(format!("member {:x} is named {name}: choose another NAME", other.id)));
        }
        if !plan.steps.contains(&Step::Remove) {
            eprintln!(
                "Warning: member {failed:x} is not in the cluster, so none is removed. Unless an earlier run has \
                 removed it, check the ID, and undo this with `quorate member remove`"
            );
        }
        for step in plan.steps {
            match step {
                Step::Add => {
                    let request = MemberAddRequest { peer_urls: urls.clone(), is_learner: plan.is_learner };
                    let response = client.cluster().member_add(request).await.map_err(|error| {
                        let reason = format!(
                            "{}: the new member cannot be added yet. All remaining members must be responding: restart \
                             or replace them, then run the command again",
                            describe(&error)
                        );
                        CliError::failed(reason)
                    })?;
                    print_line(format_args!("Member {:x} added", response.member.map_or(0, |member| member.id)))?;
                }
                Step::Remove => {
                    super::remove(&client, failed).await?;
                    print_line(format_args!("Member {failed:x} removed"))?;
                }
            }
        }
        print_line("Start the new member with an empty data directory and:")?;
        let members = list(&client, true).await?;
        let new = members.iter().find(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
        print_start_environment(&name, new.map_or(0, |member| member.id), &members, &self.peer_urls)
    }
}

/// The ID of a member, or one that an interrupted run may have removed.
async fn resolve_failed(member: Option<&str>, context: &Context) -> Result<u64, CliError> {
    let member = member.ok_or_else(|| CliError::usage("member ID is not provided"))?;
    // IDs are hashes of 64 bits. A short word such as `db4` is a mistyped name, although it is valid hexadecimal.
    let full_id = u64::from_str_radix(member, 16).ok().filter(|id| *id > u64::from(u32::MAX));
    find_member(member, context).await?.or(full_id).ok_or_else(|| {
        CliError::usage(format!(
            "no member has the name or ID {member:?}; see `quorate member list`. If an interrupted run has removed it, \
             give the ID that it printed"
        ))
    })
}

/// IDs of the members that respond to their peers.
async fn responsive_members(client: &Client) -> Result<BTreeSet<u64>, CliError> {
    let health = client.quorate().cluster_health(ClusterHealthRequest {}).await.map_err(|error| {
        if error.is_unimplemented() {
            let reason = "this is not a Quorate cluster: use `member remove`, then `member add`";
            return CliError::new(Exit::BadFeature, reason);
        }
        CliError::from(error)
    })?;
    // Only a member that responded has an engine.
    Ok(health.members.into_iter().filter(|member| !member.engine.is_empty()).map(|member| member.id).collect())
}

async fn list(client: &Client, linearizable: bool) -> Result<Vec<Member>, CliError> {
    let request = MemberListRequest { linearizable };
    Ok(client.cluster().member_list(request).await?.members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        Member { id, name: name.to_owned(), peer_urls: vec![format!("http://{id}:1")], ..Member::default() }
    }

    fn decide(members: &[Member], responsive: &[u64], urls: &str) -> Result<Vec<Step>, String> {
        let responsive = responsive.iter().copied().collect();
        let urls: Vec<_> = urls.split(',').map(str::to_owned).collect();
        plan(members, &responsive, 3, &urls).map(|plan| plan.steps)
    }

    #[test]
    fn replacement_is_planned_and_resumes_after_interruption() {
        let three = [member(1, "a"), member(2, "b"), member(3, "c")];
        let new = "http://4:1";
        let same = "http://3:1";
        assert_eq!(decide(&three, &[1, 2], new), Ok(vec![Step::Remove, Step::Add]));
        assert_eq!(decide(&three, &[1, 2], same), Ok(vec![Step::Remove, Step::Add]));
        assert_eq!(decide(&three[..2], &[1, 2], new), Ok(vec![Step::Add]));
        let added = [member(1, "a"), member(2, "b"), member(4, "")];
        assert_eq!(decide(&added, &[1, 2], new), Ok(vec![]));
        // The new member was added manually.
        assert_eq!(decide(&[three.to_vec(), vec![member(4, "")]].concat(), &[1, 2], new), Ok(vec![Step::Remove]));
        let learner = Member { is_learner: true, ..member(3, "c") };
        assert_eq!(decide(&[member(1, "a"), learner], &[1], new), Ok(vec![Step::Remove, Step::Add]));
    }

    #[test]
    fn unsafe_replacements_are_rejected_with_a_reason() {
        let three = [member(1, "a"), member(2, "b"), member(3, "c")];
        let rejection =
            |members: &[Member], responsive: &[u64], urls: &str| decide(members, responsive, urls).unwrap_err();
        assert!(rejection(&three, &[1, 2, 3], "http://4:1").starts_with("member 3 (c) is still responding"));
        assert!(
            rejection(&three, &[1], "http://4:1")
                .starts_with("quorum lost: only 1 of 3 voters are responding, and a membership change needs 2")
        );
        assert!(rejection(&three, &[1, 2], "http://2:1").contains("is the address of member 2 (b)"));
        assert!(rejection(&three, &[1, 2], "http://4:1,http://2:1").contains("is the address of member 2 (b)"));
        let added = [three.to_vec(), vec![member(4, "")]].concat();
        assert!(rejection(&added, &[1, 2], "http://4:1,http://5:1").starts_with("member 4 has only some"));
        let mistyped = [member(1, "a"), member(2, "b"), member(5, "e")];
        assert!(rejection(&mistyped, &[1, 2], "http://4:1").starts_with("member 3 does not exist"));
        let with_learner = [member(1, "a"), Member { is_learner: true, ..member(5, "e") }];
        assert!(rejection(&with_learner, &[1], "http://4:1").starts_with("member 3 does not exist"));
        // An earlier replacement that has not started does not raise the quorum size.
        let five = [three.to_vec(), vec![member(5, "e"), member(6, "f"), member(7, "")]].concat();
        assert_eq!(decide(&five, &[1, 2, 5], "http://8:1"), Ok(vec![Step::Remove, Step::Add]));
    }
}
