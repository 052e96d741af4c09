//! The gRPC services. Each handler converts its request, calls the node and converts the response.

mod activity;
mod auth;
mod browse;
mod cluster;
mod concurrency;
mod diagnostics;
mod election;
mod extension;
mod fleet;
mod health;
mod keep_alive;
mod keyspace_guard;
mod keyspace_restore;
mod keyspaces;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub(super) mod overview;
mod past;
mod range_stream;
mod recent;
mod recovery;
mod reflection;
mod snapshot;
mod watch;

use super::call::{Call, Reply, UnaryCall};
use super::context::RequestContext;
use super::decode;
use super::leader_id::EtcdResponse;
use super::message::encode;
use super::stream::{bidi, server_streaming};
use crate::request::method::{Method, unknown_method};
use crate::request::status::unknown;
use crate::transport::Body;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;
use quorate_node::LocalKeyspace;
use tonic::Status;

/// What a unary handler returns.
type Rpc<T> = Result<T, Status>;

/// Passes a unary call to its handler.
pub async fn call(UnaryCall { ctx, method, message, .. }: UnaryCall) -> Result<Reply, Status> {
    start(Unary { ctx: &ctx, method, message: message? })?.await
}

type Pending<'a> = BoxFuture<'a, Rpc<Reply>>;

struct Unary<'a> {
    ctx: &'a RequestContext,
    method: Method,
    message: Bytes,
}

impl<'a> Unary<'a> {
    fn run<Q, A, F>(self, handler: impl FnOnce(&'a RequestContext, Q) -> F) -> Rpc<Pending<'a>>
    where
        Q: Message + Default + 'static,
        A: Message + 'a,
        F: Future<Output = Rpc<A>> + Send + 'a,
    {
        self.run_with(handler, |_, _| {}, |_| true)
    }

    /// Runs one of etcd's methods, whose response names the leader.
    fn run_etcd<Q, A, F>(self, handler: impl FnOnce(&'a RequestContext, Q) -> F) -> Rpc<Pending<'a>>
    where
        Q: Message + Default + 'static,
        A: Message + EtcdResponse + 'a,
        F: Future<Output = Rpc<A>> + Send + 'a,
    {
        self.run_with(handler, A::set_leader, |_| true)
    }

    /// `has_changed` tells from the response of a method that can write whether it did.
    fn run_with<Q, A, F>(
        self,
        handler: impl FnOnce(&'a RequestContext, Q) -> F,
        set_leader: fn(&mut A, &LocalKeyspace),
        has_changed: fn(&A) -> bool,
    ) -> Rpc<Pending<'a>>
    where
        Q: Message + Default + 'static,
        A: Message + 'a,
        F: Future<Output = Rpc<A>> + Send + 'a,
    {
        let can_write = self.method.can_write();
        let keyspace = self.ctx.keyspace();
        let reply = move |response: Rpc<A>| {
            let mut response = response?;
            set_leader(&mut response, keyspace);
            let has_changed = can_write && has_changed(&response);
            let mut frame = BytesMut::new();
            // gRPC cannot frame 2 GiB. After a write, that must not look like a rejection.
            encode(&response, &mut frame).map_err(|failure| if has_changed { unknown(failure) } else { failure })?;
            Ok(Reply { frame: frame.freeze(), has_changed })
        };
        Ok(handler(self.ctx, decode(self.message)?).map(reply).boxed())
    }
}

fn start(call: Unary<'_>) -> Rpc<Pending<'_>> {
    match call.method {
        Method::Range => call.run_etcd(kv::range),
        Method::Put => call.run_etcd(kv::put),
        Method::DeleteRange => call.run_etcd(kv::delete_range),
        Method::Txn => call.run_with(kv::txn, EtcdResponse::set_leader, kv::has_changed),
        Method::Compact => call.run_etcd(kv::compact),
        Method::LeaseGrant => call.run_etcd(lease::lease_grant),
        Method::LeaseRevoke => call.run_etcd(lease::lease_revoke),
        Method::LeaseTimeToLive => call.run_etcd(lease::lease_time_to_live),
        Method::LeaseLeases => call.run_etcd(lease::lease_leases),
        Method::Top => call.run(activity::top),
        Method::AuthEnable => call.run_etcd(auth::auth_enable),
        Method::AuthDisable => call.run_etcd(auth::auth_disable),
        Method::AuthStatus => call.run_etcd(auth::auth_status),
        Method::Authenticate => call.run_etcd(auth::authenticate),
        Method::SignOut => call.run(auth::sign_out),
        Method::UserAdd => call.run_etcd(auth::user_add),
        Method::UserDelete => call.run_etcd(auth::user_delete),
        Method::UserChangePassword => call.run_etcd(auth::user_change_password),
        Method::UserGrantRole => call.run_etcd(auth::user_grant_role),
        Method::UserRevokeRole => call.run_etcd(auth::user_revoke_role),
        Method::UserGet => call.run_etcd(auth::user_get),
        Method::UserList => call.run_etcd(auth::user_list),
        Method::RoleAdd => call.run_etcd(auth::role_add),
        Method::RoleDelete => call.run_etcd(auth::role_delete),
        Method::RoleGet => call.run_etcd(auth::role_get),
        Method::RoleList => call.run_etcd(auth::role_list),
        Method::RoleGrantPermission => call.run_etcd(auth::role_grant_permission),
        Method::RoleRevokePermission => call.run_etcd(auth::role_revoke_permission),
        Method::List => call.run(browse::list),
        Method::History => call.run(browse::history),
        Method::Diff => call.run(browse::diff),
        Method::Usage => call.run(browse::usage),
        Method::PutWithTtl => call.run(browse::put_with_ttl),
        Method::RevisionAt => call.run(past::revision_at),
        Method::ArchiveDiff => call.run(past::archive_diff),
        Method::Changes => call.run(past::changes),
        Method::ArchiveRead => call.run(past::archive_read),
        Method::MemberList => call.run_etcd(cluster::member_list),
        Method::MemberAdd => call.run_etcd(cluster::member_add),
        Method::MemberRemove => call.run_etcd(cluster::member_remove),
        Method::MemberUpdate => call.run_etcd(cluster::member_update),
        Method::MemberPromote => call.run_etcd(cluster::member_promote),
        Method::MemberZone => call.run(diagnostics::member_zone),
        Method::MemberReport => call.run(diagnostics::member_report),
        Method::Campaign => call.run_etcd(election::campaign),
        Method::Proclaim => call.run_etcd(election::proclaim),
        Method::Leader => call.run_etcd(election::leader),
        Method::Resign => call.run_etcd(election::resign),
        Method::ClusterHealth => call.run(extension::cluster_health),
        Method::MaintenanceProgress => call.run(extension::maintenance_progress),
        Method::KeyspaceRecover => call.run(fleet::keyspace_recover),
        Method::ScaleDown => call.run(fleet::scale_down),
        Method::HealthCheck => call.run(health::check),
        Method::KeyspaceCreate => call.run(keyspaces::keyspace_create),
        Method::KeyspaceUpdate => call.run(keyspaces::keyspace_update),
        Method::KeyspaceDelete => call.run(keyspaces::keyspace_delete),
        Method::KeyspaceList => call.run(keyspaces::keyspace_list),
        Method::MemberDrain => call.run(keyspaces::member_drain),
        Method::Lock => call.run_etcd(lock::lock),
        Method::Unlock => call.run_etcd(lock::unlock),
        Method::Status => call.run_etcd(maintenance::member_status),
        Method::Alarm => call.run_etcd(maintenance::alarm),
        Method::Defragment => call.run_etcd(maintenance::defragment),
        Method::Hash => call.run_etcd(maintenance::hash),
        Method::HashKv => call.run_etcd(maintenance::hash_kv),
        Method::MoveLeader => call.run_etcd(maintenance::move_leader),
        Method::Downgrade => call.run_etcd(maintenance::downgrade),
        Method::ClusterOverview => call.run(overview::cluster_overview),
        Method::Events => call.run(recent::events),
        Method::Traffic => call.run(recent::traffic),
        Method::Recover => call.run(recovery::recover),
        Method::TrashList => call.run(recovery::trash_list),
        Method::KeyspaceUndelete => call.run(recovery::keyspace_undelete),
        Method::TrashRestore => call.run(recovery::trash_restore),
        Method::TrashPurge => call.run(recovery::trash_purge),
        Method::Watch
        | Method::LeaseKeepAlive
        | Method::KeyspaceRestore
        | Method::Reflection
        | Method::ReflectionAlpha
        | Method::RangeStream
        | Method::Snapshot
        | Method::Observe
        | Method::HealthWatch => Err(Status::unimplemented(unknown_method(call.method.path()))),
    }
}

/// Passes a streaming call to its handler, and returns once the stream has started.
pub async fn open_stream(call: Call) -> Result<Body, Status> {
    match call.method {
        Method::Watch => bidi(call, watch::watch).await,
        Method::LeaseKeepAlive => bidi(call, keep_alive::keep_alive).await,
        Method::KeyspaceRestore => bidi(call, keyspace_restore::keyspace_restore).await,
        Method::Reflection | Method::ReflectionAlpha => bidi(call, reflection::reflect).await,
        Method::RangeStream => server_streaming(call, range_stream::range_stream).await,
        Method::Snapshot => server_streaming(call, snapshot::snapshot).await,
        Method::Observe => server_streaming(call, election::observe).await,
        Method::HealthWatch => server_streaming(call, health::watch).await,
        unary => Err(Status::unimplemented(unknown_method(unary.path()))),
    }
}
