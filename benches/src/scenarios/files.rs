//! Measures a data directory, and evicts it from the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

/// The disk space that the files under `dir` occupy. Holes do not count, and preallocated space does.
pub fn allocated_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    visit(dir, &mut |file| file.metadata().map(|metadata| bytes += metadata.blocks() * 512))?;
    Ok(bytes)
}

/// Drops the files under `dir` from the page cache. Pages that a process has mapped stay, as etcd's database does.
pub fn evict(dir: &Path) -> io::Result<()> {
    visit(dir, &mut |file| {
        // Dirty pages cannot be dropped.
        file.sync_data()?;
        Ok(fadvise(file, 0, None, Advice::DontNeed)?)
    })
}

fn visit(path: &Path, action: &mut impl FnMut(&File) -> io::Result<()>) -> io::Result<()> {
    let result = if path.is_dir() {
        std::fs::read_dir(path).and_then(|mut entries| entries.try_for_each(|entry| visit(&entry?.path(), action)))
    } else {
        File::open(path).and_then(|file| action(&file))
    };
    match result {
        // A running member deletes and renames files.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
