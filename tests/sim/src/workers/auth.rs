//! Tests permissions in `fast` mode. One client changes users and roles and checks what they allow.
//!
//! The other clients act as the embedding program and bypass authentication. Forbidden requests are left out of the
//! history, so if one is applied, the oracle finds a value that no client wrote.

use super::Worker;
use crate::client::perform;
use crate::history::{Field, Op, Outcome, Span, Step, Transaction};
use crate::oracle::Rule;
use quorate_core::auth::{Access, Permission};
use quorate_core::{AuthCommand, Caller, KeyRange};
use quorate_node::{Error, Node};

/// May read and write `u/`.
const USER: &str = "user";
/// May write `w/`, but read nothing.
const WRITER: &str = "writer";

impl Worker {
    /// Creates the users, enables authentication and tests permissions.
    pub async fn check_permissions(mut self) {
        for command in setup_changes() {
            if !self.change(command).await {
                return;
            }
        }
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            match self.random.below(8) {
                0 | 1 => self.check_allowed(counter).await,
                2 => self.check_revoked(counter).await,
                3 => self.check_stale_credentials(counter).await,
                // If all keys can be deleted, the lease may have none left, and then any user may revoke it.
                4 if !self.load.deletes_all => self.check_lease_revoke(counter).await,
                _ => self.check_forbidden(counter).await,
            }
        }
    }

    /// Retries an auth change until it is known to be applied. Returns `false` if the run ends first.
    async fn change(&mut self, command: AuthCommand) -> bool {
        self.attempts_to_change(command).await > 0
    }

    /// Like `change`, but returns the number of attempts, or 0 if the run ends first. An attempt that got no response
    /// may still be applied later.
    async fn attempts_to_change(&mut self, command: AuthCommand) -> usize {
        let mut attempts = 0;
        while !self.stop.is_set() {
            attempts += 1;
            let member = self.any_member();
            let request = command.clone();
            match self.rpc.call(member, move |node| async move { node.auth_change(request).await }).await {
                Some(Err(Error::Rejected(quorate_core::Rejection::NoSpace))) => self.pause().await,
                // No other client changes auth, so any other rejection means that an earlier attempt was applied.
                Some(Ok(_) | Err(Error::Rejected(_))) => return attempts,
                Some(Err(_)) | None => self.pause().await,
            }
        }
        0
    }

    /// Returns a caller that is authenticated as `name` at the current auth revision.
    async fn authenticate(&mut self, name: &'static str) -> Option<Caller> {
        let member = self.any_member();
        let auth = self.rpc.call(member, |node| async move { node.auth_linearizable().await }).await?.ok()?.body;
        if !auth.enabled() || !auth.users().contains_key(name) {
            self.rpc
                .report_violation(Rule::Auth, format!("m{member} lost user {name}; auth enabled: {}", auth.enabled()));
        }
        Some(auth.authenticated_caller(name))
    }

    async fn check_allowed(&mut self, counter: u64) {
        let Some(user) = self.authenticate(USER).await else { return };
        let member = self.any_member();
        let value = self.unique_value(counter);
        let key = format!("u/{}", self.random.below(4));
        let op = match self.random.below(3) {
            0 => Op::Get { span: Span::prefix("u/"), serializable: false, revision: 0 },
            1 => Op::Put { key, value, lease: 0 },
            _ => Op::Txn(Transaction {
                conditions: Vec::new(),
                success: vec![Step::Put { key, value: Some(value), lease: Some(0) }, Step::Get(Span::prefix("u/"))],
                failure: Vec::new(),
            }),
        };
        if let Outcome::Rejected(text) = self.rpc.run_as(self.number, member, Some(user), op.clone()).await
            && is_permission_error(&text)
        {
            self.rpc.report_violation(Rule::Auth, format!("m{member} rejected {op:?} from {USER}: {text}"));
        }
    }

    async fn check_forbidden(&mut self, counter: u64) {
        let value = format!("forbidden {}", self.unique_value(counter));
        let put = |key: &str| Op::Put { key: key.to_owned(), value: value.clone(), lease: 0 };
        let write = |key: &str| Step::Put { key: key.to_owned(), value: Some(value.clone()), lease: Some(0) };
        let txn = |success: Vec<Step>| Op::Txn(Transaction { success, ..Transaction::default() });
        let get = |span: Span| Op::Get { span, serializable: false, revision: 0 };
        let (name, op) = match self.random.below(8) {
            0 => (USER, put("x/1")),
            1 => (USER, get(Span { from: "u/".to_owned(), until: Some("v".to_owned()) })),
            2 => (USER, txn(vec![Step::Nested(Transaction { success: vec![write("x/2")], ..Transaction::default() })])),
            3 => (USER, txn(vec![Step::Delete(Span::prefix("x/"))])),
            // `prev_kv` requires read permission.
            4 => (WRITER, txn(vec![write("w/1")])),
            5 => (WRITER, get(Span::key("w/1"))),
            6 => {
                let condition = crate::history::Condition { key: "x/1".to_owned(), field: Field::Mod(0) };
                let success = vec![write("u/9")];
                (USER, Op::Txn(Transaction { conditions: vec![condition], success, failure: Vec::new() }))
            }
            _ => (USER, get(Span::all())),
        };
        if let Some(caller) = self.authenticate(name).await {
            self.expect_rejected(name, caller, op).await;
        }
    }

    async fn expect_rejected(&mut self, name: &str, caller: Caller, op: Op) {
        let member = self.any_member();
        let request = op.clone();
        let act = move |node: Node| perform(node.on_behalf_of(caller), request);
        match self.rpc.call(member, act).await {
            None | Some(Outcome::Rejected(_) | Outcome::Unknown) => {}
            Some(outcome) => {
                self.rpc.report_violation(Rule::Auth, format!("m{member} allowed {name} to run {op:?}: {outcome:?}"))
            }
        }
    }

    /// Grants a permission, uses it, revokes it and checks that it no longer applies.
    async fn check_revoked(&mut self, counter: u64) {
        // Use a new range each time, because earlier requests may still be applied.
        let prefix = format!("y/{counter}/");
        let permission = Permission { range: range(&prefix), access: Access::ReadWrite };
        let grant = AuthCommand::RoleGrantPermission { role: "role".to_owned(), permission };
        if self.attempts_to_change(grant).await != 1 {
            return;
        }
        let Some(user) = self.authenticate(USER).await else { return };
        let member = self.any_member();
        let key = format!("{prefix}1");
        let put = Op::Put { key: key.clone(), value: self.unique_value(counter), lease: 0 };
        if let Outcome::Rejected(text) = self.rpc.run_as(self.number, member, Some(user.clone()), put).await
            && is_permission_error(&text)
        {
            self.rpc.report_violation(Rule::Auth, format!("m{member} rejected a permitted request: {text}"));
        }
        if !self.change(AuthCommand::RoleRevokePermission { role: "role".to_owned(), range: range(&prefix) }).await {
            return;
        }
        let value = format!("forbidden {}", self.unique_value(counter));
        let put = Op::Put { key, value, lease: 0 };
        let caller = if self.random.chance(500) { Some(user) } else { self.authenticate(USER).await };
        if let Some(caller) = caller {
            self.expect_rejected(USER, caller, put).await;
        }
    }

    /// A caller that authenticated before an auth change must not be able to access keys.
    async fn check_stale_credentials(&mut self, counter: u64) {
        let Some(user) = self.authenticate(USER).await else { return };
        let role = format!("another{}", self.random.number());
        if self.change(AuthCommand::RoleAdd { role }).await {
            let value = format!("forbidden {}", self.unique_value(counter));
            self.expect_rejected(USER, user, Op::Put { key: "u/1".to_owned(), value, lease: 0 }).await;
        }
    }

    /// Revoking a lease deletes its keys, so it requires permission on them.
    async fn check_lease_revoke(&mut self, counter: u64) {
        let member = self.any_member();
        let lease = self.new_lease(counter);
        if !self.rpc.grant(member, lease, 5).await {
            return;
        }
        // With a shared key, an earlier put that timed out could still detach it from this lease.
        let put = Op::Put { key: format!("x/leased/{lease:x}"), value: self.unique_value(counter), lease };
        if let (Outcome::Done { .. }, Some(user)) =
            (self.rpc.run(self.number, member, put).await, self.authenticate(USER).await)
        {
            self.expect_rejected(USER, user, Op::Revoke { lease }).await;
        }
    }
}

/// Whether `text` is an auth error and not, for example, a full disk. An old auth revision does not count, because a
/// timed-out change can still be applied just after the caller authenticates.
pub(super) fn is_permission_error(text: &str) -> bool {
    !text.contains("revision of auth store is old")
        && ["permission", "user name", "auth"].iter().any(|word| text.contains(word))
}

fn range(prefix: &str) -> KeyRange {
    crate::client::range_of(&Span::prefix(prefix))
}

fn setup_changes() -> Vec<AuthCommand> {
    let role = |role: &str| AuthCommand::RoleAdd { role: role.to_owned() };
    let user = |user: &str| AuthCommand::UserAdd { user: user.to_owned(), password: None };
    let grant_role =
        |user: &str, role: &str| AuthCommand::UserGrantRole { user: user.to_owned(), role: role.to_owned() };
    let permit = |role: &str, prefix: &str, access: Access| AuthCommand::RoleGrantPermission {
        role: role.to_owned(),
        permission: Permission { range: range(prefix), access },
    };
    vec![
        user("root"),
        role("role"),
        role("writing"),
        permit("role", "u/", Access::ReadWrite),
        permit("writing", "w/", Access::Write),
        user(USER),
        user(WRITER),
        grant_role(USER, "role"),
        grant_role(WRITER, "writing"),
        grant_role("root", "root"),
        AuthCommand::Enable,
    ]
}
