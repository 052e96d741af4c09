//! Reads the few fields of a stored object that a revert needs, from protobuf, JSON or CBOR.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

pub const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// The tag for self-described CBOR.
const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";

/// Returns `None` for a value that is encrypted or damaged.
pub fn decode<T: Message + Default + DeserializeOwned>(value: &Bytes) -> Option<T> {
    if value.starts_with(PROTOBUF_PREFIX) {
        return T::decode(Envelope::decode(value.slice(PROTOBUF_PREFIX.len()..)).ok()?.raw).ok();
    }
    decode_document(value)
}

fn decode_document<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    match value.strip_prefix(CBOR_PREFIX) {
        Some(item) => ciborium::from_reader(item).ok(),
        None => serde_json::from_slice(value).ok(),
    }
}

pub fn metadata(value: &Bytes) -> Option<Metadata> {
    decode::<AnyObject>(value)?.metadata
}

/// The version in which a custom resource is stored, such as `v1beta1`. Those are never protobuf.
pub fn custom_version(value: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Typed {
        #[serde(rename = "apiVersion", deserialize_with = "buffered")]
        api_version: String,
    }
    Some(decode_document::<Typed>(value)?.api_version.split_once('/')?.1.to_owned())
}

/// The key with which the API server encrypted a value, as `PROVIDER:VERSION:NAME`. KMS v2 keeps its name when its key
/// is rotated, so the key's ID follows.
pub fn encryption_key(value: &[u8]) -> Option<String> {
    const HEADER_BYTES_MAX: usize = 512;
    #[derive(Message)]
    struct EncryptedObject {
        #[prost(string, tag = "2")]
        key_id: String,
    }
    let rest = value.strip_prefix(ENCRYPTED_PREFIX)?;
    let (end, _) = rest.iter().take(HEADER_BYTES_MAX).enumerate().filter(|(_, byte)| **byte == b':').nth(2)?;
    let name = String::from_utf8_lossy(&rest[..end]);
    let object = name.starts_with("kms:v2:").then(|| EncryptedObject::decode(&rest[end + 1..]).ok()).flatten();
    Some(object.map_or_else(|| name.to_string(), |object| format!("{name}:{}", object.key_id)))
}

/// The API server writes CBOR strings as byte strings. ciborium rejects those for a `String`, but the buffer that
/// serde uses for an untagged enum accepts them.
fn buffered<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Buffered<T> {
        Value(T),
    }
    Buffered::deserialize(input).map(|Buffered::Value(value)| value)
}

#[derive(Message)]
pub struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    type_meta: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub raw: Bytes,
    #[prost(string, optional, tag = "3")]
    content_encoding: Option<String>,
    #[prost(string, optional, tag = "4")]
    content_type: Option<String>,
}

#[derive(Message, Deserialize)]
struct AnyObject {
    #[prost(message, optional, tag = "1")]
    #[serde(deserialize_with = "buffered")]
    metadata: Option<Metadata>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    #[prost(string, tag = "5")]
    pub uid: String,
    #[prost(message, optional, tag = "9")]
    pub deletion_timestamp: Option<Timestamp>,
    #[prost(btree_map = "string, string", tag = "12")]
    pub annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    pub owner_references: Vec<OwnerReference>,
}

impl Metadata {
    pub fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

#[derive(Message)]
pub struct Timestamp {
    /// Since the Unix epoch. 0 if it cannot be read.
    #[prost(uint64, tag = "1")]
    seconds: u64,
}

impl Timestamp {
    pub fn time(&self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_secs(self.seconds)).filter(|_| self.seconds > 0)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let time = humantime::parse_rfc3339(&String::deserialize(input)?).ok();
        Ok(Self { seconds: quorate_proto::unix_time::time_to_seconds(time) })
    }
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OwnerReference {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, tag = "4")]
    pub uid: String,
    #[prost(string, tag = "5")]
    pub api_version: String,
    #[prost(bool, tag = "6")]
    pub controller: bool,
}

/// Declares an object of which only the `spec` is read. prost cannot derive a generic message.
macro_rules! object_with_spec {
    ($object:ident, $spec:ident) => {
        #[derive(Message, Deserialize)]
        pub struct $object {
            #[prost(message, required, tag = "2")]
            #[serde(deserialize_with = "buffered")]
            pub spec: $spec,
        }
    };
}

object_with_spec!(Service, ServiceSpec);
object_with_spec!(Claim, ClaimSpec);
object_with_spec!(Volume, VolumeSpec);
object_with_spec!(Definition, DefinitionSpec);
object_with_spec!(Lease, LeaseSpec);

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    #[prost(message, repeated, tag = "1")]
    pub ports: Vec<ServicePort>,
    #[prost(string, tag = "3")]
    #[serde(rename = "clusterIP")]
    pub cluster_ip: String,
    #[prost(int32, tag = "12")]
    pub health_check_node_port: i32,
    #[prost(string, repeated, tag = "18")]
    #[serde(rename = "clusterIPs")]
    pub cluster_ips: Vec<String>,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    #[prost(int32, tag = "5")]
    pub node_port: i32,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimSpec {
    #[prost(string, tag = "3")]
    pub volume_name: String,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeSpec {
    #[prost(message, optional, tag = "4")]
    pub claim_ref: Option<ClaimReference>,
    #[prost(string, tag = "5")]
    pub persistent_volume_reclaim_policy: String,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub struct ClaimReference {
    #[prost(string, tag = "2")]
    pub namespace: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, tag = "4")]
    pub uid: String,
}

#[derive(Message, Deserialize)]
pub struct DefinitionSpec {
    #[prost(string, tag = "1")]
    pub group: String,
    #[prost(message, required, tag = "3")]
    pub names: DefinitionNames,
    #[prost(message, repeated, tag = "7")]
    #[serde(default)]
    pub versions: Vec<DefinitionVersion>,
}

#[derive(Message, Deserialize)]
pub struct DefinitionVersion {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Message, Deserialize)]
pub struct DefinitionNames {
    #[prost(string, tag = "1")]
    pub plural: String,
    #[prost(string, tag = "4")]
    pub kind: String,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LeaseSpec {
    #[prost(uint32, tag = "2")]
    pub lease_duration_seconds: u32,
}

#[derive(Message, Deserialize)]
pub struct Job {
    #[prost(message, required, tag = "3")]
    #[serde(default, deserialize_with = "buffered")]
    pub status: JobStatus,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JobStatus {
    #[prost(message, repeated, tag = "1")]
    pub conditions: Vec<Condition>,
    #[prost(uint32, tag = "5")]
    pub succeeded: u32,
    #[prost(uint32, tag = "6")]
    pub failed: u32,
    #[prost(message, required, tag = "8")]
    pub uncounted_terminated_pods: UncountedPods,
}

/// The UIDs of pods that the Job controller is about to count.
#[derive(Message, Deserialize)]
#[serde(default)]
pub struct UncountedPods {
    #[prost(string, repeated, tag = "1")]
    pub succeeded: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub failed: Vec<String>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
pub struct Condition {
    #[prost(string, tag = "1")]
    #[serde(rename = "type")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub status: String,
}
