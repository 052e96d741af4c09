//! What is remembered about a missing object. It shares no buffer with the value, which can therefore be freed.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;

use bytes::Bytes;
use quorate_client::KeyValue;

use super::decode::{self, Claim, OwnerReference, Service, decode};
use super::layout::{CLAIMS, ObjectId, SERVICES, STATEFUL_SETS};

pub type Objects = BTreeMap<ObjectId, Object>;

#[derive(Default)]
pub struct Object {
    /// `None` if the value cannot be read. Its owners are then unknown.
    pub uid: Option<String>,
    pub owners: Vec<OwnerReference>,
    pub is_terminating: bool,
    pub create_revision: i64,
    pub encryption_key: Option<String>,
    /// The ServiceAccount of a token Secret. The token controller deletes a Secret whose account is missing.
    pub service_account: Option<ObjectId>,
    /// The PersistentVolume of a claim.
    pub volume: Option<String>,
    /// The version in which a custom resource is stored.
    pub version: Option<String>,
    /// The addresses of a Service.
    pub addresses: BTreeSet<Address>,
}

impl Object {
    /// Whether it is known to have no owner.
    pub fn is_root(&self) -> bool {
        self.uid.is_some() && self.owners.is_empty()
    }

    pub fn is_owned_only_by(&self, uids: &HashSet<String>) -> bool {
        !self.owners.is_empty() && self.owners.iter().all(|owner| uids.contains(&owner.uid))
    }

    pub fn read(id: &ObjectId, kv: &KeyValue) -> Self {
        let encryption_key = decode::encryption_key(&kv.value);
        let mut object = Self { create_revision: kv.create_revision, encryption_key, ..Self::default() };
        let Some(metadata) = decode::metadata(&kv.value) else { return object };
        match id.resource.as_str() {
            "secrets" => {
                let account = metadata.annotations.get("kubernetes.io/service-account.name");
                object.service_account = account.map(|name| ObjectId::new("serviceaccounts", name));
            }
            CLAIMS => {
                let volume = decode::<Claim>(&kv.value).map(|claim| claim.spec.volume_name);
                object.volume = volume.filter(|name| !name.is_empty());
            }
            SERVICES => object.addresses = Address::of_service(&kv.value),
            _ if id.definition().is_some() => object.version = decode::custom_version(&kv.value),
            _ => {}
        }
        let is_terminating = metadata.is_terminating();
        Self { uid: Some(metadata.uid), owners: metadata.owner_references, is_terminating, ..object }
    }
}

/// The StatefulSet among `objects` that would create this claim anew, on an empty volume, if it found it missing.
pub fn stateful_set_of<'a>(claim: &ObjectId, objects: &'a Objects) -> Option<&'a ObjectId> {
    // Its claims are named TEMPLATE-SET-ORDINAL, and the first two may contain hyphens.
    let (stem, ordinal) = claim.name.rsplit_once('-')?;
    if claim.resource != CLAIMS || ordinal.parse::<u32>().is_err() {
        return None;
    }
    let owners = objects.get(claim).into_iter().flat_map(|claim| &claim.owners);
    let owning_sets = owners.filter(|owner| owner.kind == "StatefulSet").map(|owner| owner.name.as_str());
    let mut names = owning_sets.chain(stem.match_indices('-').map(|(hyphen, _)| &stem[hyphen + 1..]));
    names.find_map(|name| Some(objects.get_key_value(&ObjectId::new(STATEFUL_SETS, name))?.0))
}

/// An address that only one Service in a cluster may have.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    ClusterIp(String),
    NodePort(i32),
}

impl Address {
    pub fn of_service(value: &Bytes) -> BTreeSet<Self> {
        let Service { spec } = decode(value).unwrap_or_default();
        let ips = spec.cluster_ips.into_iter().chain([spec.cluster_ip]).filter(|ip| !ip.is_empty() && ip != "None");
        let ports = spec.ports.iter().map(|port| port.node_port).chain([spec.health_check_node_port]);
        ips.map(Self::ClusterIp).chain(ports.filter(|port| *port != 0).map(Self::NodePort)).collect()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterIp(ip) => write!(f, "cluster IP {ip}"),
            Self::NodePort(port) => write!(f, "node port {port}"),
        }
    }
}
