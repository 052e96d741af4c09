//! What a command must consider before it replaces a file that the user named.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

/// As many as Linux follows.
const LINKS_MAX: usize = 40;
const STICKY_BIT: u32 = 0o1000;

/// Opens `path` for writing if it is a pipe, a device or an open descriptor, such as `/dev/stdout`. Renaming another
/// file over one of those would destroy it.
///
/// # Errors
/// It is such a stream, and cannot be opened.
pub fn open_stream(path: &Path) -> io::Result<Option<File>> {
    let descriptor = descriptor(path);
    // A duplicate shares its offset with whatever the shell runs next.
    if descriptor.as_ref().is_some_and(|path| path.ends_with("1")) {
        return Ok(Some(io::stdout().as_fd().try_clone_to_owned()?.into()));
    }
    let is_special = fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir());
    (is_special || descriptor.is_some()).then(|| File::options().append(true).open(path)).transpose()
}

/// The entry of `/dev/fd` that `path` is, or links to.
fn descriptor(path: &Path) -> Option<PathBuf> {
    let descriptors = fs::canonicalize("/dev/fd").ok()?;
    let follow = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    let mut chain = std::iter::successors(Some(path.to_owned()), follow).take(LINKS_MAX);
    chain.find(|hop| fs::canonicalize(hop.with_file_name(".")).is_ok_and(|directory| directory == descriptors))
}

/// Gives `file` the owner and group of `model`, if that exists, so that a command under `sudo` does not lock the user
/// out. A file in a directory like `/tmp` is not a model, because any user could have put it there to get the contents.
pub fn copy_owner(model: &Path, file: &File) {
    let Ok(old) = fs::symlink_metadata(model) else { return };
    let is_shared = fs::metadata(model.with_file_name(".")).is_ok_and(|parent| parent.mode() & STICKY_BIT != 0);
    if old.is_dir() || !is_shared {
        // Only root may give a file away. For other users, it stays theirs.
        let _ = fchown(file, Some(old.uid()), Some(old.gid()));
    }
}
