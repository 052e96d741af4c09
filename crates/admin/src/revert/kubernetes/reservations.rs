//! Marks the addresses of restored Services as allocated. Otherwise kube-apiserver gives them to other Services until its
//! next repair pass, which may be minutes away.
//!
//! Each allocator stores its range, and a big-endian number with one bit for each address. Newer clusters allocate IPs
//! through IPAddress objects instead, which kube-apiserver creates as soon as it sees the Service.

use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use quorate_client::{Error, KeyValue};
use serde_json::Value;

use super::decode::{Envelope, PROTOBUF_PREFIX};
use super::object::{Address, Objects};
use super::present::Present;

const PORTS: &str = "ranges/servicenodeports";
const MAPS: [&str; 3] = [PORTS, "ranges/serviceips", "ranges/secondaryserviceips"];
/// The largest range that kube-apiserver accepts is a /12.
const ADDRESSES_MAX: usize = 1 << 20;

#[derive(Message)]
struct RangeAllocation {
    #[prost(bytes = "bytes", tag = "1")]
    metadata: Bytes,
    #[prost(string, tag = "2")]
    range: String,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// Returns each map that lacks an address, with its new value.
pub async fn reserve(
    objects: &Objects,
    present: &impl Present,
    warnings: &mut Vec<String>,
) -> Result<Vec<(KeyValue, Bytes)>, Error> {
    let mut reservations = Vec::new();
    for path in MAPS {
        let addresses = objects.values().flat_map(|object| &object.addresses);
        let addresses: Vec<_> =
            addresses.filter(|address| matches!(address, Address::NodePort(_)) == (path == PORTS)).collect();
        if addresses.is_empty() {
            continue;
        }
        let Some(map) = present.get(path).await? else { continue };
        match with_addresses(&map.value, &addresses) {
            Some(value) if value == map.value => {}
            Some(value) => reservations.push((map, value)),
            None => warnings.push(format!(
                "cannot reserve the {} and the like, because {path} is encrypted or unreadable; create no Service for \
                 three minutes after the revert, or it may get the same one",
                addresses[0]
            )),
        }
    }
    Ok(reservations)
}

/// Returns `value` itself if it already has them, and `None` if it cannot be read.
fn with_addresses(value: &Bytes, addresses: &[&Address]) -> Option<Bytes> {
    if let Some(envelope) = value.strip_prefix(PROTOBUF_PREFIX) {
        let mut envelope = Envelope::decode(envelope).ok()?;
        let mut map = RangeAllocation::decode(envelope.raw).ok()?;
        let has_changed = set_bits(&mut map.data, &map.range, addresses);
        envelope.raw = map.encode_to_vec().into();
        return Some(if has_changed {
            [PROTOBUF_PREFIX, &envelope.encode_to_vec()].concat().into()
        } else {
            value.clone()
        });
    }
    let mut map: Value = serde_json::from_slice(value).ok()?;
    let mut data = BASE64_STANDARD.decode(map["data"].as_str().unwrap_or_default()).ok()?;
    let has_changed = set_bits(&mut data, map["range"].as_str()?, addresses);
    map["data"] = BASE64_STANDARD.encode(data).into();
    Some(if has_changed { map.to_string().into() } else { value.clone() })
}

/// Returns whether a bit was clear.
fn set_bits(number: &mut Vec<u8>, range: &str, addresses: &[&Address]) -> bool {
    let mut has_changed = false;
    number.reverse();
    for offset in addresses.iter().filter_map(|address| offset(address, range)) {
        number.resize(number.len().max(offset / 8 + 1), 0);
        has_changed |= number[offset / 8] & (1 << (offset % 8)) == 0;
        number[offset / 8] |= 1 << (offset % 8);
    }
    number.reverse();
    has_changed
}

/// `None` if the address is outside `range`, which is such as `30000-32767` or `10.96.0.0/12`.
fn offset(address: &Address, range: &str) -> Option<usize> {
    let offset = match address {
        Address::NodePort(port) => {
            let (first, last) = range.split_once('-')?;
            let ports = first.parse::<u16>().ok()?..=last.parse().ok()?;
            u128::from(u16::try_from(*port).ok().filter(|port| ports.contains(port))? - ports.start())
        }
        Address::ClusterIp(ip) => {
            let (network, prefix_bits) = range.split_once('/')?;
            let (ip, network, bits) = match (ip.parse().ok()?, network.parse().ok()?) {
                (IpAddr::V4(ip), IpAddr::V4(network)) => {
                    (u128::from(ip.to_bits()), u128::from(network.to_bits()), 32_u32)
                }
                (IpAddr::V6(ip), IpAddr::V6(network)) => (ip.to_bits(), network.to_bits(), 128),
                (IpAddr::V4(_) | IpAddr::V6(_), _) => return None,
            };
            let size = 1_u128.checked_shl(bits.checked_sub(prefix_bits.parse().ok()?)?)?;
            // The network's own address has no bit.
            ip.checked_sub(network).filter(|host| *host < size)?.checked_sub(1)?
        }
    };
    usize::try_from(offset).ok().filter(|offset| *offset < ADDRESSES_MAX)
}
