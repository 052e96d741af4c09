//! Builds Go programs against etcd's sources, as Debian packages them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::tools::{in_path, skip, target_dir};

/// Where Debian puts sources of Go packages.
pub const GOPATH: &str = "/usr/share/gocode";

/// The import path of etcd.
pub const ETCD: &str = "go.etcd.io/etcd";

/// The Go toolchain, with etcd's sources.
#[derive(Debug)]
pub struct Go(PathBuf);

impl Go {
    /// Finds both, or reports a skip.
    pub fn find() -> Option<Go> {
        let found = in_path("go").filter(|_| Path::new(GOPATH).join("src").join(ETCD).is_dir());
        if found.is_none() {
            skip("Go and etcd's sources (Debian golang-go, golang-etcd-server-dev)");
        }
        found.map(Go)
    }

    /// The `go` command in `overlay`, a GOPATH whose packages take precedence over Debian's.
    pub fn command(&self, overlay: &Path) -> Command {
        let mut command = Command::new(&self.0);
        command
            .env("GO111MODULE", "off")
            .env("GOPATH", format!("{}:{GOPATH}", overlay.display()))
            .env("GOCACHE", target_dir().join("tools/go/cache"))
            .env("GOFLAGS", "-vet=off")
            .current_dir(overlay)
            .stdin(Stdio::null());
        command
    }
}
