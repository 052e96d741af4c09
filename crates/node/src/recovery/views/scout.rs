//! [`Scout`]: finds the addresses of a running member's relatives, and asks there for their views.

use super::ask::{ask, ask_in_detail};
use super::member_addresses;
use super::rivals_file::RivalsFile;
use crate::cluster::autopilot::Rpc;
use crate::cluster::old_members;
use crate::common::error::Error;
use crate::common::ids::Recipient;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::env::Env;
use crate::fleet::KeyspaceError;
use crate::keyspace::Group;
use crate::peer::{PeerError, fleet_call};
use crate::recovery::picture::View;
use crate::recovery::rpc;
use crate::timeline::history;
use crate::timeline::relation::{Relation, relation};
use futures::future::join_all;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{ForkCause, MemberAddress, RecoveryResponse, Standing, ViewRequest};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A member that was silent when it was last dialled gets this fraction of an election timeout. It may have started since.
const SILENT_TIMEOUT_FRACTION: u32 = 4;

pub(in crate::recovery) struct Scout {
    pub config: Arc<Settings>,
    pub env: Arc<dyn Env>,
    pub identity: DataIdentity,
    /// The default keyspace's group.
    pub cluster: Arc<Group>,
    pub rivals: Arc<RivalsFile>,
}

impl Scout {
    /// Where a relative may be that is not a member: at the addresses of earlier timelines and of the configuration.
    async fn outside_addresses(&self, own: &Standing, members: &[MemberAddress], is_alerted: bool) -> Vec<Vec<String>> {
        let config = &self.config;
        let cluster = &self.cluster;
        let is_outside = |url: &String| {
            !config.initial_advertise_peer_urls.contains(url)
                && !members.iter().any(|member| member.peer_urls.contains(url))
        };
        let mut urls = self.recorded_urls(own);
        // A working group of several members knows better than the flags of its first start.
        let is_in_doubt = is_alerted || members.len() <= 1 || !cluster.has_leader() || cluster.raft.lineage.is_held();
        if is_in_doubt {
            urls.extend(
                config.initial_cluster.iter().filter(|(name, _)| *name != config.name).map(|(_, url)| url.clone()),
            );
        }
        // Autopilot removes a member that is cut off, which may have been recovered meanwhile.
        if let Some(rpc) = Rpc::new(config, &self.env).filter(|_| is_in_doubt || cluster.role().is_leader) {
            let mut lookups = Vec::new();
            for url in
                config.options.autopilot.iter().flat_map(|autopilot| &autopilot.join).filter(|url| is_outside(url))
            {
                lookups.push(rpc.urls_behind(&self.identity, url, config.election_timeout / 2));
            }
            urls.extend(join_all(lookups).await.into_iter().flatten());
        }
        urls.into_iter().filter(is_outside).map(|url| vec![url]).collect()
    }

    /// Those of the members of earlier timelines, and of the rivals.
    fn recorded_urls(&self, own: &Standing) -> BTreeSet<String> {
        let suitor = self.cluster.raft.lineage.suitor();
        let rivals = self.rivals.get();
        let forks = [own].into_iter().chain(&suitor).flat_map(|standing| {
            history::of(standing).forks.iter().rev().take_while(|fork| fork.cause() != ForkCause::Copied)
        });
        let remembered = rivals.members.iter().filter_map(|view| view.member.as_ref());
        forks
            .flat_map(|fork| &fork.parent_members)
            .chain(remembered)
            .flat_map(|member| member.peer_urls.clone())
            .collect()
    }

    fn own_standing(&self) -> Result<Standing, Error> {
        self.cluster.raft.lineage.stored().brief_standing().map_err(Error::fatal)
    }

    /// Fails if a member runs a release older than 0.4.0, which a recovery might take for lost.
    pub async fn check_releases(&self) -> Result<(), KeyspaceError> {
        let stored = self.cluster.raft.lineage.stored();
        match old_members::find_stored(&self.config, self.env.as_ref(), stored).await? {
            Some(old) => Err(KeyspaceError::Placement(old.to_string())),
            None => Ok(()),
        }
    }

    /// Asks every relative that this member can find.
    pub async fn ask_everyone(&self) -> Result<Vec<View>, Error> {
        let own = self.own_standing()?;
        let members = member_addresses(&self.cluster)?;
        let outside = self.outside_addresses(&own, &members, true).await;
        let me = self.identity.member_id.get();
        let addresses = members.into_iter().filter(|member| member.id != me).map(|member| member.peer_urls);
        Ok(ask_in_detail(self.env.as_ref(), me, &own, addresses.chain(outside).collect()).await)
    }

    /// Asks only about the default keyspace's timeline, over the members' links. Returns `None` if a relative is on
    /// another one.
    pub async fn ask_briefly(&self) -> Result<Option<Vec<View>>, Error> {
        let own = self.own_standing()?;
        let members = member_addresses(&self.cluster)?;
        let others = members.iter().filter(|member| member.id != self.identity.member_id.get());
        let ask_members = join_all(others.map(|member| self.ask_one_briefly(member.clone())));
        let ask_outside = async {
            let ask = |peer_urls| self.ask_one_briefly(MemberAddress { peer_urls, ..MemberAddress::default() });
            join_all(self.outside_addresses(&own, &members, false).await.into_iter().map(ask)).await
        };
        let (of_members, of_outsiders) = futures::future::join(ask_members, ask_outside).await;
        let views: Vec<View> = of_members.into_iter().chain(of_outsiders).flatten().collect();
        let is_calm =
            views.iter().all(|view| matches!(relation(&own, &view.standing), Relation::Same | Relation::Unrelated));
        Ok(is_calm.then_some(views))
    }

    async fn ask_one_briefly(&self, member: MemberAddress) -> Option<View> {
        let peers = self.cluster.peers();
        let id = MemberId::new(member.id);
        let election = self.config.election_timeout;
        let timeout = if peers.is_silent(id) { election / SILENT_TIMEOUT_FRACTION } else { election };
        let request = rpc::encode(Step::View(ViewRequest { is_detailed: false }));
        let view = match peers.call(id, Recipient::DEFAULT, request, timeout).await {
            Err(_) if peers.is_silent(id) => return None,
            // Whatever runs there may not accept this member.
            Err(PeerError::Refused(_) | PeerError::NotConnected(_)) => {
                ask(self.env.as_ref(), &member.peer_urls, false, timeout).await?
            }
            response => fleet_call::decode_as::<RecoveryResponse>(response).ok()?.view?,
        };
        View::decode(view, Some(member.peer_urls)).ok()
    }
}
