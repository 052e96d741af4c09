//! The global allocator: mimalloc, which is fast and returns freed memory to the system.
//!
//! mimalloc keeps pages for each size and thread, which wastes some 40 MiB under a varied load. A small member cannot
//! spare that, so it takes all but its smallest blocks from the C library's single heap.

#![allow(unsafe_code)]

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_any_heap_contains, mi_option_purge_delay};
use quorate_server::Purge;
use std::alloc::{GlobalAlloc, Layout, System};
use std::ffi::c_long;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Smaller blocks waste little, and are too many for a heap with one lock.
const COMPACT_BYTES_MIN: usize = 1 << 10;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator { is_compact: AtomicBool::new(false) };

struct Allocator {
    /// Never reset. Whatever passes a block to another thread also orders this before that block's release.
    is_compact: AtomicBool,
}

impl Allocator {
    fn uses_system(&self, bytes: usize) -> bool {
        bytes >= COMPACT_BYTES_MIN && self.is_compact.load(Relaxed)
    }

    fn is_from_system(&self, block: *mut u8, layout: Layout) -> bool {
        // SAFETY: the function takes any pointer.
        self.uses_system(layout.size()) && !unsafe { mi_any_heap_contains(block.cast()) }
    }
}

// SAFETY: each call goes to an allocator with the same contract, and a block goes back to the one that it came from.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe { if self.uses_system(layout.size()) { System.alloc(layout) } else { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe {
            if self.uses_system(layout.size()) { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: see above.
        unsafe {
            if self.is_from_system(block, layout) {
                System.dealloc(block, layout)
            } else {
                MiMalloc.dealloc(block, layout)
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: see above. The caller guarantees that `bytes` suits the alignment, and the two blocks are distinct.
        unsafe {
            match (self.is_from_system(block, layout), self.uses_system(bytes)) {
                (false, false) => MiMalloc.realloc(block, layout, bytes),
                (true, true) => System.realloc(block, layout, bytes),
                (false, true) | (true, false) => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, layout.size().min(bytes));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

/// Returns unused memory to the operating system.
pub fn purge(purge: Purge) {
    static USUAL_DELAY: LazyLock<c_long> = LazyLock::new(|| mimalloc::option_get(mi_option_purge_delay));
    // Without a delay, a collection would skip what was freed while there was one.
    mimalloc::option_set(mi_option_purge_delay, *USUAL_DELAY);
    mimalloc::collect(purge != Purge::Idle);
    if purge != Purge::Idle {
        mimalloc::option_set(mi_option_purge_delay, 0);
    }
    if purge == Purge::Compact {
        #[cfg(target_env = "gnu")]
        compact_glibc();
        ALLOCATOR.is_compact.store(true, Relaxed);
    }
}

/// By default, glibc too has a heap for each thread, and keeps what is freed below a block that is in use.
#[cfg(target_env = "gnu")]
fn compact_glibc() {
    const MAPPED_BYTES_MIN: libc::c_int = 64 << 10;
    // SAFETY: these take no pointers, and the settings affect only later allocations.
    unsafe {
        if !ALLOCATOR.is_compact.load(Relaxed) {
            libc::mallopt(libc::M_ARENA_MAX, 1);
            libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
        }
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_content_as_it_moves_between_the_allocators() {
        let is_from_system = |block: &mut Vec<u8>| {
            ALLOCATOR.is_from_system(block.as_mut_ptr(), Layout::array::<u8>(block.capacity()).unwrap())
        };
        let mut block = vec![7; 5000];
        assert!(!is_from_system(&mut block));
        purge(Purge::Compact);
        assert!(!is_from_system(&mut block));
        for bytes in [6000, 1 << 20, 2000, 100, 10, 3000] {
            block.resize(bytes, 7);
            block.shrink_to_fit();
            assert_eq!(is_from_system(&mut block), bytes >= COMPACT_BYTES_MIN);
            assert!(block.iter().all(|byte| *byte == 7));
        }
    }
}
