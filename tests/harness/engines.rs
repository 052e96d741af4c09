//! Selects the storage engines of a cluster, and runs a test on several selections.

use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, Result};
use quorate_testkit::Server;

/// The storage engines of a cluster's members. Ignored when testing etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engines {
    /// redb on all.
    Redb,
    /// sled on all.
    Sled,
    /// redb and sled alternately, so that any difference between them shows up in the hashes.
    Mixed,
}

impl Engines {
    /// The name used by `--engine`.
    pub fn name(self) -> &'static str {
        match self {
            Engines::Redb => "redb",
            Engines::Sled => "sled",
            Engines::Mixed => "mixed",
        }
    }

    /// The value of `--storage-engine` for a member.
    pub fn of(self, member: usize) -> &'static str {
        match self {
            Engines::Redb => "redb",
            Engines::Sled => "sled",
            Engines::Mixed => ["redb", "sled"][member % 2],
        }
    }

    /// Whether a test declared for `sets` should run on this selection. Against etcd, only the first one runs.
    ///
    /// # Panics
    /// When there is no server to test.
    pub fn applies(self, sets: &[Engines]) -> bool {
        let applies = sets.first() == Some(&self) || Server::find().expect("a server binary").is_quorate();
        if !applies {
            println!("etcd has only one engine: the {:?} test covers {self:?}", sets[0]);
        }
        applies
    }
}

impl FromStr for Engines {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Engines> {
        let known = [Engines::Redb, Engines::Sled, Engines::Mixed].into_iter().find(|known| known.name() == name);
        known.with_context(|| format!("unknown engine {name:?}; expected redb, sled or mixed"))
    }
}

/// Overwrites the first half of a stopped member's redb file, except for the header. redb does not validate pages
/// before using them.
///
/// # Panics
/// When the file is missing.
pub fn corrupt_redb(data_dir: &Path) {
    let path = data_dir.join("engine.redb");
    let mut content = std::fs::read(&path).expect("the engine's file");
    let half = content.len() / 2;
    content[4096..half].fill(0xff);
    std::fs::write(&path, content).expect("the file is written");
}

/// Generates the tests `name::redb`, `name::sled` and so on from an `async fn name(engines: Engines)`. Usage:
/// `engine_tests! { name: redb sled mixed; }`.
#[macro_export]
macro_rules! engine_tests {
    (@set redb) => { $crate::engines::Engines::Redb };
    (@set sled) => { $crate::engines::Engines::Sled };
    (@set mixed) => { $crate::engines::Engines::Mixed };
    ($($name:ident: $($set:ident)+;)+) => {$(
        mod $name {
            const SETS: &[$crate::engines::Engines] = &[$($crate::engine_tests!(@set $set)),+];
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $set() {
                    let engines = $crate::engine_tests!(@set $set);
                    if engines.applies(SETS) {
                        super::$name(engines).await;
                    }
                }
            )+
        }
    )+};
}
