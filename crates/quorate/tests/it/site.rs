//! Members in a temporary directory, and commands that run against them.

use std::path::Path;
use std::process::{Command, Output};

use quorate_testkit::ProcessCluster;

use crate::programs::QUORATE;

/// A working directory with password files, and optionally members.
pub struct Site {
    pub cluster: ProcessCluster,
    /// The global options of every command.
    pub options: Vec<String>,
}

impl Site {
    /// Nothing listens on its endpoint.
    pub fn offline() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = vec![format!("--endpoints=unix://{}/absent", dir.path().display())];
        let site = Self { cluster: ProcessCluster::new(dir), options };
        site.write("root.password", "root-secret\n");
        site.write("team-a.password", "\u{feff}team-secret\r\n");
        site
    }

    pub fn plain(size: usize) -> Self {
        let mut site = Self::offline();
        for _ in 0..size {
            site.cluster.add_on_loopback().unwrap();
        }
        let dir = site.cluster.dir().to_owned();
        site.cluster.bootstrap(|| Self::server(&dir)).unwrap();
        let urls = site.cluster.endpoints();
        site.ready(vec![format!("--endpoints={}", urls.join(","))])
    }

    /// One member that requires certificates. Commands present that of `admin`.
    pub fn mutual_tls(flags: &[&str]) -> Self {
        let mut site = Self::offline();
        site.ok("cert init");
        for name in ["admin", "root", "root@team-a"] {
            site.ok(&format!("cert client {name}"));
        }
        let url = site.start_with_tls(flags);
        let options = format!("--endpoints={url} --cacert=certs/ca.crt --cert=certs/admin.crt --key=certs/admin.key");
        site.ready(options.split(' ').map(str::to_owned).collect())
    }

    /// Starts another member and returns its client URL. In `flags`, `FIRST` stands for the first member's peer URL.
    pub fn start_with_tls(&mut self, flags: &[&str]) -> String {
        self.cluster.add_on_loopback().unwrap().client.scheme = "https";
        self.run_last_with_tls(flags)
    }

    /// Adds a second member as a learner, starts it and returns its client URL.
    pub fn start_learner_with_tls(&mut self, flags: &[&str]) -> String {
        self.cluster.add_on_loopback().unwrap().client.scheme = "https";
        let peer_url = self.cluster.peer_url(1);
        self.ok(&format!("member add m1 --learner --peer-urls={peer_url}"));
        let members = format!("--initial-cluster=m0=FIRST,m1={peer_url}");
        self.run_last_with_tls(&[flags, &[&members, "--initial-cluster-state=existing"]].concat())
    }

    fn run_last_with_tls(&mut self, flags: &[&str]) -> String {
        let member = self.cluster.len() - 1;
        let first = self.cluster.peer_url(0);
        let mut server = Self::server(self.cluster.dir());
        server.args(self.cluster.member(member).flags());
        server.args(flags.iter().map(|flag| flag.replace("FIRST", &first)));
        server.args(["--cert-file=certs/member.crt", "--key-file=certs/member.key", "--trusted-ca-file=certs/ca.crt"]);
        self.cluster.run(member, server).unwrap();
        self.cluster.endpoint(member)
    }

    fn server(dir: &Path) -> Command {
        let mut command = Command::new(QUORATE);
        command.env_clear().current_dir(dir).args(["server", quorate_testkit::STABLE_LEADER]);
        command
    }

    fn ready(mut self, options: Vec<String>) -> Self {
        self.options = options;
        let is_healthy = || self.run("endpoint health --command-timeout=1s").status.success();
        self.cluster.process(0).wait_until("healthy members", is_healthy);
        self
    }

    pub fn write(&self, name: impl AsRef<Path>, content: impl AsRef<[u8]>) {
        std::fs::write(self.cluster.dir().join(name), content).unwrap();
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(QUORATE);
        command.env_clear().env("APP_PASSWORD", "app-secret").current_dir(self.cluster.dir());
        command.args(&self.options).arg("--command-timeout=60s").args(line.split_whitespace());
        command
    }

    pub fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        succeeded(self.run(line))
    }

    #[track_caller]
    pub fn fails(&self, line: &str, code: i32) -> String {
        let output = self.run(line);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {error}");
        assert!(!error.contains("-secret"), "{error}");
        error
    }

    /// Applies `yaml`, and checks that a second run has nothing to do.
    #[track_caller]
    pub fn apply(&self, yaml: &str, flags: &str) -> String {
        self.write("cluster.yaml", yaml);
        let printed = self.ok(&format!("apply -f cluster.yaml {flags}"));
        let again = self.ok(&format!("apply -f cluster.yaml {flags}"));
        assert!(again.ends_with("No changes.\n"), "{again}");
        printed
    }

    #[track_caller]
    pub fn refused(&self, yaml: &str, flags: &str, code: i32) -> String {
        self.write("cluster.yaml", yaml);
        self.fails(&format!("apply -f cluster.yaml {flags}"), code)
    }
}

#[track_caller]
pub fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(!printed.contains("-secret"), "{printed}");
    printed
}
