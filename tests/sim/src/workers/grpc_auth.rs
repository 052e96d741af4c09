//! Tests permissions over gRPC, in `full` mode. Authentication is enabled under load, after which the other clients log
//! in as root. One client checks what each user may do.
//!
//! Forbidden requests are left out of the history, so if one is applied, the oracle finds a value that no client wrote.

use super::Worker;
use super::auth::is_permission_error;
use crate::grpc::{GrpcClient, client_url, watch_options};
use crate::history::{Condition, Field, Op, Outcome, Span, Step, Transaction};
use crate::oracle::Rule;
use quorate_client::Error;
use quorate_client::raw::Auth;
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::*;

/// The credentials of all other clients.
pub const ROOT: (&str, &str) = ("root", "root word");

/// Root's password as a base64 bcrypt hash. It uses the minimum cost, because every client logs in as root.
const ROOT_HASH: &str = "JDJiJDA0JDl4RGYuZWs4ZHl4LnF5UlZzMENGd08xTnVNLlZoY0lJLmhqbU5ISXgxWXlyQVJ6UmFPT3ou";

/// May read and write `u/`. Alternates between two passwords.
const USER: [(&str, &str); 2] = [("user", "one"), ("user", "two")];

/// The same passwords as base64 bcrypt hashes.
const USER_HASHES: [&str; 2] = [
    "JDJiJDA0JG9nMGZVbW54U2dDMy9HQUcueEIvVy5Ld3drbmVBU01TZU16VE9MQll3L01HS3FwRFJURjYy",
    "JDJiJDA0JE1sRFRJRjZOSHgvODBnbGZwYWhQN09IT0RyL25XdmdJNUd5T1hML2cyclpoTk1uODU5VG9l",
];

/// May write `w/`, but read nothing. The server hashes this password itself.
const WRITER: (&str, &str) = ("writer", "word");

/// One client per user.
struct Users {
    root: GrpcClient,
    user: GrpcClient,
    writer: GrpcClient,
    /// Index of the user's current password.
    password: usize,
    /// `false` once a password change was retried, because an earlier attempt may still be applied later.
    password_is_known: bool,
}

/// A change to users or roles.
#[derive(Clone, Debug)]
enum Change {
    User(AuthUserAddRequest),
    Role(&'static str),
    GrantRole(&'static str, &'static str),
    GrantPermission(&'static str, Permission),
    RevokePermission(&'static str, String),
    Password(usize),
    Enable,
}

impl Change {
    async fn send(self, auth: &Auth) -> Result<(), Error> {
        match self {
            Change::User(request) => auth.user_add(request).await.map(drop),
            Change::Role(name) => auth.role_add(AuthRoleAddRequest { name: name.into() }).await.map(drop),
            Change::GrantRole(user, role) => {
                let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
                auth.user_grant_role(request).await.map(drop)
            }
            Change::GrantPermission(role, permission) => {
                let request = AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission) };
                auth.role_grant_permission(request).await.map(drop)
            }
            Change::RevokePermission(role, prefix) => {
                let Permission { key, range_end, .. } = permission(&prefix, permission::Type::Readwrite);
                let request = AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
                auth.role_revoke_permission(request).await.map(drop)
            }
            Change::Password(which) => {
                let request = AuthUserChangePasswordRequest {
                    name: USER[which].0.into(),
                    hashed_password: USER_HASHES[which].into(),
                    ..AuthUserChangePasswordRequest::default()
                };
                auth.user_change_password(request).await.map(drop)
            }
            Change::Enable => auth.auth_enable(AuthEnableRequest {}).await.map(drop),
        }
    }
}

impl Worker {
    /// Creates the users, enables authentication and tests permissions.
    pub async fn check_grpc_permissions(mut self) {
        let Some(root) = self.rpc.grpc.clone() else { return };
        let (Ok(user), Ok(writer)) = (root.as_user(USER[0]).await, root.as_user(WRITER).await) else { return };
        let mut users = Users { root, user, writer, password: 0, password_is_known: true };
        for change in setup_changes() {
            if self.apply_change(&users, change).await == 0 {
                return;
            }
        }
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            match self.random.below(10) {
                0..3 => self.check_user_allowed(&users, counter).await,
                3 => self.check_user_revoked(&users, counter).await,
                4 => self.check_password_change(&mut users, counter).await,
                // If all keys can be deleted, the lease may have none left, and then any user may revoke it.
                5 if !self.load.deletes_all => self.check_foreign_lease(&users, counter).await,
                6 => self.check_forbidden_watch(&users).await,
                _ => self.check_user_forbidden(&users, counter).await,
            }
        }
    }

    /// Retries an auth change until it is known to be applied. Returns the number of attempts, or 0 if the run ends
    /// first. An attempt that got no response may still be applied later.
    async fn apply_change(&mut self, users: &Users, change: Change) -> usize {
        let mut attempts = 0;
        while !self.stop.is_set() {
            attempts += 1;
            match change.clone().send(&users.root.all().auth()).await {
                Ok(()) => return attempts,
                Err(error) if error.is_no_space() => self.pause().await,
                // No other client changes auth, so a rejection means that an earlier attempt was applied, unless it
                // concerns root's own login.
                Err(Error::Rejected { message, .. }) if attempts > 1 && !is_login_error(&message) => return attempts,
                Err(_) => self.pause().await,
            }
        }
        0
    }

    async fn check_user_allowed(&mut self, users: &Users, counter: u64) {
        let key = format!("u/{}", self.random.below(4));
        let value = self.unique_value(counter);
        let op = match self.random.below(3) {
            0 => Op::Get { span: Span::prefix("u/"), serializable: false, revision: 0 },
            1 => Op::Put { key, value, lease: 0 },
            _ => Op::Txn(Transaction {
                conditions: Vec::new(),
                success: vec![Step::Put { key, value: Some(value), lease: Some(0) }, Step::Get(Span::prefix("u/"))],
                failure: Vec::new(),
            }),
        };
        self.expect_allowed(users, op).await;
    }

    async fn expect_allowed(&mut self, users: &Users, op: Op) {
        let member = self.any_member();
        let start = self.rpc.clock.world_now();
        let outcome = users.user.perform(member, &op).await;
        self.rpc.record(self.number, member, start, op.clone(), outcome.clone());
        if let Outcome::Rejected(text) = outcome
            && is_permission_error(&text)
            && (users.password_is_known || !text.contains("authentication failed"))
            // The deadline passed before the client obtained a valid token.
            && !text.contains("no token was accepted in time")
        {
            self.rpc.report_violation(Rule::Auth, format!("permitted request {op:?} was rejected: {text}"));
        }
    }

    async fn check_user_forbidden(&mut self, users: &Users, counter: u64) {
        let value = format!("forbidden {}", self.unique_value(counter));
        let put = |key: &str| Op::Put { key: key.to_owned(), value: value.clone(), lease: 0 };
        let write = |key: &str| Step::Put { key: key.to_owned(), value: Some(value.clone()), lease: Some(0) };
        let txn = |success: Vec<Step>| Op::Txn(Transaction { success, ..Transaction::default() });
        let nested = |step: Step| Step::Nested(Transaction { success: vec![step], ..Transaction::default() });
        let get = |span: Span| Op::Get { span, serializable: false, revision: 0 };
        let (grpc, op) = match self.random.below(11) {
            0 => (&users.user, put("x/1")),
            1 => (&users.user, get(Span { from: "u/".to_owned(), until: Some("v".to_owned()) })),
            2 => (&users.user, txn(vec![nested(write("x/2"))])),
            3 => (&users.user, txn(vec![Step::Delete(Span::prefix("x/"))])),
            4 => (&users.user, Op::Delete { span: Span::all() }),
            5 => (&users.user, Op::Compact { revision: 2 }),
            6 => return self.check_forbidden_serializable_read(users).await,
            7 => {
                let condition = Condition { key: "x/1".to_owned(), field: Field::Mod(0) };
                let success = vec![write("u/9")];
                (&users.user, Op::Txn(Transaction { conditions: vec![condition], success, failure: Vec::new() }))
            }
            // `prev_kv` requires read permission.
            8 => (&users.writer, txn(vec![write("w/1")])),
            9 => (&users.writer, get(Span::key("w/1"))),
            _ => (&users.user, get(Span::all())),
        };
        self.expect_rejected_for(grpc, op).await;
    }

    async fn expect_rejected_for(&mut self, grpc: &GrpcClient, op: Op) {
        let member = self.any_member();
        self.expect_rejected_at(member, grpc, op).await;
    }

    async fn expect_rejected_at(&mut self, member: usize, grpc: &GrpcClient, op: Op) {
        match grpc.perform(member, &op).await {
            Outcome::Rejected(_) | Outcome::Unknown => {}
            outcome @ (Outcome::Done { .. } | Outcome::Read { .. } | Outcome::Txn { .. } | Outcome::Page { .. }) => {
                self.rpc.report_violation(Rule::Auth, format!("forbidden request {op:?} succeeded: {outcome:?}"));
            }
        }
    }

    /// A serializable read is authorized against the member's local state.
    async fn check_forbidden_serializable_read(&mut self, users: &Users) {
        let member = self.any_member();
        // A member that serves this read knows that auth is enabled. One that was partitioned earlier may still serve
        // any caller.
        let known = Op::Get { span: Span::key("u/0"), serializable: false, revision: 0 };
        if let Outcome::Read { .. } = users.user.perform(member, &known).await {
            let read = Op::Get { span: Span::prefix("k"), serializable: true, revision: 0 };
            self.expect_rejected_at(member, &users.user, read).await;
        }
    }

    /// Grants a permission, uses it, revokes it and checks that it no longer applies.
    async fn check_user_revoked(&mut self, users: &Users, counter: u64) {
        // Use a new range each time, because earlier requests may still be applied.
        let prefix = format!("y/{counter}/");
        let allow = Change::GrantPermission("role", permission(&prefix, permission::Type::Readwrite));
        if self.apply_change(users, allow).await != 1 {
            return;
        }
        let key = format!("{prefix}1");
        self.expect_allowed(users, Op::Put { key: key.clone(), value: self.unique_value(counter), lease: 0 }).await;
        if self.apply_change(users, Change::RevokePermission("role", prefix)).await > 0 {
            let value = format!("forbidden {}", self.unique_value(counter));
            self.expect_rejected_for(&users.user, Op::Put { key, value, lease: 0 }).await;
        }
    }

    /// After a password change, the old credentials must stop working.
    async fn check_password_change(&mut self, users: &mut Users, counter: u64) {
        if !users.password_is_known {
            return;
        }
        let old_client = users.user.clone();
        let new = 1 - users.password;
        users.password_is_known = self.apply_change(users, Change::Password(new)).await == 1;
        if users.password_is_known {
            let Some(user) = self.log_in(users, USER[new]).await else { return };
            users.password = new;
            users.user = user;
            let value = format!("forbidden {}", self.unique_value(counter));
            self.expect_rejected_for(&old_client, Op::Put { key: "u/1".to_owned(), value, lease: 0 }).await;
        }
    }

    /// Logs in with credentials that are known to be valid.
    async fn log_in(&mut self, users: &Users, user: (&'static str, &'static str)) -> Option<GrpcClient> {
        while !self.stop.is_set() {
            match users.root.as_user(user).await {
                Ok(grpc) => return Some(grpc),
                Err(Error::Rejected { message, .. }) if message.contains("authentication failed") => {
                    self.rpc.report_violation(Rule::Auth, format!("{user:?} cannot log in: {message}"));
                    return None;
                }
                Err(_) => self.pause().await,
            }
        }
        None
    }

    /// Revoking a lease deletes its keys, so it requires permission on them.
    async fn check_foreign_lease(&mut self, users: &Users, counter: u64) {
        let member = self.any_member();
        let lease = self.new_lease(counter);
        if !self.rpc.grant(member, lease, 5).await {
            return;
        }
        let put = Op::Put { key: "x/leased".to_owned(), value: self.unique_value(counter), lease };
        if let Outcome::Done { .. } = self.rpc.run(self.number, member, put).await {
            self.expect_rejected_for(&users.user, Op::Revoke { lease }).await;
        }
    }

    /// Watching a range requires read permission.
    async fn check_forbidden_watch(&mut self, users: &Users) {
        let span = Span::prefix("k");
        // A member that serves the read below knows that auth is enabled.
        let member = self.any_member();
        let Ok(client) = users.user.all().at(&client_url(member)) else { return };
        if client.get("u/0", None).await.is_err() {
            return;
        }
        if let Ok(watch) = client.watch(span.from.clone(), watch_options(&span)).await {
            let revision = watch.created_revision();
            self.rpc.report_violation(Rule::Auth, format!("a watch without read permission was created at {revision}"));
        }
    }
}

/// Whether the request was rejected because of the caller's credentials, not its content.
fn is_login_error(text: &str) -> bool {
    is_permission_error(text) && !text.contains("already") || text.contains("revision of auth store is old")
}

fn permission(prefix: &str, access: permission::Type) -> Permission {
    let Span { from, until } = Span::prefix(prefix);
    Permission { perm_type: access.into(), key: from.into(), range_end: until.unwrap_or_default().into() }
}

fn setup_changes() -> Vec<Change> {
    let user = |name: &str, hash: &str| {
        Change::User(AuthUserAddRequest {
            name: name.into(),
            hashed_password: hash.into(),
            ..AuthUserAddRequest::default()
        })
    };
    let writer =
        AuthUserAddRequest { name: WRITER.0.into(), password: WRITER.1.into(), ..AuthUserAddRequest::default() };
    vec![
        user(ROOT.0, ROOT_HASH),
        Change::Role("root"),
        Change::Role("role"),
        Change::Role("writing"),
        Change::GrantPermission("role", permission("u/", permission::Type::Readwrite)),
        Change::GrantPermission("writing", permission("w/", permission::Type::Write)),
        user(USER[0].0, USER_HASHES[0]),
        Change::User(writer),
        Change::GrantRole("user", "role"),
        Change::GrantRole("writer", "writing"),
        Change::GrantRole("root", "root"),
        Change::Enable,
    ]
}
