//! One long auth scenario, run against both servers: key permissions, nested transactions, leases, open watches,
//! every method, logins, and user and role management.

use crate::auth::calls::{
    Branches, Call, Keys, Step, count, delete, delete_prev, drain, everything, from, get, get_serializable, keep_alive,
    keys_only, open_watch, prefix, put, put_prev, single, span, txn, watch, watch_request,
};
use crate::auth::deviations::DEVIATIONS;
use crate::auth::other::{
    alarm, alarm_disarm, compact, defragment, downgrade, hash, hash_kv, lease_grant, lease_list, lease_revoke,
    member_add_invalid_url, member_list, member_promote, member_remove, member_update, move_leader, put_on, snapshot,
    status, time_to_live,
};
use crate::auth::pair::{Pair, Side};
use crate::auth::recipes::{campaign, leader, leader_key, lock, observe, proclaim, resign, unlock};
use crate::auth::users::{
    auth_disable, auth_enable, role_add, role_delete, role_get, role_grant, role_grant_without_permission, role_list,
    role_revoke, user_add, user_add_without_password, user_delete, user_get, user_grant, user_list, user_password,
    user_revoke,
};

const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

/// The users and their permissions. Each user has a role of the same name.
fn users() -> Vec<(&'static str, Vec<(i32, Keys)>)> {
    vec![
        ("single", vec![(READ_WRITE, single("k5"))]),
        ("range", vec![(READ_WRITE, span("k3", "k6"))]),
        ("prefix", vec![(READ_WRITE, prefix("k"))]),
        ("from", vec![(READ_WRITE, from("k5"))]),
        ("whole", vec![(READ_WRITE, everything())]),
        ("reader", vec![(READ, prefix("k"))]),
        ("writer", vec![(WRITE, prefix("k"))]),
        // Adjacent ranges, which merge into one.
        (
            "union",
            vec![(READ, span("k3", "k5")), (READ, span("k5", "k7")), (WRITE, single("k4")), (READ_WRITE, single("k5"))],
        ),
        ("nobody", vec![]),
    ]
}

/// Ranges of every form, inside, overlapping, equal to and outside the granted ones.
fn ranges() -> Vec<Keys> {
    vec![
        single("k5"),
        single("k2"),
        span("k3", "k6"),
        span("k3", "k7"),
        span("k6", "k3"),
        prefix("k"),
        from("k5"),
        from("k4"),
        everything(),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_match_etcd() {
    let Some(mut pair) = Pair::start(&[]).await else { return };
    without_authentication(&mut pair).await;
    set_up(&mut pair).await;
    keys(&mut pair).await;
    nested(&mut pair).await;
    leases(&mut pair).await;
    recipes(&mut pair).await;
    watches(&mut pair).await;
    methods(&mut pair).await;
    logins(&mut pair).await;
    management(&mut pair).await;
    pair.expect_ok("root", auth_disable()).await;
    pair.forget("root");
    pair.compare_call("", put("k5")).await;
    pair.compare_call("?a.1", get(&single("k5"))).await;
    pair.finish(1200, DEVIATIONS).await;
}

async fn without_authentication(pair: &mut Pair) {
    pair.log_in("root", "rootpw").await;
    pair.compare_call("", auth_enable()).await;
    pair.compare_call("", user_add("", "x")).await;
    pair.compare_call("", user_add("root", "rootpw")).await;
    pair.compare_call("", auth_enable()).await;
    pair.compare_call("", user_grant("root", "root")).await;
    pair.compare_call("", role_add("root")).await;
    pair.compare_call("", user_grant("root", "root")).await;
    pair.compare_call("", role_add("")).await;
    pair.compare_call("", auth_disable()).await;
    // Tokens are ignored while auth is disabled.
    pair.compare_call("?nonsense", get(&single("k1"))).await;
}

async fn set_up(pair: &mut Pair) {
    for (name, grants) in users() {
        pair.expect_ok("", user_add(name, "pw")).await;
        pair.expect_ok("", role_add(name)).await;
        for (access, keys) in grants {
            pair.expect_ok("", role_grant(name, access, &keys)).await;
        }
        pair.expect_ok("", user_grant(name, name)).await;
        pair.expect_ok("", role_get(name)).await;
    }
    pair.expect_ok("", user_add_without_password("certificate")).await;
    pair.expect_ok("", auth_enable()).await;
    pair.compare_call("", auth_enable()).await;
    pair.log_in("root", "rootpw").await;
    for (name, _) in users() {
        pair.log_in(name, "pw").await;
    }
}

fn all_keys() -> Branches {
    let names = (1..10).map(|number| format!("k{number}")).chain(["a".to_owned(), "z".to_owned()]);
    Branches::then(names.map(|name| Step::put(&name)).collect::<Vec<_>>())
}

/// Resets both servers to identical keys and versions.
async fn reset_keys(pair: &mut Pair) {
    // The deleted count may differ because of revision syncing, so it is not compared.
    pair.run_on_both("root", &delete(&everything())).await;
    pair.expect_ok("root", txn(all_keys())).await;
}

/// Sends a write that only one server may accept, and resets the keys if the responses differ.
async fn compare_and_resync(pair: &mut Pair, user: &str, call: Call) {
    if !pair.compare_call(user, call).await {
        reset_keys(pair).await;
    }
}

/// Every user, every form of range, every operation.
async fn keys(pair: &mut Pair) {
    let names: Vec<_> = users().into_iter().map(|(name, _)| name).chain(["root", "", "?x.1"]).collect();
    for user in names {
        reset_keys(pair).await;
        for keys in ranges() {
            pair.compare_call(user, get(&keys)).await;
            pair.compare_at(0, user, get_serializable(&keys)).await;
            pair.compare_at(0, user, watch(&keys)).await;
            pair.compare_call(user, txn(Branches::then([Step::get(&keys)]))).await;
            pair.compare_call(user, txn(Branches::then([]).compare(&keys))).await;
            pair.compare_call(user, txn(Branches::or_else([Step::delete(&keys)]))).await;
        }
        pair.compare_call(user, count(&prefix("k"))).await;
        for key in ["k5", "k2"] {
            pair.compare_call(user, put(key)).await;
            pair.compare_call(user, put_prev(key)).await;
            compare_and_resync(pair, user, txn(Branches::or_else([Step::put_prev(key)]))).await;
            compare_and_resync(pair, user, txn(Branches::then([Step::put_prev(key)]))).await;
            pair.compare_call(user, delete_prev(&single(key))).await;
        }
        for keys in [span("k3", "k6"), span("k6", "k3"), prefix("k"), from("k5"), everything()] {
            pair.compare_call(user, txn(Branches::then([Step::delete_prev(&keys)]))).await;
            pair.compare_call(user, delete(&keys)).await;
        }
    }
    reset_keys(pair).await;
}

/// The same operations, nested one to three levels deep.
async fn nested(pair: &mut Pair) {
    for (user, _) in users() {
        for keys in ranges() {
            // None of these writes anything, even if a server accepts it.
            let compare = Branches::default().compare(&keys);
            for inner in [Branches::then([Step::get(&keys)]), Branches::or_else([Step::delete(&keys)]), compare] {
                pair.compare_call(user, txn(inner.nested(1))).await;
            }
        }
    }
    for user in ["range", "reader", "writer", ""] {
        for depth in 1..=3 {
            let one = single("k4");
            let other = single("k2");
            for inner in [
                Branches::then([Step::get(&one)]),
                Branches::or_else([Step::get(&other)]),
                Branches::then([Step::put("k4")]),
                Branches::or_else([Step::put("k2")]),
                Branches::then([Step::put_prev("k4")]),
                Branches::then([Step::delete(&other)]),
                Branches::then([Step::delete_prev(&one)]),
                Branches::default().compare(&other),
                Branches::then([Step::get(&span("k3", "k6"))]),
            ] {
                compare_and_resync(pair, user, txn(inner.nested(depth))).await;
            }
        }
        reset_keys(pair).await;
    }
}

/// Access to a lease implies access to its keys: revoking it deletes them, and inspecting it lists them.
async fn leases(pair: &mut Pair) {
    pair.expect_ok("root", lease_grant(0x11, 600)).await;
    pair.expect_ok("root", put_on("k9", 0x11)).await;
    pair.expect_ok("root", lease_grant(0x12, 600)).await;
    pair.expect_ok("root", put_on("k5", 0x12)).await;
    pair.expect_ok("root", lease_grant(0x13, 600)).await;
    for user in ["single", "reader", "writer", "root", "", "?x.1"] {
        for id in [0x11, 0x12, 0x7f] {
            pair.compare_call(user, time_to_live(id, false)).await;
            pair.compare_call(user, time_to_live(id, true)).await;
            pair.compare_call(user, keep_alive(id)).await;
            pair.compare_call(user, txn(Branches::or_else([Step::put_on("k5", id)]))).await;
            pair.compare_call(user, put_on("k5", id)).await;
            pair.expect_ok("root", put_on("k5", 0x12)).await;
        }
        // The list is in order of expiry, and etcd 3.5.1 has executed the renewals that are denied here.
        for id in [0x11, 0x12, 0x13] {
            pair.expect_ok("root", keep_alive(id)).await;
        }
        pair.compare_call(user, lease_list()).await;
        pair.compare_call(user, lease_grant(0x20, 600)).await;
        pair.compare_call(user, lease_revoke(0x20)).await;
        pair.compare_call(user, lease_revoke(0x7f)).await;
    }
    for (user, id) in
        [("single", 0x11), ("reader", 0x12), ("nobody", 0x13), ("", 0x12), ("single", 0x12), ("writer", 0x11)]
    {
        pair.compare_call(user, lease_revoke(id)).await;
    }
    pair.compare_call("root", keys_only(&prefix("k"))).await;
    reset_keys(pair).await;
}

/// Locks and elections are authorized by their keys.
async fn recipes(pair: &mut Pair) {
    pair.expect_ok("root", lease_grant(0x31, 600)).await;
    pair.expect_ok("root", lease_grant(0x32, 600)).await;
    for user in ["prefix", "reader", "writer", "nobody", "root", "", "?x.1"] {
        pair.compare_call(user, lock("k/lock", 0x31)).await;
        pair.compare_call(user, lock("k/lock", 0x7f)).await;
        pair.compare_call(user, unlock("k/lock/31")).await;
        pair.compare_call(user, unlock("k/nothing")).await;
        pair.compare_call(user, leader("k/elect")).await;
        pair.compare_call(user, campaign("k/elect", 0x32)).await;
        pair.compare_call(user, campaign("k/elect", 0x7f)).await;
        pair.compare_call(user, leader("k/elect")).await;
        if user != "reader" {
            // This user could not campaign, so there is no leader and the observer would block.
            pair.compare_call(user, observe("k/elect")).await;
        }
        let forged = leader_key("k/elect", "k/elect/32", 1, 0x32);
        pair.compare_call(user, proclaim(Some(forged.clone()))).await;
        pair.compare_call(user, proclaim(None)).await;
        pair.compare_call(user, resign(Some(forged))).await;
        pair.compare_call(user, resign(None)).await;
        pair.expect_ok("root", delete(&prefix("k/elect/"))).await;
        pair.expect_ok("root", unlock("k/lock/31")).await;
    }
}

/// Watches are authorized only at creation.
async fn watches(pair: &mut Pair) {
    let mut streams = Vec::new();
    // Keep rejected watches on separate streams: in etcd 3.5.1 they silence the others on the same stream.
    for (user, watched, events_per_stage) in [
        ("range", vec![single("k5"), span("k3", "k6")], 2),
        ("reader", vec![prefix("k"), single("k5"), single("k2")], 4),
        ("nobody", vec![single("k5")], 0),
        ("", vec![single("k5")], 0),
        ("?x.1", vec![single("k5")], 0),
    ] {
        let open = async |side: &Side| {
            let requests = watched.iter().map(watch_request);
            open_watch(side.channel(0).clone(), side.credentials(user), requests).await.expect("a stream")
        };
        streams.push((user, watched.len(), events_per_stage, open(&pair.theirs).await, open(&pair.ours).await));
    }
    for stage in ["created", "with the permission"] {
        if stage != "created" {
            pair.expect_ok("root", put("k2")).await;
            pair.expect_ok("root", put("k5")).await;
        }
        for (user, watch_count, events_per_stage, theirs, ours) in &mut streams {
            let count = if stage == "created" { *watch_count } else { *events_per_stage };
            let (theirs, ours) = tokio::join!(drain(theirs, count), drain(ours, count));
            pair.compare(user, format!("watches {stage}"), theirs.join("\n"), ours.join("\n"));
        }
    }
    // Quorate now ends the open watches, whereas etcd lets them continue.
    for change in [
        role_revoke("range", &span("k3", "k6")),
        user_revoke("reader", "reader"),
        user_password("range", "new"),
        user_delete("reader"),
    ] {
        pair.expect_ok("root", change).await;
    }
    pair.expect_ok("root", put("k5")).await;
    for (user, _, _, _, ours) in streams.iter_mut().filter(|(_, _, events_per_stage, ..)| *events_per_stage > 0) {
        assert_eq!(drain(ours, 1).await, ["14 quorate: the caller's rights have changed; log in again"], "{user}");
    }
    // A new watch with a token from before the change is authorized against the current permissions.
    pair.compare_at(0, "range", watch(&single("k5"))).await;
    pair.compare_at(0, "reader", watch(&single("k5"))).await;
    pair.compare_at(0, "range", get(&single("k5"))).await;
    pair.expect_ok("root", role_grant("range", READ_WRITE, &span("k3", "k6"))).await;
    pair.expect_ok("root", user_password("range", "pw")).await;
    pair.expect_ok("root", user_add("reader", "pw")).await;
    pair.expect_ok("root", user_grant("reader", "reader")).await;
    for name in ["range", "reader"] {
        pair.log_in(name, "pw").await;
    }
}

/// Every method that does not access keys, called anonymously, with invalid tokens, by users and by root.
async fn methods(pair: &mut Pair) {
    for user in ["", "?x.1", "?nonsense", "nobody", "range", "root"] {
        for call in [
            member_list(),
            member_add_invalid_url(),
            member_remove(0x7f),
            status(),
            alarm(0),
            alarm(1),
            alarm_disarm(),
            defragment(),
            hash(),
            hash_kv(),
            snapshot(),
            downgrade(2, ""),
            downgrade(0, "nonsense"),
            compact(1 << 40),
            auth_enable(),
            user_list(),
            user_get("range"),
            user_get("nobody"),
            user_get("root"),
            user_get("nothing"),
            role_list(),
            role_get("range"),
            role_get("nobody"),
            role_get("root"),
            role_get("nothing"),
        ] {
            pair.compare_call(user, call).await;
        }
        if user != "root" {
            for call in [
                member_update(0x7f),
                member_promote(0x7f),
                move_leader(),
                auth_disable(),
                user_add("new", "pw"),
                user_delete("range"),
                user_password("range", "x"),
                user_grant("range", "root"),
                user_revoke("range", "range"),
                role_add("new"),
                role_delete("range"),
                role_grant("range", READ_WRITE, &everything()),
                role_grant_without_permission("range"),
                role_revoke("range", &span("k3", "k6")),
            ] {
                pair.compare_call(user, call).await;
            }
        }
    }
}

async fn logins(pair: &mut Pair) {
    for (name, password) in [
        ("range", "wrong"),
        ("range", ""),
        ("range", "PW"),
        ("nothing", "pw"),
        ("nothing", ""),
        ("", ""),
        ("", "pw"),
        ("certificate", ""),
        ("certificate", "pw"),
        ("root", "pw"),
        ("range", "pw"),
    ] {
        pair.log_in(name, password).await;
    }
    pair.compare_call("range", get(&single("k5"))).await;
    // A second login does not invalidate the first token.
    let theirs = pair.theirs.tokens["range"].clone();
    let ours = pair.ours.tokens["range"].clone();
    pair.log_in("range", "pw").await;
    pair.theirs.tokens.insert("first".to_owned(), theirs);
    pair.ours.tokens.insert("first".to_owned(), ours);
    pair.compare_call("first", get(&single("k5"))).await;
    pair.compare_call("range", get(&single("k5"))).await;
    pair.expect_ok("root", user_password("range", "second")).await;
    pair.compare_call("first", get(&single("k5"))).await;
    pair.log_in("range", "pw").await;
    pair.log_in("range", "second").await;
    pair.compare_call("range", get(&single("k5"))).await;
    pair.expect_ok("root", user_password("certificate", "pw")).await;
    pair.log_in("certificate", "pw").await;
    for text in ["?", "?.", "?a.b", "?a.", "?.1", "?a.1.2", "?AAAAAAAAAAAAAAAA.1", "?AAAAAAAAAAAAAAAA.0"] {
        pair.compare_call(text, get(&single("k5"))).await;
    }
}

/// User and role management by root.
async fn management(pair: &mut Pair) {
    pair.compare_call("root", user_add("empty", "")).await;
    pair.log_in("empty", "").await;
    pair.compare_call("root", user_password("empty", "")).await;
    pair.log_in("empty", "").await;
    for call in [
        user_add("range", "x"),
        user_add("", "x"),
        user_add_without_password("none"),
        user_delete("nothing"),
        user_delete("root"),
        user_delete(""),
        user_password("nothing", "x"),
        user_password("none", "x"),
        user_grant("range", "nothing"),
        user_grant("nothing", "range"),
        user_grant("range", "range"),
        user_grant("range", "root"),
        user_get("range"),
        user_revoke("range", "root"),
        user_revoke("range", "root"),
        user_revoke("range", "nothing"),
        user_revoke("nothing", "range"),
        user_revoke("root", "root"),
        role_add("range"),
        role_add("root"),
        role_add(""),
        role_delete("nothing"),
        role_delete("root"),
        role_grant("nothing", READ_WRITE, &single("a")),
        role_grant("writer", READ_WRITE, &single("")),
        role_grant("writer", READ_WRITE, &span("b", "a")),
        role_grant("writer", READ_WRITE, &span("b", "b")),
        role_grant("writer", READ_WRITE, &span("", "b")),
        role_grant("writer", 7, &single("q")),
        role_grant("writer", -1, &single("q")),
        role_grant_without_permission("range"),
        role_grant_without_permission("nothing"),
        role_grant("range", READ, &span("k3", "k6")),
        role_grant("range", WRITE, &single("b")),
        role_grant("range", READ, &from("b")),
        role_grant("range", READ, &everything()),
        role_get("range"),
        role_revoke("range", &span("k3", "k7")),
        role_revoke("range", &single("nothing")),
        role_revoke("nothing", &single("b")),
        role_revoke("range", &from("b")),
        role_revoke("range", &everything()),
        role_revoke("writer", &single("")),
        role_get("range"),
        role_list(),
        user_list(),
        role_delete("range"),
        user_get("range"),
        role_get("range"),
        user_list(),
        role_list(),
    ] {
        pair.compare_call("root", call).await;
    }
    pair.log_in("none", "x").await;
    pair.compare_call("range", get(&single("k5"))).await;
}
