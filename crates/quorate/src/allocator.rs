//! The global allocator. glibc's keeps freed memory that lies below a live allocation, so a member would never shrink
//! after its keys are deleted.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PURGE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a thread that returns unused memory to the operating system. mimalloc otherwise does that only during later
/// allocations, which an idle member may not make.
pub fn purge_in_background() -> std::io::Result<()> {
    let purge = || loop {
        std::thread::sleep(PURGE_INTERVAL);
        mimalloc::collect(false);
    };
    std::thread::Builder::new().name("quorate-purge".into()).spawn(purge).map(drop)
}
