//! Checks what the missing objects need from outside their namespace. Each warning gives a remedy.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use quorate_client::Error;

use super::decode::{self, Volume, decode};
use super::layout::{DEFINITIONS, ObjectId};
use super::object::Objects;
use super::owners::{Owner, Owners};
use super::present::Present;

pub async fn check(objects: &Objects, owners: &Owners, present: &impl Present) -> Result<Vec<String>, Error> {
    let mut warnings = encryption_keys(objects, present).await?;
    warnings.extend(definitions(objects, present).await?);
    warnings.extend(volumes(objects, present).await?);
    warnings.extend(lost_owners(objects, owners));
    warnings.extend(unreadable(objects));
    Ok(warnings)
}

/// Names the first few objects and counts the others.
pub fn summarize<'a>(ids: impl IntoIterator<Item = &'a ObjectId>) -> String {
    let mut ids = ids.into_iter();
    let named = ids.by_ref().take(3).map(ObjectId::to_string).collect::<Vec<_>>().join(", ");
    match ids.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn group<'a, K: Ord>(pairs: impl Iterator<Item = (K, &'a ObjectId)>) -> BTreeMap<K, Vec<&'a ObjectId>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    pairs.for_each(|(key, id)| groups.entry(key).or_default().push(id));
    groups
}

/// The API server's configuration is not stored, so a key counts as in use while a stored object has it.
async fn encryption_keys(objects: &Objects, present: &impl Present) -> Result<Vec<String>, Error> {
    let mut unused = group(objects.iter().filter_map(|(id, object)| Some((object.encryption_key.as_deref()?, id))));
    let resources: BTreeSet<_> = unused.values().flatten().map(|id| &id.resource).collect();
    for resource in resources {
        let mut listing = present.list(resource).await?;
        while let Some((_, value)) = listing.try_next().await? {
            if let Some(key) = decode::encryption_key(&value) {
                unused.remove(key.as_str());
            }
            if unused.is_empty() {
                return Ok(Vec::new());
            }
        }
    }
    let warnings = unused.into_iter().map(|(key, ids)| {
        format!(
            "no current object uses the encryption key {key} of {}; first make sure that kube-apiserver's \
             EncryptionConfiguration or its KMS still has it, or listing that kind will fail for the whole cluster",
            summarize(ids)
        )
    });
    Ok(warnings.collect())
}

async fn definitions(objects: &Objects, present: &impl Present) -> Result<Vec<String>, Error> {
    let needed = group(objects.keys().filter_map(|id| Some((id.definition()?, id))));
    let mut warnings = Vec::new();
    for (name, ids) in needed {
        let ids = summarize(ids);
        match present.get(&format!("{DEFINITIONS}/{name}")).await? {
            None => warnings.push(format!(
                "the CRD {name} is missing; install it with the versions that it had, or Kubernetes will not see {ids}"
            )),
            Some(kv) if decode::metadata(&kv.value).is_some_and(|crd| crd.is_terminating()) => warnings.push(format!(
                "the CRD {name} is being deleted, which would delete {ids} too; wait, and install it again first"
            )),
            Some(_) => {}
        }
    }
    Ok(warnings)
}

async fn volumes(objects: &Objects, present: &impl Present) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for (id, claim) in objects {
        let Some(name) = &claim.volume else { continue };
        let mut warn = |problem: &str| warnings.push(format!("the volume {name} of claim {} {problem}", id.name));
        let Some(kv) = present.get(&format!("persistentvolumes/{name}")).await? else {
            warn(
                "is missing, so the claim will be Lost; create the PersistentVolume again if its disk still exists, \
                 or else replace the claim and restore the data from a backup",
            );
            continue;
        };
        if decode::metadata(&kv.value).is_some_and(|volume| volume.is_terminating()) {
            warn("is being deleted; take a snapshot of its disk now, and create the PersistentVolume again");
            continue;
        }
        // Kubernetes itself binds a volume that is free, or that was retained for a claim with this UID.
        let Volume { spec } = decode(&kv.value).unwrap_or_default();
        let Some(holder) = spec.claim_ref else { continue };
        if Some(&holder.uid) != claim.uid.as_ref() {
            warn(&format!(
                "now belongs to the claim {}/{}; free the volume and remove its spec.claimRef, or the restored claim \
                 will be Lost",
                holder.namespace, holder.name
            ));
        } else if spec.persistent_volume_reclaim_policy != "Retain" {
            warn("is released and about to be erased; set its persistentVolumeReclaimPolicy to Retain now");
        }
    }
    Ok(warnings)
}

fn lost_owners(objects: &Objects, owners: &Owners) -> Vec<String> {
    let orphans =
        objects.iter().filter(|(_, object)| object.owners.iter().all(|owner| owners[&owner.uid] == Owner::Gone));
    let by_owner =
        orphans.filter_map(|(id, object)| object.owners.first().map(|owner| ((&owner.kind, &owner.name), id)));
    let warnings = group(by_owner).into_iter().map(|((kind, name), ids)| {
        format!(
            "the owner {kind} {name} is missing or has a new UID, so Kubernetes will delete {} again; revert the \
             owner's key first, with --exact",
            summarize(ids)
        )
    });
    warnings.collect()
}

/// Encrypted Secrets and ConfigMaps are common, and need no warning: they are restored last and refer to nothing.
fn unreadable(objects: &Objects) -> Option<String> {
    let is_leaf = |id: &ObjectId| matches!(id.resource.as_str(), "secrets" | "configmaps");
    let ids: Vec<_> =
        objects.iter().filter(|(id, object)| object.uid.is_none() && !is_leaf(id)).map(|(id, _)| id).collect();
    (!ids.is_empty()).then(|| {
        format!(
            "cannot check the owners, versions, volumes and addresses of encrypted or unreadable objects ({}); they are restored \
             in the usual order of their kinds, so repeat the revert if Kubernetes deletes one again",
            summarize(ids)
        )
    })
}
