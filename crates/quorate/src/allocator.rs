//! The global allocator. glibc's keeps freed memory that lies below a live allocation, so a member would never shrink
//! after its keys are deleted.

use mimalloc::sys::mi_option_purge_delay;
use quorate_server::Purge;
use std::ffi::c_long;
use std::sync::LazyLock;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns unused memory to the operating system.
pub fn purge(purge: Purge) {
    static USUAL_DELAY: LazyLock<c_long> = LazyLock::new(|| mimalloc::option_get(mi_option_purge_delay));
    // Without a delay, a collection would skip what was freed while there was one.
    mimalloc::option_set(mi_option_purge_delay, *USUAL_DELAY);
    mimalloc::collect(purge == Purge::All);
    if purge == Purge::All {
        mimalloc::option_set(mi_option_purge_delay, 0);
    }
}
