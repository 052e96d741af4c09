//! The URLs at which each member serves only one named keyspace.
//!
//! They are stored in that keyspace's member table. Every replica therefore knows them while their member is down, and
//! while the default keyspace has no quorum. Versions that do not use the table still replicate it.

use crate::api::Node;
use crate::common::error::Error;
use quorate_core::{Command, MemberAttributes, MemberId};
use std::collections::BTreeMap;

impl Node {
    /// The URLs that members have published in this handle's keyspace, which must be a named one. Includes members that
    /// no longer hold a replica.
    #[doc(hidden)]
    pub fn keyspace_urls(&self) -> BTreeMap<MemberId, Vec<String>> {
        let members = self.group().state.store.members().into_iter();
        members.map(|(member, attributes)| (member, attributes.client_urls)).collect()
    }

    /// Replaces this member's entry in [`Node::keyspace_urls`].
    ///
    /// # Errors
    /// No leader or no quorum in time.
    ///
    /// # Panics
    /// In the default keyspace, whose member table identifies the members.
    #[doc(hidden)]
    pub async fn publish_keyspace_urls(&self, client_urls: Vec<String>) -> Result<(), Error> {
        assert!(!self.default.replica.kind().represents_member(), "only a named keyspace has URLs of its own");
        let attributes = MemberAttributes { name: String::new(), client_urls, data_dir_id: 0 };
        self.default.write(Command::MemberPublish { member: self.member_id(), attributes }).await.map(drop)
    }
}
