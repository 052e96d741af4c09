//! The Kubernetes objects of a keyspace, as functions of its spec and its cluster's.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::settings;
use crate::api::{Keyspace, KeyspaceRestore, QuorateCluster};
use crate::error::Error;
use crate::job::{RestoreJob, point_args};
use crate::owner::Labels;
use crate::pki::{CertificateSecret, Subject};
use crate::pod::{self, Template, flag};

const RESTORE: &str = "keyspace-restore";

pub fn labels(keyspace: &Keyspace, cluster: &QuorateCluster, component: &str) -> Labels {
    let mut labels = cluster.labels(component);
    labels.insert("quorate.io/keyspace".into(), keyspace.name().into());
    labels
}

/// Its host name selects the keyspace, so any etcd client can use it.
pub fn endpoint(keyspace: &Keyspace, cluster: &QuorateCluster) -> String {
    format!("https://{}.{}:2379", keyspace.name(), cluster.keyspace_domain())
}

/// The Secret of the keyspace's root user, which a kube-apiserver needs for compaction, and those of other users.
pub fn secrets(keyspace: &Keyspace, cluster: &QuorateCluster) -> Vec<CertificateSecret> {
    let root = keyspace.spec.secret_name.clone().unwrap_or_else(|| format!("{}-keyspace", keyspace.name()));
    let users = keyspace.spec.users.iter().filter_map(|user| Some((user.name.as_str(), user.secret_name.clone()?)));
    let secret = |(user, name)| CertificateSecret {
        name,
        labels: labels(keyspace, cluster, "keyspace"),
        subject: Subject::client(format!("{user}@{}", keyspace.name())),
        endpoints: Some(endpoint(keyspace, cluster)),
    };
    std::iter::once(("root", root)).chain(users).map(secret).collect()
}

/// The name, labels and body of an EndpointSlice that makes the host of [`endpoint`] resolve to the cluster's Service.
/// It belongs to a headless Service, so only DNS reads it, and no proxy has to learn of a new keyspace.
pub fn dns_record(keyspace: &Keyspace, cluster: &QuorateCluster, address: IpAddr) -> (String, Labels, Value) {
    let mut labels = labels(keyspace, cluster, "keyspace");
    labels.insert("kubernetes.io/service-name".into(), cluster.keyspace_service());
    labels.insert("endpointslice.kubernetes.io/managed-by".into(), "operator.quorate.io".into());
    labels.insert("service.kubernetes.io/headless".into(), String::new());
    let body = json!({
        "addressType": if address.is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": [{ "hostname": keyspace.name(), "addresses": [address], "conditions": { "ready": true } }],
        "ports": [{ "name": "client", "port": 2379, "protocol": "TCP" }],
    });
    (format!("{}.{}", keyspace.name(), cluster.keyspace_service()), labels, body)
}

/// The Job reads a root password from a Secret with its own name. Without one, it would print a generated password.
pub fn restore_job(keyspace: &Keyspace, cluster: &QuorateCluster) -> Result<RestoreJob, Error> {
    let name = format!("{}-{RESTORE}", keyspace.name());
    let restore = keyspace.spec.restore.as_ref().filter(|_| !keyspace.status.created);
    let template = restore.map(|restore| {
        let mut template = Template::new(cluster, RESTORE, restore_args(keyspace, cluster, restore)?);
        template.add_admin_client(cluster, &cluster.endpoint());
        template.add_secret("root", &name);
        Ok::<_, Error>(template)
    });
    let template = template.transpose()?;
    Ok(RestoreJob::new(name, labels(keyspace, cluster, RESTORE), template))
}

fn restore_args(
    keyspace: &Keyspace,
    cluster: &QuorateCluster,
    restore: &KeyspaceRestore,
) -> Result<Vec<String>, Error> {
    let no_source = || Error::blocked("InvalidSpec", "the cluster has no backup.url, so restore.url is required");
    let url = restore.url.as_ref().or(cluster.spec.backup.url.as_ref()).ok_or_else(no_source)?;
    pod::check_store(&cluster.spec, url)?;
    let mut args = vec!["keyspace".into(), "restore".into(), keyspace.name().into(), pod::literal(url)];
    // Without the flag, a cluster's archive without named keyspaces would yield the default keyspace.
    let is_clusters_archive = Some(url) == cluster.spec.backup.url.as_ref();
    let source = restore.keyspace.as_deref().or(is_clusters_archive.then_some(keyspace.name()));
    args.extend(source.map(|name| flag("from-keyspace", name)));
    args.extend(point_args(restore.to_time.as_deref(), restore.to_revision, restore.timeline.as_deref()));
    // These decide where the data is first stored. The other settings follow once the keyspace exists.
    args.push(flag("replicas", settings::replicas(keyspace, cluster)));
    if !keyspace.spec.zones.is_empty() {
        args.push(flag("zones", keyspace.spec.zones.join(",")));
    }
    if keyspace.spec.reuse_name == Some(true) {
        args.push("--reuse-name".into());
    }
    args.extend(keyspace.spec.quota.iter().map(|quota| flag("quota", quota)));
    if cluster.spec.auth.enabled {
        args.push(flag("root-password-file", "/root/password"));
    }
    // A new pod's network and DNS can take a moment to work.
    args.extend([flag("dial-timeout", "20s"), flag("command-timeout", "60s")]);
    Ok(args)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::{cluster, keyspace};

    #[test]
    fn a_restore_from_the_clusters_archive_names_its_keyspace() {
        let cluster = cluster(json!({ "backup": { "url": "s3://own" } }));
        for (restore, expected) in [
            (json!({}), "team s3://own --from-keyspace=team --replicas=3"),
            (json!({ "keyspace": "old", "toRevision": 7 }), "team s3://own --from-keyspace=old --to-revision=7"),
            (json!({ "url": "s3://other/snapshot.db" }), "team s3://other/snapshot.db --replicas=3"),
        ] {
            let keyspace = keyspace(json!({ "restore": restore }));
            let args = restore_args(&keyspace, &cluster, keyspace.spec.restore.as_ref().unwrap()).unwrap().join(" ");
            assert!(args.contains(expected), "{args}");
        }
    }
}
