//! The global allocator. glibc's keeps freed memory that lies below a live allocation, so a member would never shrink
//! after its keys are deleted.

use quorate_server::Purge;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns unused memory to the operating system.
pub fn purge(purge: Purge) {
    mimalloc::collect(purge == Purge::All);
}
