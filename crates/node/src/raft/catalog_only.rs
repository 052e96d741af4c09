//! Replicates the default keyspace to learners that must not receive its keys and leases.
//!
//! A *catalog-only* member gets every log entry with the commands on user data taken out, and snapshots that have only
//! the system tables. The membership says which members these are.
//!
//! INVARIANT(catalog-only): a member passes an entry that changes its own [`catalog_only`](super::MemberNode) flag only
//! by installing a snapshot, which replaces its state and discards its log. The flag in its stored membership therefore
//! describes both, and a member that may campaign has no filtered entry.

use super::codec;
use bytes::Bytes;
use quorate_core::codec::{BatchEncoder, decode_entry};
use quorate_core::{Caller, Command, MemberId};
use quorate_proto::peer as pb;
use quorate_storage::{Exporter, Store};
use quorate_wal::GroupLog;
use std::io;
use std::sync::Arc;

/// Whether the command reads or changes keys or leases. No other command's result depends on those.
pub(crate) fn is_on_user_data(command: &Command) -> bool {
    match command {
        Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint { .. } => true,
        Command::MemberPublish { .. }
        | Command::MemberForget { .. }
        | Command::AlarmActivate(_)
        | Command::AlarmDeactivate(_)
        | Command::ClusterVersionSet(_)
        | Command::DowngradeEnable(_)
        | Command::DowngradeCancel
        | Command::Auth(_) => false,
    }
}

/// The member's flag in a stored membership, or `None` if that does not list it.
pub(crate) fn is_catalog_only(membership: &[u8], member: MemberId) -> io::Result<Option<bool>> {
    let stored = codec::decode_membership(membership)?;
    let flag = stored.membership().get_node(&member).map(|node| node.catalog_only);
    // Only in debug builds, because the bytes may come from a peer.
    debug_assert!(
        flag != Some(true) || stored.membership().voter_ids().all(|voter| voter != member),
        "INVARIANT(catalog-only): a voter has the keys"
    );
    Ok(flag)
}

/// Removes the user data from a snapshot if its membership says so for `member`. Returns that flag.
pub(crate) fn filter_snapshot(export: &mut Exporter, member: MemberId) -> io::Result<Option<bool>> {
    let flag = is_catalog_only(&export.meta().membership, member)?;
    if flag == Some(true) {
        export.drop_keys_and_leases();
    }
    Ok(flag)
}

/// Removes the user data from the body of a log entry for `member`.
///
/// In that member's own batches, an empty checkpoint takes the place of each command, because it matches replies to
/// requests by position, and would propose a batch again that never arrived.
fn filter_entry(body: &Bytes, member: MemberId) -> io::Result<Bytes> {
    if body.first() != Some(&codec::NORMAL) {
        return Ok(body.clone());
    }
    let entry = decode_entry(body.slice(1..)).map_err(io::Error::other)?;
    let mut batches = Vec::new();
    for batch in entry.batches {
        let mut encoder = BatchEncoder::new(batch.origin, batch.first_seq);
        for request in &batch.requests {
            if !is_on_user_data(&request.command) {
                encoder.push(&request.caller, &request.command);
            } else if batch.origin == member {
                encoder.push(&Caller::System, &Command::LeaseCheckpoint { remaining: Vec::new() });
            }
        }
        if !encoder.is_empty() {
            batches.push(encoder.finish());
        }
    }
    Ok(if batches.is_empty() { codec::blank_body() } else { codec::entry_body(entry.time_ms, &batches) })
}

/// One member's flag in the applied membership, which is decoded only when it changes.
struct AppliedFlag {
    store: Arc<Store>,
    member: MemberId,
    decoded: Bytes,
    /// Keeps its value while the membership does not list the member.
    is_set: bool,
}

impl AppliedFlag {
    fn get(&mut self) -> io::Result<bool> {
        let membership = self.store.membership();
        if membership.as_ptr_range() != self.decoded.as_ptr_range() {
            self.is_set = is_catalog_only(&membership, self.member)?.unwrap_or(self.is_set);
            self.decoded = membership;
        }
        Ok(self.is_set)
    }
}

/// The leader's side: limits what one member is sent.
pub(super) struct Filter(AppliedFlag);

impl Filter {
    /// `is_catalog_only` is from the latest membership in the log, and holds until that has been applied.
    pub fn new(store: Arc<Store>, member: MemberId, is_catalog_only: bool) -> Self {
        Self(AppliedFlag { store, member, decoded: Bytes::new(), is_set: is_catalog_only })
    }

    pub fn append(&mut self, append: &mut pb::Append) -> io::Result<()> {
        if append.entries.is_empty() {
            return Ok(());
        }
        // A new leader's applied membership may be outdated, and it may need this member's vote to apply any more.
        let is_current = append.vote.is_some_and(|vote| self.0.store.applied().term >= vote.term);
        append.catalog_only = if is_current { self.0.get()? } else { self.0.is_set };
        if append.catalog_only {
            for entry in &mut append.entries {
                entry.body = filter_entry(&entry.body, self.0.member)?;
            }
        }
        Ok(())
    }

    /// Fails if the member would mistake the snapshot for a full one, because its membership does not list the member.
    pub fn snapshot(&mut self, export: &mut Exporter) -> io::Result<()> {
        if filter_snapshot(export, self.0.member)?.is_none() && self.0.is_set {
            return Err(io::Error::other("the applied membership does not list the member"));
        }
        Ok(())
    }
}

/// The follower's side: keeps entries out of the log that do not fit the state.
pub(super) struct Gate {
    flag: AppliedFlag,
    log: GroupLog,
}

impl Gate {
    pub fn new(store: Arc<Store>, log: GroupLog, member: MemberId) -> Self {
        Self { flag: AppliedFlag { store, member, decoded: Bytes::new(), is_set: false }, log }
    }

    /// Returns the index that a snapshot must reach, if this member needs one instead of the append.
    pub fn check(&mut self, append: &mut pb::Append) -> io::Result<Option<u64>> {
        if append.entries.is_empty() {
            return Ok(None);
        }
        // A snapshot may be installed at any moment, so the flag is read last.
        let next_index = self.flag.store.applied().index;
        let is_known = |prev: &pb::LogId| prev.index < next_index || self.log.term_at(prev.index) == Some(prev.term);
        let may_skip_change = append.catalog_only && !append.prev.as_ref().is_none_or(is_known);
        let is_set = self.flag.get()?;
        if append.catalog_only != is_set {
            return Ok(Some(next_index));
        }
        for entry in append.entries.iter().filter(|entry| entry.index >= next_index) {
            if let Some(membership) = entry.body.strip_prefix(&[codec::MEMBERSHIP])
                && is_catalog_only(membership, self.flag.member)?.unwrap_or(false) != is_set
            {
                return Ok(Some(entry.index));
            }
        }
        // Raft rejects these entries, unless a full snapshot gets to it first and fills the gap before them.
        if may_skip_change {
            append.entries.clear();
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
