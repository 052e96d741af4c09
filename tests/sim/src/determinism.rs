//! Removes the sources of nondeterminism that [`Env`](quorate_node::env::Env) does not cover.
//!
//! Overrides libc's `getrandom` (which seeds `HashMap` and tokio's scheduler), `clock_gettime` (for dependencies that
//! read the clock directly) and `sched_getaffinity` (which counts cores). The overrides are process-wide, so each seed
//! runs in its own process. [`TraceHash`] checks that two runs were identical.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Generator state. While it is 0, no seed is set and the overrides forward to the kernel.
static STATE: AtomicU64 = AtomicU64::new(0);

/// Derives every random number in this process from `seed`.
pub fn seed_process(seed: u64) {
    STATE.store(mix(seed) | 1, Ordering::SeqCst);
    quorate_node::env::seed_thread(Some(mix(seed ^ 0x6e6f_6465)));
}

/// World time in nanoseconds.
static CLOCK: AtomicU64 = AtomicU64::new(0);

/// Sets the time that `clock_gettime` reports.
pub fn set_clock(now: std::time::Duration) {
    let nanos = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
    CLOCK.store(nanos, Ordering::SeqCst);
    THREAD_CLOCK.set(THREAD_CLOCK.get().map(|_| nanos));
}

thread_local! {
    /// World time in nanoseconds, if only this thread simulates it.
    static THREAD_CLOCK: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes the clocks follow [`set_clock`] on this thread alone, for a script that shares its process with others.
#[cfg(test)]
pub(crate) fn simulate_thread_clock() {
    THREAD_CLOCK.set(Some(0));
}

/// How far the wall clock of the machine that is running has been stepped, in nanoseconds.
static WALL_OFFSET: AtomicI64 = AtomicI64::new(0);

/// Sets what `clock_gettime` adds to the wall clock.
pub fn set_wall_offset_ms(offset_ms: i64) {
    WALL_OFFSET.store(offset_ms * 1_000_000, Ordering::SeqCst);
}

/// SplitMix64's output function.
pub fn mix(value: u64) -> u64 {
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Overrides libc's `getrandom` for the whole process.
///
/// # Safety
/// `buffer` must be writable for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    let mut state = STATE.load(Ordering::SeqCst);
    if state == 0 {
        // SAFETY: the caller upholds the system call's contract.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    }
    for index in 0..length {
        state = mix(state) | 1;
        // SAFETY: `index` is below `length`.
        unsafe { *buffer.add(index) = (state >> 32) as u8 };
    }
    STATE.store(state, Ordering::SeqCst);
    isize::try_from(length).unwrap_or(isize::MAX)
}

/// Initial readings of the wall clock and of all other clocks, in seconds.
pub const WALL_START_SECONDS: u64 = 1_700_000_000;
const UPTIME_START_SECONDS: u64 = 1_000_000;

const SECOND_NANOS: u64 = 1_000_000_000;

/// Overrides libc's `clock_gettime` for the whole process.
///
/// # Safety
/// `out` must be writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, out: *mut libc::timespec) -> libc::c_int {
    let (now, wall_offset) = match THREAD_CLOCK.get() {
        Some(now) => (now, 0),
        None if STATE.load(Ordering::SeqCst) != 0 => (CLOCK.load(Ordering::SeqCst), WALL_OFFSET.load(Ordering::SeqCst)),
        // SAFETY: the caller upholds the system call's contract.
        None => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) as libc::c_int },
    };
    let is_wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let start = if is_wall {
        (WALL_START_SECONDS * SECOND_NANOS).saturating_add_signed(wall_offset)
    } else {
        UPTIME_START_SECONDS * SECOND_NANOS
    };
    let now = start + now;
    let now = libc::timespec { tv_sec: (now / SECOND_NANOS) as i64, tv_nsec: (now % SECOND_NANOS) as i64 };
    // SAFETY: `out` is writable.
    unsafe { out.write(now) };
    0
}

/// Overrides libc's `sched_getaffinity` to report one core. Work that is parallelized by core count, such as password
/// verification, then runs sequentially in a fixed order.
///
/// # Safety
/// `mask` must be writable for `size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sched_getaffinity(
    process: libc::pid_t,
    size: usize,
    mask: *mut libc::cpu_set_t,
) -> libc::c_int {
    if STATE.load(Ordering::SeqCst) == 0 {
        // SAFETY: the caller upholds the system call's contract. The system call returns the number of bytes written,
        // where libc returns 0.
        return unsafe { libc::syscall(libc::SYS_sched_getaffinity, process, size, mask).min(0) as libc::c_int };
    }
    // SAFETY: `mask` is writable for `size` bytes.
    unsafe {
        mask.cast::<u8>().write_bytes(0, size);
        mask.cast::<u8>().write(1);
    }
    0
}

/// 64-bit FNV-1a hash of a run's events. Two runs of the same seed must produce the same value.
#[derive(Clone, Debug)]
pub struct TraceHash(u64);

impl Default for TraceHash {
    fn default() -> TraceHash {
        TraceHash(0xcbf2_9ce4_8422_2325)
    }
}

impl TraceHash {
    /// Adds bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// Adds a number.
    pub fn add_u64(&mut self, number: u64) {
        self.add(&number.to_le_bytes());
    }

    /// The hash so far.
    pub fn value(&self) -> u64 {
        self.0
    }
}
