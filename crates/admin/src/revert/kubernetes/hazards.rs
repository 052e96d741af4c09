//! Withholds the objects whose return would do harm, together with what they own and what needs them.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::TryStreamExt as _;
use quorate_client::Error;

use super::decode::{Definition, decode};
use super::layout::{DEFINITIONS, NAMESPACES, ObjectId, SERVICES};
use super::object::{Address, Objects, stateful_set_of};
use super::present::Present;

/// The reason for an object that the caller has left out.
pub const EXCLUDED: &str = "it is excluded";

/// Objects by the reason for withholding them, which completes "because".
#[derive(Default)]
pub struct Hazards(BTreeMap<String, Vec<ObjectId>>);

impl Hazards {
    pub fn add(&mut self, reason: impl Into<String>, id: &ObjectId) {
        self.0.entry(reason.into()).or_default().push(id.clone());
    }

    pub async fn find(
        &mut self,
        missing: &Objects,
        replaced: &[ObjectId],
        present: &impl Present,
    ) -> Result<(), Error> {
        for claim in replaced {
            if let Some(set) = stateful_set_of(claim, missing) {
                let reason = "was created anew, probably on an empty volume; first revert the claim's key with --exact";
                self.add(format!("its claim {} {reason}", claim.name), set);
            }
        }
        self.find_unlisted_versions(missing, present).await?;
        self.find_taken_addresses(missing, present).await
    }

    async fn find_unlisted_versions(&mut self, missing: &Objects, present: &impl Present) -> Result<(), Error> {
        let mut listed = BTreeMap::new();
        for (id, object) in missing {
            let (Some(name), Some(version)) = (id.definition(), &object.version) else { continue };
            if !listed.contains_key(&name) {
                let definition = present.get(&format!("{DEFINITIONS}/{name}")).await?;
                let definition: Definition = definition.and_then(|kv| decode(&kv.value)).unwrap_or_default();
                listed.insert(name.clone(), definition.spec.versions);
            }
            if !listed[&name].is_empty() && listed[&name].iter().all(|known| known.name != *version) {
                let reason = format!(
                    "the CRD {name} no longer lists the version {version}, so listing that kind would fail for the whole \
                     cluster; add the version to the CRD, and repeat the revert"
                );
                self.add(reason, id);
            }
        }
        Ok(())
    }

    async fn find_taken_addresses(&mut self, missing: &Objects, present: &impl Present) -> Result<(), Error> {
        let mut wanted = BTreeMap::new();
        for (id, service) in missing {
            wanted.extend(service.addresses.iter().map(|address| (address, id)));
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let mut services = present.list(SERVICES).await?;
        while let Some((holder, value)) = services.try_next().await? {
            for address in Address::of_service(&value) {
                if let Some(id) = wanted.get(&address) {
                    let reason = format!(
                        "the {address} of Service {} now belongs to {holder}; free it and repeat the revert, or create \
                         the Service anew",
                        id.name
                    );
                    self.add(reason, id);
                }
            }
        }
        Ok(())
    }

    /// Removes the objects from `missing`. Returns a warning for each reason, which names every `key` that it removed,
    /// and how many of them are [excluded](EXCLUDED) or depend on those.
    pub fn withhold(mut self, missing: &mut Objects, key: impl Fn(&ObjectId) -> String) -> (Vec<String>, usize) {
        let list = |ids: &[ObjectId]| ids.iter().map(&key).collect::<Vec<_>>().join(", ");
        let known: BTreeSet<_> = missing.keys().cloned().collect();
        let mut uids = HashSet::new();
        let mut warnings = Vec::new();
        let mut excluded = 0;
        // These come first, so that excluding a harmful object accounts for all that goes with it.
        let exclusions = self.0.remove_entry(EXCLUDED);
        for (reason, mut ids) in exclusions.into_iter().chain(self.0) {
            ids.retain(|id| known.contains(id));
            if ids.is_empty() {
                continue;
            }
            let mut warning = format!("skipping {}, because {reason}", list(&ids));
            let dependants = remove_with_dependants(missing, ids, &mut uids);
            if !dependants.is_empty() {
                warning = format!("{warning}. Also skipping what it owns and what needs it: {}", list(&dependants));
            }
            warnings.push(warning);
            if reason == EXCLUDED {
                excluded = known.len() - missing.len();
            }
        }
        (warnings, excluded)
    }
}

/// Returns the dependants. `uids` collects those of all removed objects.
fn remove_with_dependants(missing: &mut Objects, mut ids: Vec<ObjectId>, uids: &mut HashSet<String>) -> Vec<ObjectId> {
    let mut dependants = Vec::new();
    while !ids.is_empty() {
        let sets: BTreeSet<_> = ids.iter().filter_map(|claim| stateful_set_of(claim, missing)).cloned().collect();
        uids.extend(ids.iter().filter_map(|id| missing.remove(id)?.uid));
        let next = missing.iter().filter(|(id, object)| {
            let needs_one =
                sets.contains(*id) || object.service_account.as_ref().is_some_and(|account| ids.contains(account));
            needs_one || id.resource != NAMESPACES && object.is_owned_only_by(uids)
        });
        let next: Vec<_> = next.map(|(id, _)| id.clone()).collect();
        dependants.extend_from_slice(&next);
        ids = next;
    }
    dependants
}
