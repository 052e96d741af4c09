//! Whether this member compresses what it stores and what it sends.
//!
//! Frames are compressed if both ends of a connection want that.

use crate::common::settings::Settings;
use quorate_compression::looks_random;
use quorate_proto::peer as pb;

/// The default compresses nothing.
#[derive(Debug, Default)]
pub(crate) struct Compression {
    is_wanted: bool,
    /// Empty if this member has none.
    zone: String,
}

/// Which large frames one connection compresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CompressedFrames {
    #[default]
    None,
    /// Within a zone, compressing appends would add latency and save no money.
    Snapshots,
    All,
}

impl CompressedFrames {
    /// Whether to compress a frame, given its chunk of a snapshot if it has one.
    pub fn includes(self, chunk: Option<&pb::SnapshotChunk>) -> bool {
        // Most records that would compress well already travel compressed.
        let may_shrink = |chunk: &pb::SnapshotChunk| {
            chunk.records.iter().max_by_key(|item| item.len()).is_some_and(|largest| !looks_random(largest))
        };
        self == Self::All || self == Self::Snapshots && chunk.is_some_and(may_shrink)
    }
}

impl Compression {
    pub fn new(config: &Settings) -> Self {
        let zone = config.options.zone.clone().unwrap_or_default();
        let is_wanted = cfg!(feature = "compression") && !config.options.disable_compression;
        Self { is_wanted, zone }
    }

    pub fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    pub fn describe(&self) -> pb::Compression {
        // Version 0.4.0 compresses its stored data only once it knows that all members support that.
        pb::Compression { is_wanted: self.is_wanted, is_supported_by_all: true, zone: self.zone.clone() }
    }

    /// `peer` is from the handshake of a member of this cluster.
    pub(super) fn negotiate(&self, peer: Option<&pb::Compression>) -> CompressedFrames {
        let Some(peer) = peer else { return CompressedFrames::None };
        match (self.is_wanted && peer.is_wanted, self.zone == peer.zone) {
            (false, _) => CompressedFrames::None,
            (true, true) => CompressedFrames::Snapshots,
            (true, false) => CompressedFrames::All,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(is_wanted: bool, zone: &str) -> Compression {
        Compression { is_wanted, zone: zone.into() }
    }

    #[test]
    fn frames_are_compressed_only_if_both_ends_want_it() {
        for (own, peer, expected) in [
            (member(true, "a"), None, CompressedFrames::None),
            (member(true, "a"), Some(member(false, "b")), CompressedFrames::None),
            (member(false, "a"), Some(member(true, "b")), CompressedFrames::None),
            (member(true, "a"), Some(member(true, "a")), CompressedFrames::Snapshots),
            (member(true, "a"), Some(member(true, "b")), CompressedFrames::All),
        ] {
            assert_eq!(own.negotiate(peer.as_ref().map(Compression::describe).as_ref()), expected);
        }
    }
}
