//! Data files are accessible only to their owner, and an offline command run as root leaves them with that owner.

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};

use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

const NOBODY: u32 = 65534;

/// The files and directories below `dir` that match `filter`.
fn find(dir: &Path, filter: fn(&Metadata) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            found.extend(find(&entry.path(), filter));
        }
        if !metadata.is_symlink() && filter(&metadata) {
            found.push(entry.path());
        }
    }
    found
}

#[track_caller]
fn assert_none(dir: &Path, filter: fn(&Metadata) -> bool) {
    assert_eq!(find(dir, filter), Vec::<PathBuf>::new());
}

fn is_exposed(metadata: &Metadata) -> bool {
    metadata.mode() & 0o077 != 0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_files_are_private_and_stay_with_the_directorys_owner() {
    let Some(quorate) = Quorate::find() else { return };
    for (engines, engine) in [(Engines::Redb, "redb"), (Engines::Sled, "sled")] {
        let root = tempfile::tempdir().unwrap();
        let [archive, data, wal, file] = ["archive", "data", "new/wal", "s.db"].map(|name| root.path().join(name));
        let url = format!("file://{}", archive.display());
        let spec = ClusterSpec::new(1).on(engines).quorate_flag(&format!("--backup-url={url}"));
        let Some(mut cluster) = Cluster::start(spec).await else { return };
        let run = |line: &str| quorate.run(&line.split(' ').collect::<Vec<_>>());
        run(&format!("--endpoints {} keyspace create a", cluster.endpoint(0))).unwrap();
        run(&format!("--endpoints {} --keyspace default snapshot save {}", cluster.endpoint(0), file.display()))
            .unwrap();
        eventually("a backup", async || run(&format!("backup verify {url}")).is_ok()).await;
        assert!(cluster.terminate(0).await.success());
        assert_none(&cluster.data_dir(0), is_exposed);
        assert_none(root.path(), is_exposed);

        if !rustix::process::geteuid().is_root() {
            continue;
        }
        std::fs::create_dir(&data).unwrap();
        chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
        let dirs = format!("--data-dir {} --wal-dir {}", data.display(), wal.display());
        run(&format!("--keyspace default snapshot restore {} {dirs} --storage-engine {engine}", file.display()))
            .unwrap();
        symlink(&file, data.join("link")).unwrap();
        let is_unusable = |it: &Metadata| is_exposed(it) || (it.uid(), it.gid()) != (NOBODY, NOBODY);
        assert_none(&data, is_unusable);
        assert_none(&root.path().join("new"), is_unusable);
        run(&format!("defrag --data-dir {}", data.display())).unwrap();
        assert_none(&data, is_unusable);
        assert_eq!(file.metadata().unwrap().uid(), 0, "links are not followed");
    }
}
