//! Publishes this member's name and client URLs to the cluster.

use crate::cluster::membership;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::keyspace::Group;
use quorate_core::{Command, MemberAttributes};
use quorate_endpoint::Backoff;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a member checks that its attributes are still published.
const PUBLISH_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Publishes this member's name and client URLs whenever the cluster lacks them. They can be lost again: a leader that
/// starts to remove this member while it publishes may overwrite them with a tombstone.
pub(crate) async fn publish(group: Weak<Group>, config: Arc<Settings>, identity: DataIdentity) {
    let member = identity.member_id;
    let attributes = MemberAttributes {
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.clone(),
        data_dir_id: identity.data_dir_id,
    };
    loop {
        let Some(group) = group.upgrade() else { return };
        if membership::published_attributes(&group.state.store).get(&member) == Some(&attributes) {
            drop(group);
            tokio::time::sleep(PUBLISH_CHECK_INTERVAL).await;
            continue;
        }
        let command = Command::MemberPublish { member, attributes: attributes.clone() };
        if let Err(error) = group.write(command).await {
            tracing::debug!(%error, "cannot publish member attributes yet");
            tokio::time::sleep(Backoff::BACKGROUND.delay()).await;
        }
    }
}
