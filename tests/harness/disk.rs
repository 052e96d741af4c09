//! A loop-mounted ext4 file system that can simulate power cuts, a full disk and one that hangs.
//!
//! A power cut shuts the file system down without flushing its journal. Writes fail until the next mount, after which
//! only synced data remains. No blocks are reserved, so a full disk is also full for root.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Enough for every test that does not fill the disk. The image is sparse.
pub const DISK_MIB: u32 = 1024;

/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`. Python issues it, because an ioctl needs unsafe code in
/// Rust.
const SHUTDOWN: &str =
    "import fcntl,os,struct,sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

/// A mounted disk; unmounted when dropped.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
}

impl Disk {
    /// Checks that this process may mount a disk and cut its power.
    ///
    /// # Errors
    /// With the operating system's error.
    pub fn permitted(scratch: &Path) -> Result<()> {
        let disk = Disk::new(&scratch.join("probe"), DISK_MIB)?;
        disk.cut()
    }

    /// Creates an empty disk of `mib` MiB, backed by `<path>.img` and mounted at `path`.
    ///
    /// # Errors
    /// When mounting is not permitted or a required program is missing.
    pub fn new(path: &Path, mib: u32) -> Result<Disk> {
        let disk = Disk { image: path.with_extension("img"), mount: path.to_owned() };
        std::fs::create_dir_all(path)?;
        run(Command::new("truncate").args(["-s", &format!("{mib}M")]).arg(&disk.image))?;
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&disk.image))?;
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<()> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount))
    }

    /// Syncs the whole file system.
    ///
    /// # Errors
    /// When `sync` fails.
    pub fn sync(&self) -> Result<()> {
        run(Command::new("sync").arg("-f").arg(&self.mount))
    }

    /// Cuts the power.
    ///
    /// # Errors
    /// When the shutdown ioctl fails.
    pub fn cut(&self) -> Result<()> {
        run(Command::new("python3").args(["-c", SHUTDOWN]).arg(&self.mount))
    }

    /// Blocks every write to the disk until the result is dropped. A process that is blocked cannot be killed.
    ///
    /// # Errors
    /// When `fsfreeze` fails.
    pub fn hang(&self) -> Result<Hang> {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount))?;
        Ok(Hang(self.mount.clone()))
    }

    /// Fills the disk completely and almost at once, as another process's large file would.
    ///
    /// # Errors
    /// When a write fails for a reason other than a full disk.
    pub fn fill(&self) -> Result<()> {
        // The oversized request allocates all free extents and then fails.
        run(Command::new("fallocate").args(["-l", "1T"]).arg(self.filler())).expect_err("no disk is that large");
        let mut filler = File::options().append(true).open(self.filler())?;
        // Fill the remainder with progressively smaller writes.
        for piece in [vec![0x5a; 1 << 20], vec![0x5a; 4 << 10]] {
            loop {
                match filler.write_all(&piece) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        // ext4 delays allocation, so ENOSPC may surface only at write-back.
        match filler.sync_all() {
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Fills the disk until `free_bytes` are left.
    ///
    /// # Errors
    /// When the space cannot be allocated.
    pub fn fill_leaving(&self, free_bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.mount)?;
        let length = (disk.f_bavail * disk.f_frsize).saturating_sub(free_bytes);
        run(Command::new("fallocate").args(["-l", &length.to_string()]).arg(self.filler()))
    }

    /// Removes the file that [`fill`](Self::fill) wrote.
    ///
    /// # Errors
    /// When the file cannot be removed.
    pub fn free_disk_space(&self) -> Result<()> {
        std::fs::remove_file(self.filler())?;
        // Sync the directory, or a power cut would bring the file back.
        Ok(File::open(&self.mount)?.sync_all()?)
    }

    fn filler(&self) -> PathBuf {
        self.mount.join("filler")
    }

    /// Remounts the disk after a power cut. No process may have a file open on it.
    ///
    /// # Errors
    /// When it cannot be unmounted or mounted.
    pub fn restore(&self) -> Result<()> {
        run(Command::new("umount").arg(&self.mount))?;
        // Another test's mount namespace may keep the dead file system mounted, and `mount` would reuse that for the
        // same image file.
        let copy = self.image.with_extension("copy");
        run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&copy))?;
        std::fs::rename(copy, &self.image)?;
        self.mount()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg(&self.mount));
    }
}

/// Ends a [`Disk::hang`] when dropped.
#[derive(Debug)]
#[must_use = "the disk works again when this is dropped"]
pub struct Hang(PathBuf);

impl Drop for Hang {
    fn drop(&mut self) {
        let _ = run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0));
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
