//! `endpoint health` as a container's health check runs it: without a user, while authentication is on.

use quorate_testkit::wait::eventually_blocking;

use crate::site::Site;

fn enable_auth(site: &Site) {
    for command in ["user add root:password", "user grant-role root root", "auth enable"] {
        site.ok(command);
    }
}

#[test]
fn a_check_without_a_user_passes_only_with_a_quorum() {
    let mut site = Site::plain(2);
    enable_auth(&site);
    site.options = vec![format!("--endpoints={}", site.cluster.endpoint(0))];
    eventually_blocking("the lock", || !site.run("get key").status.success());
    site.ok("endpoint health");

    site.cluster.kill9(1);
    assert!(!site.run("endpoint health --command-timeout=1s").status.success());
}

#[test]
fn a_check_without_a_user_passes_over_tls() {
    let mut site = Site::mutual_tls(&[]);
    enable_auth(&site);
    site.ok("endpoint health");

    // A member's certificate names no user.
    site.options.retain(|option| !option.contains("admin."));
    site.options.extend(["--cert=certs/member.crt".into(), "--key=certs/member.key".into()]);
    assert!(!site.run("get key").status.success());
    site.ok("endpoint health");
}
