//! Whether this member compresses what it stores and what it sends.
//!
//! Frames are compressed if both ends of a connection want that. Stored data is compressed only once every member runs
//! a version that can read it, so that a rolling upgrade can be rolled back until then. A member that knows this says
//! so in its handshakes, which tells a new member before it receives any data.

use crate::common::settings::Settings;
use quorate_compression::looks_random;
use quorate_proto::peer as pb;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The default compresses nothing.
#[derive(Debug, Default)]
pub(crate) struct Compression {
    is_wanted: bool,
    /// Empty if this member has none.
    zone: String,
    is_supported_by_all: AtomicBool,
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
        Self { is_wanted, zone, is_supported_by_all: AtomicBool::new(false) }
    }

    pub fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    pub fn is_supported_by_all(&self) -> bool {
        self.is_supported_by_all.load(Relaxed)
    }

    pub fn record_support_by_all(&self) {
        self.is_supported_by_all.store(true, Relaxed);
    }

    /// Whether this member may write compressed formats.
    pub fn is_on(&self) -> bool {
        self.is_wanted && self.is_supported_by_all()
    }

    pub fn describe(&self) -> pb::Compression {
        let zone = self.zone.clone();
        pb::Compression { is_wanted: self.is_wanted, is_supported_by_all: self.is_supported_by_all(), zone }
    }

    /// Learns from the handshake of a member of this cluster. `peer` is `None` if its version has no compression.
    pub(super) fn negotiate(&self, peer: Option<&pb::Compression>) -> CompressedFrames {
        let Some(peer) = peer else { return CompressedFrames::None };
        if peer.is_supported_by_all {
            self.record_support_by_all();
        }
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
        Compression { is_wanted, zone: zone.into(), ..Compression::default() }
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
            assert!(!own.is_on(), "one peer's version says nothing about the others");
        }
    }

    #[test]
    fn a_new_member_learns_from_a_handshake_that_it_may_compress() {
        let [new, existing] = [member(true, ""), member(false, "")];
        existing.record_support_by_all();
        new.negotiate(Some(&existing.describe()));
        assert!(new.is_on() && !existing.is_on());
    }
}
