//! An in-memory disk with fault injection, for tests and the simulation. It can lose power at any operation, lose or
//! tear unsynced writes, flip bits, fail an fsync, fill up and add latency.
//!
//! The model is harsher than most file systems. A 512-byte sector write is atomic, but after a power loss any subset of
//! the unsynced sectors may survive, as may any subset of the unsynced creates, renames and removes. Syncing a file
//! does not make its directory entry durable, nor the reverse. An unsynced `set_len` leaves either the old or the new
//! length, never one in between, regardless of which writes within that length survive.

mod content;

use self::content::Content;
use crate::disk::{Disk, DiskFile, SyncTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The unit of atomic writes.
pub const SECTOR_BYTES: u64 = 512;

/// Supplies the latency of the next sync.
type SyncTimer = Arc<dyn Fn() -> Option<SyncTime> + Send + Sync>;

/// A simulated disk. Clones share the same state, like processes on one machine.
#[derive(Clone, Default)]
pub struct FaultDisk {
    machine: Arc<Mutex<Machine>>,
}

#[derive(Default)]
struct Machine {
    files: BTreeMap<u64, Inode>,
    next_file: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// Directory changes that are not synced yet, in order.
    pending_names: Vec<NameChange>,
    /// Incremented by each kill or power cut, which invalidates older handles.
    boots: u64,
    powered_off: bool,
    operations: u64,
    cut_at: Option<u64>,
    syncs: u64,
    fail_sync_at: Option<u64>,
    failed_syncs: u64,
    last_failed_sync: Option<PathBuf>,
    capacity_bytes: Option<u64>,
    renames_and_removes_fail: bool,
    sync_timer: Option<SyncTimer>,
}

/// A file's visible content, its durable content, and the unsynced changes between them.
#[derive(Default)]
struct Inode {
    /// The name that it was created with.
    first_name: PathBuf,
    current: Content,
    durable: Content,
    pending: Vec<Change>,
    /// The number of open handles. A removed file lives until the last one is dropped.
    handles: usize,
}

enum Change {
    Write {
        offset: u64,
        bytes: Vec<u8>,
        /// Whether the write extended the file.
        extends: bool,
    },
    SetLen(u64),
}

enum NameChange {
    Create(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl NameChange {
    fn directory(&self) -> Option<&Path> {
        match self {
            NameChange::Create(path, _) | NameChange::Rename(path, _) | NameChange::Remove(path) => path.parent(),
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            NameChange::Create(path, file) => {
                names.insert(path.clone(), *file);
            }
            NameChange::Rename(from, to) => {
                // A directory takes its files along.
                let moved: Vec<_> = names.extract_if(.., |path, _| path.starts_with(from)).collect();
                for (path, file) in moved {
                    names.insert(to.iter().chain(path.iter().skip(from.iter().count())).collect(), file);
                }
            }
            NameChange::Remove(path) => {
                names.remove(path);
            }
        }
    }
}

impl Change {
    fn apply(&self, content: &mut Content) {
        match self {
            Change::Write { offset, bytes, .. } => content.write(*offset as usize, bytes),
            Change::SetLen(len) => content.set_len(*len as usize),
        }
    }

    /// Applies the part of the change that survives a power loss.
    fn apply_torn(&self, content: &mut Content, rng: &mut SurvivalRng) {
        match self {
            Change::Write { offset, bytes, extends } => {
                let mut at = *offset;
                let mut end = *offset + bytes.len() as u64;
                if !extends {
                    // If the `set_len` that this write relied on was lost, so is the data past the old length.
                    end = end.min(content.len() as u64);
                }
                while at < end {
                    let next = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
                    if rng.survives() {
                        content.write(at as usize, &bytes[(at - offset) as usize..(next - offset) as usize]);
                    }
                    at = next;
                }
            }
            Change::SetLen(_) => {
                if rng.survives() {
                    self.apply(content);
                }
            }
        }
    }
}

/// Decides what survives a power cut: nothing, everything, or each piece with some probability.
struct SurvivalRng {
    state: u64,
    of_256: u64,
}

impl SurvivalRng {
    fn new(seed: u64) -> SurvivalRng {
        let mut rng = SurvivalRng { state: seed, of_256: 0 };
        rng.of_256 = match rng.next() % 4 {
            0 => 0,
            1 => 256,
            2 => 128,
            _ => rng.next() % 257,
        };
        rng
    }

    fn survives(&mut self) -> bool {
        self.next() % 256 < self.of_256
    }

    /// splitmix64.
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

impl FaultDisk {
    /// An empty disk without faults.
    pub fn new() -> FaultDisk {
        FaultDisk::default()
    }

    /// Cuts and restores the power, invalidating all open handles. `seed` decides which unsynced changes survive.
    /// Scheduled faults that have not fired yet stay scheduled, and the capacity limit is unchanged.
    pub fn power_cut(&self, seed: u64) {
        let mut machine = self.machine.lock();
        let mut rng = SurvivalRng::new(seed);
        let Machine { files, names, durable_names, pending_names, .. } = &mut *machine;
        for inode in files.values_mut() {
            for change in std::mem::take(&mut inode.pending) {
                change.apply_torn(&mut inode.durable, &mut rng);
            }
            inode.current = inode.durable.clone();
        }
        for change in std::mem::take(pending_names) {
            if rng.survives() {
                change.apply(durable_names);
            }
        }
        *names = durable_names.clone();
        files.retain(|file, _| names.values().any(|named| named == file));
        files.values_mut().for_each(|inode| inode.handles = 0);
        machine.boots += 1;
        machine.powered_off = false;
    }

    /// Simulates killing all processes, invalidating all open handles. Unsynced writes stay readable but not durable.
    pub fn kill(&self) {
        let mut machine = self.machine.lock();
        machine.files.values_mut().for_each(|inode| inode.handles = 0);
        machine.boots += 1;
        machine.powered_off = false;
        machine.cut_at = None;
    }

    /// Schedules a power loss at the given operation number (see [`operations`](FaultDisk::operations)). That operation
    /// and all later ones fail until [`power_cut`](FaultDisk::power_cut) restores the power. An interrupted write may
    /// be partially applied.
    pub fn cut_power_at(&self, operation: u64) {
        self.machine.lock().cut_at = Some(operation);
    }

    /// The number of mutating and sync operations so far.
    pub fn operations(&self) -> u64 {
        self.machine.lock().operations
    }

    /// Whether a scheduled power loss has fired and the power has not been restored.
    pub fn is_off(&self) -> bool {
        self.machine.lock().powered_off
    }

    /// Fails the file sync with this number, counted from 0 over the disk's lifetime. As on Linux, the unwritten data
    /// stays readable and is marked clean, so the next sync succeeds without writing it. A pending `set_len` is in the
    /// file system's journal and stays pending.
    pub fn fail_sync_at(&self, sync: u64) {
        self.machine.lock().fail_sync_at = Some(sync);
    }

    /// The number of file syncs so far, including failed ones.
    pub fn syncs(&self) -> u64 {
        self.machine.lock().syncs
    }

    /// The number of failed syncs so far.
    pub fn failed_syncs(&self) -> u64 {
        self.machine.lock().failed_syncs
    }

    /// The file whose sync failed last. If it had been removed, the name that it was created with.
    pub fn last_failed_sync(&self) -> Option<PathBuf> {
        self.machine.lock().last_failed_sync.clone()
    }

    /// Sets the source of sync latency. See [`Disk::sync_time`].
    pub fn set_sync_timer(&self, timer: impl Fn() -> Option<SyncTime> + Send + Sync + 'static) {
        self.machine.lock().sync_timer = Some(Arc::new(timer));
    }

    /// The paths of all files.
    pub fn files(&self) -> Vec<PathBuf> {
        self.machine.lock().names.keys().cloned().collect()
    }

    /// Limits the sum of all file lengths; a write past it fails with "no space". `None` lifts the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.machine.lock().capacity_bytes = bytes;
    }

    /// Makes renames and removes fail with "no space", as they can on a full copy-on-write file system.
    pub fn fail_renames_and_removes(&self, fail: bool) {
        self.machine.lock().renames_and_removes_fail = fail;
    }

    /// The sum of all file lengths.
    pub fn used_bytes(&self) -> u64 {
        self.machine.lock().used_bytes()
    }

    /// Flips one bit, counted from the start of the file, in both its visible and its durable content.
    ///
    /// # Panics
    /// If there is no such file or bit.
    pub fn flip_bit(&self, path: &Path, bit: u64) {
        let mut machine = self.machine.lock();
        let file = machine.names[path];
        let inode = machine.files.get_mut(&file).expect("a name has a file");
        for content in [&mut inode.current, &mut inode.durable] {
            let at = (bit / 8) as usize;
            let mut byte = [0];
            if content.read(at, &mut byte) == 1 {
                content.write(at, &[byte[0] ^ 1 << (bit % 8)]);
            }
        }
    }

    /// Simulates a misdirected write: overwrites both the visible and the durable content at `offset`.
    ///
    /// # Panics
    /// If the file does not exist or is too short.
    pub fn overwrite(&self, path: &Path, offset: usize, bytes: &[u8]) {
        let mut machine = self.machine.lock();
        let file = machine.names[path];
        let inode = machine.files.get_mut(&file).expect("a name has a file");
        assert!(offset + bytes.len() <= inode.current.len(), "{} is too short", path.display());
        inode.current.write(offset, bytes);
        if offset + bytes.len() <= inode.durable.len() {
            inode.durable.write(offset, bytes);
        }
    }

    /// The file's visible content.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn content(&self, path: &Path) -> Vec<u8> {
        let machine = self.machine.lock();
        machine.files[&machine.names[path]].current.to_vec()
    }

    fn handle(&self, machine: &mut Machine, file: u64) -> Arc<dyn DiskFile> {
        if let Some(inode) = machine.files.get_mut(&file) {
            inode.handles += 1;
        }
        Arc::new(FaultFile { machine: Arc::clone(&self.machine), file, boot: machine.boots })
    }

    /// Returns an independent disk with this one's visible content, fully durable and with no faults scheduled.
    pub fn copy(&self) -> FaultDisk {
        let machine = self.machine.lock();
        let file = |inode: &Inode| Inode {
            first_name: inode.first_name.clone(),
            current: inode.current.clone(),
            durable: inode.current.clone(),
            ..Inode::default()
        };
        let copy = Machine {
            files: machine.files.iter().map(|(&number, inode)| (number, file(inode))).collect(),
            next_file: machine.next_file,
            names: machine.names.clone(),
            durable_names: machine.names.clone(),
            ..Machine::default()
        };
        FaultDisk { machine: Arc::new(Mutex::new(copy)) }
    }
}

impl Machine {
    fn used_bytes(&self) -> u64 {
        self.files.values().map(|inode| inode.current.len() as u64).sum()
    }

    /// Drops files that have no name and no open handle.
    fn collect_garbage(&mut self) {
        let Machine { files, names, durable_names, .. } = self;
        files.retain(|file, inode| {
            inode.handles > 0 || names.values().chain(durable_names.values()).any(|named| named == file)
        });
    }

    fn check_power(&self) -> io::Result<()> {
        if self.powered_off { Err(io::Error::other("the power is off")) } else { Ok(()) }
    }

    /// Counts an operation and returns whether the power fails during it.
    fn count_operation(&mut self) -> io::Result<bool> {
        self.check_power()?;
        let cut = self.cut_at == Some(self.operations);
        self.operations += 1;
        if cut {
            self.powered_off = true;
            self.cut_at = None;
        }
        Ok(cut)
    }

    fn rename_or_remove(&mut self, path: &Path, change: NameChange) -> io::Result<()> {
        let cut = self.count_operation()?;
        let renames_directory =
            || matches!(change, NameChange::Rename(..)) && self.names.keys().any(|name| name.starts_with(path));
        if !self.names.contains_key(path) && !renames_directory() {
            return Err(io::ErrorKind::NotFound.into());
        }
        if self.renames_and_removes_fail {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change.apply(&mut self.names);
        self.pending_names.push(change);
        failed_if(cut)
    }
}

fn failed_if(cut: bool) -> io::Result<()> {
    if cut { Err(io::Error::other("the power failed")) } else { Ok(()) }
}

impl Disk for FaultDisk {
    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        // Directories are not modeled: they always exist and are durable.
        self.machine.lock().check_power()
    }

    fn sync_time(&self) -> Option<SyncTime> {
        let timer = self.machine.lock().sync_timer.clone()?;
        timer()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let machine = self.machine.lock();
        machine.check_power()?;
        let inside = machine.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut machine = self.machine.lock();
        machine.check_power()?;
        let file = *machine.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(&mut machine, file))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut machine = self.machine.lock();
        let cut = machine.count_operation()?;
        if machine.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = machine.next_file;
        machine.next_file += 1;
        machine.files.insert(file, Inode { first_name: path.to_owned(), ..Inode::default() });
        machine.names.insert(path.to_owned(), file);
        machine.pending_names.push(NameChange::Create(path.to_owned(), file));
        failed_if(cut)?;
        Ok(self.handle(&mut machine, file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.machine.lock().rename_or_remove(from, NameChange::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.machine.lock().rename_or_remove(path, NameChange::Remove(path.to_owned()))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        failed_if(machine.count_operation()?)?;
        let (synced, kept) = std::mem::take(&mut machine.pending_names)
            .into_iter()
            .partition::<Vec<_>, _>(|change| change.directory() == Some(dir));
        machine.pending_names = kept;
        for change in synced {
            change.apply(&mut machine.durable_names);
        }
        machine.collect_garbage();
        Ok(())
    }
}

struct FaultFile {
    machine: Arc<Mutex<Machine>>,
    file: u64,
    boot: u64,
}

impl FaultFile {
    fn with<T>(&self, f: impl FnOnce(&mut Machine) -> io::Result<T>) -> io::Result<T> {
        let mut machine = self.machine.lock();
        machine.check_power()?;
        if machine.boots != self.boot {
            return Err(io::Error::other("this handle is from before the power cut"));
        }
        f(&mut machine)
    }

    fn change(&self, mut change: Change) -> io::Result<()> {
        self.with(|machine| {
            let cut = machine.count_operation()?;
            let used_bytes = machine.used_bytes();
            let capacity_bytes = machine.capacity_bytes.unwrap_or(u64::MAX);
            let inode = machine.files.get_mut(&self.file).ok_or(io::ErrorKind::NotFound)?;
            let before = inode.current.len() as u64;
            let after = match &change {
                Change::Write { offset, bytes, .. } => before.max(offset + bytes.len() as u64),
                Change::SetLen(len) => *len,
            };
            if let Change::Write { extends, .. } = &mut change {
                *extends = after > before;
            }
            if after > before && used_bytes - before + after > capacity_bytes {
                return Err(io::ErrorKind::StorageFull.into());
            }
            change.apply(&mut inode.current);
            inode.pending.push(change);
            failed_if(cut)
        })
    }
}

impl Drop for FaultFile {
    fn drop(&mut self) {
        let mut machine = self.machine.lock();
        if machine.boots == self.boot
            && let Some(inode) = machine.files.get_mut(&self.file)
        {
            inode.handles -= 1;
            machine.collect_garbage();
        }
    }
}

impl DiskFile for FaultFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.with(|machine| {
            let inode = machine.files.get(&self.file).ok_or(io::ErrorKind::NotFound)?;
            Ok(inode.current.read(offset as usize, buf))
        })
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(Change::Write { offset, bytes: bytes.to_vec(), extends: false })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|machine| {
            failed_if(machine.count_operation()?)?;
            let failed = machine.fail_sync_at == Some(machine.syncs);
            machine.syncs += 1;
            let inode = machine.files.get_mut(&self.file).ok_or(io::ErrorKind::NotFound)?;
            let pending = std::mem::take(&mut inode.pending);
            if failed {
                machine.failed_syncs += 1;
                let name = machine.names.iter().find(|(_, file)| **file == self.file).map(|(name, _)| name);
                machine.last_failed_sync = Some(name.unwrap_or(&inode.first_name).clone());
                let lengths = pending.into_iter().filter(|change| matches!(change, Change::SetLen(_)));
                inode.pending = lengths.collect();
                return Err(io::Error::other("injected sync failure"));
            }
            for change in pending {
                change.apply(&mut inode.durable);
            }
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|machine| Ok(machine.files.get(&self.file).ok_or(io::ErrorKind::NotFound)?.current.len() as u64))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::SetLen(len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// redb syncs when it closes, which may be after its replica has been deleted.
    #[test]
    fn a_failed_sync_names_a_file_that_was_removed_while_open() {
        let disk = FaultDisk::new();
        let path = Path::new("/replica/engine");
        disk.create_dir_all(Path::new("/replica")).unwrap();
        let file = disk.create(path).unwrap();
        disk.remove(path).unwrap();
        disk.fail_sync_at(disk.syncs());
        file.sync_data().unwrap_err();
        assert_eq!(disk.last_failed_sync().as_deref(), Some(path));
    }
}
