//! Chooses one of several endpoints, for a command that works on a single member.

use futures::future::{join_all, select_ok};
use quorate_client::{Client, Error};
use quorate_proto::etcdserverpb::{RangeRequest, StatusRequest};

/// Returns a client for a member that has applied every acknowledged write.
///
/// The first endpoint may be down, a learner or cut off from the others, so this takes the first member that completes
/// a linearizable read. Without a quorum none does, and it warns and takes the member that has applied the most.
pub async fn up_to_date(client: &Client) -> Result<Client, Error> {
    let members: Vec<Client> = client.endpoints().iter().map(|url| client.at(url)).collect::<Result<_, _>>()?;
    let error = match select_ok(members.iter().map(|member| Box::pin(catch_up(member)))).await {
        Ok((member, _)) => return Ok(member.clone()),
        Err(error) => error,
    };
    let applied = join_all(members.iter().map(applied_index)).await;
    let responding = members.iter().zip(applied).filter_map(|(member, applied)| Some((member, applied?)));
    let (member, _) = responding.max_by_key(|(_, applied)| *applied).ok_or(error)?;
    let url = member.endpoints().concat();
    eprintln!("Warning: no member can confirm that it is up to date; using {url}, which may lack recent writes");
    Ok(member.clone())
}

async fn catch_up(member: &Client) -> Result<&Client, Error> {
    match member.kv().range(RangeRequest { key: "health".into(), ..RangeRequest::default() }).await {
        // Permissions are checked after the quorum has confirmed the read.
        Err(error) if !error.is_permission_denied() => Err(error),
        Ok(_) | Err(_) => Ok(member),
    }
}

/// `None` if the member does not respond, or is a learner, which rejects most requests.
async fn applied_index(member: &Client) -> Option<u64> {
    let status = member.maintenance().status(StatusRequest {}).await.ok()?;
    (!status.is_learner).then_some(status.raft_applied_index)
}
