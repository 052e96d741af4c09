//! The `RIVALS` file, which exists while this member knows of a rival or stays out for another timeline.
//!
//! Without it, a restart while the other side is down would put a replica back into service, or hide the rivalry.

use crate::common::error::Error;
use crate::data_dir::text_file::{read_message, remove_file, write_message};
use crate::env::blocking;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::{Activity, HeldReplica, MemberAddress, MemberView, Rivals};
use quorate_wal::Disk;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: &str = "RIVALS";
const FORMAT: &str = "quorate-rivals-1";

pub(in crate::recovery) struct RivalsFile {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    latest: Mutex<Arc<Rivals>>,
    stored: Mutex<Arc<Rivals>>,
}

impl RivalsFile {
    pub fn open(dir: &Path, disk: Arc<dyn Disk>) -> Result<Self, Error> {
        let rivals: Rivals = read_message(disk.as_ref(), &dir.join(FILE), FORMAT)?.unwrap_or_default();
        let rivals = Arc::new(rivals);
        Ok(Self { dir: dir.to_owned(), disk, stored: Mutex::new(rivals.clone()), latest: Mutex::new(rivals) })
    }

    pub fn get(&self) -> Arc<Rivals> {
        self.latest.lock().clone()
    }

    /// The activity that a replica keeps reporting, if it stays out on the timeline of `fork_id`.
    pub fn activity(&self, replica: u32, fork_id: u64) -> Option<Activity> {
        self.get().held.iter().find(|held| held.id == replica && held.fork_id == fork_id).map(HeldReplica::activity)
    }

    /// Writes the file only if the holds or a member's [`outline`] have changed, because a rival that serves keeps writing.
    pub fn set(&self, rivals: Rivals) -> Result<(), Error> {
        let rivals = Arc::new(rivals);
        *self.latest.lock() = rivals.clone();
        let stored = self.stored.lock().clone();
        let [before, now] = [&stored, &rivals].map(|version| version.members.iter().map(outline));
        if stored.held == rivals.held && before.eq(now) {
            return Ok(());
        }
        let path = self.dir.join(FILE);
        if *rivals == Rivals::default() {
            blocking(|| remove_file(self.disk.as_ref(), &self.dir, &path))?;
        } else {
            blocking(|| write_message(self.disk.as_ref(), &self.dir, &path, FORMAT, &*rivals))?;
        }
        *self.stored.lock() = rivals;
        Ok(())
    }
}

/// A member and its replicas. One that has just come back is first seen before it has started all of them.
fn outline(view: &MemberView) -> (&Option<MemberAddress>, Vec<u32>) {
    (&view.member, view.named_replicas.iter().map(|replica| replica.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::fleet_v1::ReplicaView;
    use quorate_wal::OsDisk;

    #[test]
    fn format_1_is_stable_and_checksummed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let open = || RivalsFile::open(dir.path(), Arc::new(OsDisk));
        let held = HeldReplica { id: 5, fork_id: 7, activity: Activity::Writing.into() };
        open().unwrap().set(Rivals { held: vec![held], members: Vec::new() }).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        assert_eq!(&bytes[..bytes.len() - 4], b"quorate-rivals-1\n\x0a\x0d\x08\x05\x11\x07\0\0\0\0\0\0\0\x18\x03");
        let file = open().unwrap();
        assert_eq!([7, 8].map(|fork_id| file.activity(5, fork_id)), [Some(Activity::Writing), None]);

        bytes[20] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(open().is_err());
        file.set(Rivals::default()).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_replica_that_a_rival_starts_later_is_remembered_too() {
        let dir = tempfile::tempdir().unwrap();
        let open = || RivalsFile::open(dir.path(), Arc::new(OsDisk)).unwrap();
        let mut rivals = Rivals { held: Vec::new(), members: vec![MemberView::default()] };
        let file = open();
        file.set(rivals.clone()).unwrap();
        rivals.members[0].named_replicas.push(ReplicaView { id: 5, ..Default::default() });
        file.set(rivals.clone()).unwrap();
        assert_eq!(*open().get(), rivals);
    }
}
