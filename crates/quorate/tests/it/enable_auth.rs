//! The server's `--enable-auth`.

use crate::site::Site;

const AS_ROOT: &str = "--cert=certs/root.crt --key=certs/root.key";

#[test]
fn root_has_no_usable_password_until_it_is_given_one() {
    let site = Site::mutual_tls(&["--client-cert-auth", "--enable-auth"]);
    for guess in ["!", "root-secret"] {
        let output = site.run(&format!("--user root:{guess} user list"));
        assert!(String::from_utf8_lossy(&output.stderr).contains("authentication failed"), "{output:?}");
    }
    let printed = site.apply("users: [{name: root, password-file: root.password}]", AS_ROOT);
    assert!(printed.starts_with("~ default: user root: password\n"), "{printed}");
    site.ok("--user root:root-secret user list");
    site.ok(&format!("{AS_ROOT} user list"));
}

mod slow {
    use super::*;

    #[test]
    fn an_open_keyspace_does_not_hold_the_flag_back_and_is_named() {
        let flags = ["--client-cert-auth", "--join=FIRST", "--cluster-size=1"];
        let mut site = Site::mutual_tls(&flags);
        site.ok("keyspace create shop");
        site.start_with_tls(&[flags.as_slice(), &["--enable-auth"]].concat());
        site.cluster.process(1).wait_until("the note", || {
            let output = site.run(&format!("{AS_ROOT} check health"));
            String::from_utf8_lossy(&output.stdout).contains("keyspace shop has authentication off")
        });
    }

    #[test]
    fn a_standby_enables_authentication_before_it_accepts_a_client() {
        let flags = ["--client-cert-auth", "--join=FIRST", "--cluster-size=1"];
        let mut site = Site::mutual_tls(&flags);
        site.ok("put k v");
        let url = site.start_with_tls(&[flags.as_slice(), &["--enable-auth"]].concat());
        site.options[0] = format!("--endpoints={url}");
        site.cluster.process(1).wait_until("the standby to reject a stranger", || {
            let output = site.run("get k --consistency=s");
            assert!(!output.status.success(), "{output:?}");
            String::from_utf8_lossy(&output.stderr).contains("permission denied")
        });
        assert_eq!(site.ok(&format!("{AS_ROOT} get k")), "k\nv\n");
    }

    #[test]
    fn a_learner_accepts_no_client_until_authentication_is_on() {
        let mut site = Site::mutual_tls(&["--client-cert-auth"]);
        site.ok("put k v");
        let url = site.start_learner_with_tls(&["--client-cert-auth", "--enable-auth"]);
        let learner = site.cluster.process(1);
        learner.wait_until("the learner to wait", || learner.log().contains("waiting for a voter to enable"));
        let mut at_learner = site.options.clone();
        at_learner[0] = format!("--endpoints={url}");
        let at_voter = std::mem::replace(&mut site.options, at_learner.clone());
        site.fails("get k --consistency=s --command-timeout=1s", 1);

        site.options = at_voter;
        site.apply("auth: true\nusers: [{name: root}]", AS_ROOT);
        site.options = at_learner;
        assert_eq!(site.ok(&format!("{AS_ROOT} get k --consistency=s")), "k\nv\n");
        assert!(site.fails("get k --consistency=s", 1).contains("permission denied"));
    }
}
