//! The `IDENTITY` file, which binds a data directory to one member, and the derivation of member and cluster ids.

use crate::common::config::{Config, EngineKind};
use crate::common::config_error::ConfigError;
use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::data_dir::text_file::{read_text, verify_checksum, with_checksum, write_text};
use crate::env::Env;
use data_encoding::HEXLOWER_PERMISSIVE;
use quorate_core::{ClusterId, MemberId};
use quorate_crypto::WrappedKey;
use sha1::{Digest, Sha1};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Version of the layout of the data directory.
pub(super) const FORMAT: &str = "quorate-data-1";

/// Adds the data key. Only encrypted directories have this version, so that builds without encryption reject them.
const FORMAT_ENCRYPTED: &str = "quorate-data-2";

/// The cluster has a catalog of keyspaces, which builds without keyspaces would take for corruption. The data key is
/// optional.
const FORMAT_CATALOG: &str = "quorate-data-3";

/// Encrypted with subkeys, which earlier builds would take for corruption. A line says whether there is a catalog.
pub(super) const FORMAT_SUBKEYS: &str = "quorate-data-4";

/// The line that stands for [`DataIdentity::has_catalog`] in [`FORMAT_SUBKEYS`].
const CATALOG: &str = "catalog";

/// The line that stands for [`DataIdentity::is_converting`].
const CONVERTING: &str = "converting";

pub(crate) const IDENTITY_FILE: &str = "IDENTITY";

/// The contents of the `IDENTITY` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataIdentity {
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    /// A random id that distinguishes this directory from a wiped or replaced one.
    pub data_dir_id: u64,
    pub engine: EngineKind,
    /// The founding members of a new cluster, identical on all of them. Empty when joining an existing cluster.
    pub initial_members: BTreeMap<MemberId, Vec<String>>,
    /// The key of the log and the engine, if they are encrypted.
    pub data_key: Option<WrappedKey>,
    /// Whether the directory was encrypted before subkeys existed. It then keeps one key for the log and one for the
    /// engines, so that the build that wrote it can still open it.
    pub has_single_keys: bool,
    /// Whether encrypted copies of the log and the engine are complete, but may not have replaced the originals yet.
    pub is_converting: bool,
    /// Whether this member has ever applied a change to the catalog.
    pub has_catalog: bool,
}

/// Derives a member id as etcd does, from the SHA-1 of the sorted peer URLs, the cluster token and, for a member added
/// later, the time in seconds.
pub fn member_id(peer_urls: &[String], token: &str, time_s: Option<u64>) -> u64 {
    let sorted: BTreeSet<&str> = peer_urls.iter().map(String::as_str).collect();
    let mut hash = Sha1::new();
    for url in sorted {
        hash.update(url);
    }
    hash.update(token);
    if let Some(time) = time_s {
        hash.update(time.to_string());
    }
    first_u64(hash)
}

/// Derives a cluster id as etcd does, from the SHA-1 of the founding members' ids.
pub(crate) fn cluster_id(members: impl IntoIterator<Item = MemberId>) -> ClusterId {
    let sorted: BTreeSet<MemberId> = members.into_iter().collect();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.get().to_be_bytes());
    }
    ClusterId::new(first_u64(hash))
}

/// Derives the id of a restored cluster from the snapshot's hash. Otherwise, members restored from different files, or
/// not restored at all, could silently hold different states at the same log index.
pub(crate) fn restored_cluster_id(cluster: ClusterId, snapshot: &[u8; 32], revision_bump: u64) -> ClusterId {
    let mut hash = Sha1::new();
    hash.update(cluster.get().to_be_bytes());
    hash.update(snapshot);
    hash.update(revision_bump.to_be_bytes());
    ClusterId::new(first_u64(hash))
}

/// Derives the cluster id that a named keyspace shows to its clients.
pub(crate) fn keyspace_cluster_id(cluster: ClusterId, keyspace: u32) -> ClusterId {
    ClusterId::new(first_u64(
        Sha1::new().chain_update(cluster.get().to_be_bytes()).chain_update(keyspace.to_be_bytes()),
    ))
}

fn first_u64(hash: Sha1) -> u64 {
    let digest: [u8; 20] = hash.finalize().into();
    digest[..8].iter().fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

/// Reads the data directory's identity, if it has one.
pub(crate) fn stored_identity(data_dir: &Path, env: &dyn Env) -> Result<Option<DataIdentity>, Error> {
    let path = data_dir.join(IDENTITY_FILE);
    read_text(env.disk().as_ref(), &path)?.map(|text| parse(&text, &path)).transpose()
}

/// Whether the identity file has a data key, even if it is corrupt.
pub(crate) fn mentions_data_key(data_dir: &Path, env: &dyn Env) -> bool {
    let text = read_text(env.disk().as_ref(), &data_dir.join(IDENTITY_FILE)).ok().flatten().unwrap_or_default();
    text.starts_with(FORMAT_ENCRYPTED) || text.contains("data_key")
}

/// The error of an offline tool for a directory without an identity.
pub(crate) fn missing_identity(dir: &Path) -> Error {
    DataDirError::NoIdentity { dir: dir.into() }.into()
}

/// Whether a data directory belongs to no member yet. It need not be empty, since a failed first start leaves files
/// behind. Returns `false` for an unreadable identity, so that startup reports the error.
pub fn is_unclaimed(data_dir: &Path, env: &dyn Env) -> bool {
    matches!(stored_identity(data_dir, env), Ok(None))
}

/// Durably writes the identity, after which the directory belongs to this member.
pub(crate) fn store_identity(config: &Config, env: &dyn Env, identity: &DataIdentity) -> Result<(), Error> {
    let path = config.data_dir.join(IDENTITY_FILE);
    write_text(env.disk().as_ref(), &config.data_dir, &path, &format(identity))
}

/// Raises the directory's version, so that builds without keyspaces reject it.
pub(crate) fn record_catalog(config: &Config, env: &dyn Env) -> Result<(), Error> {
    let Some(identity) = stored_identity(&config.data_dir, env)?.filter(|it| !it.has_catalog) else { return Ok(()) };
    store_identity(config, env, &DataIdentity { has_catalog: true, ..identity })
}

/// The name and peer URLs of each configured member, by id.
pub(crate) type ConfiguredMembers = BTreeMap<MemberId, (String, Vec<String>)>;

/// Parses the initial cluster. Duplicate URLs are rejected, because members with the same URLs would have the same id.
pub(crate) fn configured_members(config: &Config) -> Result<ConfiguredMembers, Error> {
    let mut by_name: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (name, url) in &config.initial_cluster {
        crate::common::urls::parse(url).map_err(|source| ConfigError::Url { flag: "initial-cluster", source })?;
        if !seen.insert(url) {
            let all: Vec<_> = config.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).collect();
            return Err(ConfigError::DuplicatePeerUrl { initial_cluster: all.join(",") }.into());
        }
        by_name.entry(name).or_default().push(url.clone());
    }
    Ok(by_name
        .into_iter()
        .map(|(name, urls)| {
            (MemberId::new(member_id(&urls, &config.initial_cluster_token, None)), (name.to_owned(), urls))
        })
        .collect())
}

/// Finds this member's id by its name.
pub(crate) fn local_member(config: &Config, members: &ConfiguredMembers) -> Result<MemberId, Error> {
    members
        .iter()
        .find(|(_, (name, _))| *name == config.name)
        .map(|(id, _)| *id)
        .ok_or_else(|| ConfigError::NameNotListed { name: config.name.clone() }.into())
}

pub(crate) fn new_identity(
    config: &Config,
    env: &dyn Env,
    cluster_id: ClusterId,
    member_id: MemberId,
    initial_members: BTreeMap<MemberId, Vec<String>>,
) -> DataIdentity {
    // 0 means "unknown" in peer messages.
    let data_dir_id = env.random_u64().max(1);
    DataIdentity {
        cluster_id,
        member_id,
        data_dir_id,
        engine: config.engine,
        initial_members,
        data_key: None,
        has_single_keys: false,
        is_converting: false,
        has_catalog: false,
    }
}

fn format(identity: &DataIdentity) -> String {
    let version = match (identity.has_catalog, identity.data_key) {
        (_, Some(_)) if !identity.has_single_keys => FORMAT_SUBKEYS,
        (true, _) => FORMAT_CATALOG,
        (false, Some(_)) => FORMAT_ENCRYPTED,
        (false, None) => FORMAT,
    };
    let mut text = format!(
        "{version}\ncluster_id {:016x}\nmember_id {:016x}\ndata_dir_id {:016x}\nengine {}\n",
        identity.cluster_id.get(),
        identity.member_id,
        identity.data_dir_id,
        identity.engine.name()
    );
    for (id, urls) in &identity.initial_members {
        text.push_str(&format!("initial_member {id:016x} {}\n", urls.join(" ")));
    }
    if let Some(key) = &identity.data_key {
        let hex = HEXLOWER_PERMISSIVE.encode(&key.to_bytes());
        let (id, sealed) = hex.split_at(16);
        text.push_str(&format!("data_key {id} {sealed}\n"));
    }
    if identity.has_catalog && version == FORMAT_SUBKEYS {
        text.push_str(&format!("{CATALOG}\n"));
    }
    if identity.is_converting {
        text.push_str(&format!("{CONVERTING}\n"));
    }
    with_checksum(text)
}

fn parse_data_key(field: &str) -> Option<WrappedKey> {
    WrappedKey::from_bytes(&HEXLOWER_PERMISSIVE.decode(field.replace(' ', "").as_bytes()).ok()?)
}

fn parse(text: &str, path: &Path) -> Result<DataIdentity, Error> {
    let bad = |what: &str| Error::from(DataDirError::CorruptIdentity { path: path.into(), what: what.into() });
    let has_catalog = text.starts_with(&format!("{FORMAT_CATALOG}\n"));
    let has_single_keys =
        text.starts_with(&format!("{FORMAT_ENCRYPTED}\n")) || has_catalog && text.contains("\ndata_key ");
    let is_encrypted = has_single_keys || text.starts_with(&format!("{FORMAT_SUBKEYS}\n"));
    if !is_encrypted && !has_catalog && !text.starts_with(&format!("{FORMAT}\n")) {
        let first = text.lines().next().unwrap_or_default();
        return Err(DataDirError::UnknownFormat { path: path.to_path_buf(), first: first.to_owned() }.into());
    }
    let body = verify_checksum(text).ok_or_else(|| bad("the checksum does not match"))?;
    let field = |name: &str| {
        body.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .ok_or_else(|| bad(&format!("{name} is missing")))
    };
    let number = |name: &str| {
        field(name).and_then(|v| u64::from_str_radix(v, 16).map_err(|_| bad(&format!("{name} is not a number"))))
    };
    let mut initial_members = BTreeMap::new();
    for line in body.lines().filter_map(|line| line.strip_prefix("initial_member ")) {
        let mut fields = line.split(' ');
        let id =
            fields.next().and_then(|id| u64::from_str_radix(id, 16).ok()).ok_or_else(|| bad("a member has no id"))?;
        initial_members.insert(MemberId::new(id), fields.map(str::to_owned).collect());
    }
    let data_key = || parse_data_key(field("data_key")?).ok_or_else(|| bad("the data key is malformed"));
    Ok(DataIdentity {
        cluster_id: ClusterId::new(number("cluster_id")?),
        member_id: MemberId::new(number("member_id")?),
        data_dir_id: number("data_dir_id")?,
        engine: EngineKind::from_name(field("engine")?).ok_or_else(|| bad("the engine is unknown"))?,
        initial_members,
        data_key: is_encrypted.then(data_key).transpose()?,
        has_single_keys,
        is_converting: body.lines().any(|line| line == CONVERTING),
        has_catalog: has_catalog || body.lines().any(|line| line == CATALOG),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_match_etcd() {
        // The ids of a single etcd member with default flags.
        let member = member_id(&["http://localhost:2380".into()], "etcd-cluster", None);
        assert_eq!(format!("{member:x}"), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id([MemberId::new(member)]).get()), "cdf818194e3a8c32");
    }

    #[test]
    fn duplicate_peer_urls_are_rejected() {
        let initial_cluster = [("a", "http://h:1"), ("b", "http://h:1")].map(|(name, url)| (name.into(), url.into()));
        let config = Config { initial_cluster: initial_cluster.into(), ..Config::default() };
        let error = configured_members(&config).unwrap_err().to_string();
        assert!(error.contains("initial cluster a=http://h:1,b=http://h:1 has duplicate url"), "{error}");
    }

    #[test]
    fn identity_round_trips_and_bit_flips_are_detected() {
        let identity = DataIdentity {
            cluster_id: ClusterId::new(1),
            member_id: MemberId::new(2),
            data_dir_id: 3,
            engine: EngineKind::Sled,
            initial_members: BTreeMap::from([(MemberId::new(2), vec!["http://a:1".into(), "http://b:2".into()])]),
            data_key: None,
            has_single_keys: false,
            is_converting: false,
            has_catalog: false,
        };
        let data_key = WrappedKey::from_bytes(&[0xab; WrappedKey::BYTES]);
        for has_single_keys in [false, true] {
            assert_round_trip(DataIdentity { data_key, has_single_keys, is_converting: true, ..identity.clone() });
            assert_round_trip(DataIdentity { data_key, has_single_keys, has_catalog: true, ..identity.clone() });
        }
        assert_round_trip(DataIdentity { has_catalog: true, ..identity.clone() });
        assert_round_trip(identity);
    }

    fn assert_round_trip(identity: DataIdentity) {
        let text = format(&identity);
        assert_eq!(parse(&text, Path::new("x")), Ok(identity));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let flipped = String::from_utf8_lossy(&bytes);
            if at != text.len() - 1 {
                assert!(parse(&flipped, Path::new("x")).is_err(), "byte {at}: {flipped}");
            }
        }
    }
}
