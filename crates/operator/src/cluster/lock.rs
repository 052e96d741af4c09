//! Turns authentication on in the named keyspaces before the members get `--enable-auth`, which locks only the default.

use std::net::IpAddr;

use quorate_admin::apply::{self, Desired, Prune};
use quorate_client::KeyspaceStatus;
use serde_json::json;

use super::view::View;
use crate::api::QuorateCluster;
use crate::connection::Login;
use crate::error::Error;
use crate::pki::Authority;

/// Locks the open keyspaces if the spec is about to lock the default one. Returns what keeps it from doing that yet.
pub async fn named_keyspaces(
    cluster: &QuorateCluster,
    ca: &Authority,
    addresses: &[IpAddr],
    view: &View,
) -> Option<String> {
    for keyspace in to_lock(cluster, view) {
        let name = &keyspace.name;
        let cause = if keyspace.leader().is_none() || keyspace.is_being_set_up() {
            format!("it is {}", keyspace.state)
        } else {
            let Err(error) = lock(cluster, ca, addresses, name).await else { continue };
            error.to_string()
        };
        return Some(format!("authentication stays off until keyspace {name} can be locked: {cause}"));
    }
    None
}

/// Once the default keyspace is locked, an open one is somebody's choice.
fn to_lock<'a>(cluster: &QuorateCluster, view: &'a View) -> Vec<&'a KeyspaceStatus> {
    let is_enabling = cluster.spec.auth.enabled && view.keyspaces.first().is_some_and(KeyspaceStatus::is_open);
    let needs_lock = |keyspace: &&KeyspaceStatus| is_enabling && !keyspace.is_locked() && !keyspace.is_declared_open();
    view.named_keyspaces().iter().filter(needs_lock).collect()
}

/// Root logs in with a certificate from the cluster's CA. The keyspace's other users stay as they are.
async fn lock(cluster: &QuorateCluster, ca: &Authority, addresses: &[IpAddr], name: &str) -> Result<(), Error> {
    let login = Login::new(cluster, ca, addresses, Some(name))?;
    let target = login.apply_target();
    let desired = Desired::from_json(json!({ "auth": true, "users": [{ "name": "root" }] }))?;
    Ok(apply::plan(&target, &desired, Prune::nothing()).await?.execute(|_| {}).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::cluster;

    fn keyspace(name: &str, is_auth_enabled: Option<bool>) -> KeyspaceStatus {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.name = name.into();
        keyspace.is_auth_enabled = is_auth_enabled;
        keyspace.settings.get_or_insert_default().open = Some(name == "declared");
        keyspace
    }

    #[test]
    fn keyspaces_are_locked_only_while_authentication_is_being_turned_on() {
        for (is_wanted, in_default, expected) in [
            (true, Some(false), &["open", "silent"][..]),
            (true, Some(true), &[]),
            (true, None, &[]),
            (false, Some(false), &[]),
        ] {
            let named = [("open", Some(false)), ("declared", Some(false)), ("locked", Some(true)), ("silent", None)];
            let keyspaces = [("default", in_default)].into_iter().chain(named);
            let view =
                View { keyspaces: keyspaces.map(|(name, auth)| keyspace(name, auth)).collect(), ..View::default() };
            let cluster = cluster(json!({ "auth": { "enabled": is_wanted } }));
            let names: Vec<_> = to_lock(&cluster, &view).into_iter().map(|keyspace| keyspace.name.as_str()).collect();
            assert_eq!(names, expected, "{is_wanted} with {in_default:?}");
        }
    }
}
