//! Process-wide state of an armed build: the enabled bug and the seeded failpoint generator.

use crate::{Bug, Failpoint};
use core::sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering::Relaxed};

/// The enabled bug's index in [`Bug::ALL`] plus one, or 0 for none.
static ENABLED_BUG: AtomicU16 = AtomicU16::new(0);

/// Selects the failpoints that fire at random. 0 disables them all.
static FAILPOINT_SEED: AtomicU64 = AtomicU64::new(0);

/// Bit set of the failpoints that fire on every call.
static FORCED: AtomicU32 = AtomicU32::new(0);

/// Bit set of the forced failpoints that have fired.
static FIRED: AtomicU32 = AtomicU32::new(0);

/// Decides whether a selected failpoint fires on a given call.
static RNG_STATE: AtomicU64 = AtomicU64::new(0);

/// Enables `bug`, replacing any bug that was enabled before.
pub fn choose(bug: Bug) {
    ENABLED_BUG.store(bug as u16 + 1, Relaxed);
}

/// Whether `bug` is enabled.
#[inline]
pub fn on(bug: Bug) -> bool {
    ENABLED_BUG.load(Relaxed) == bug as u16 + 1
}

/// Makes failpoints fire at random, as determined by `seed`.
///
/// On average, a quarter of the failpoints fire on 1 call in 50, a quarter on 1 call in 4, and the rest never.
pub fn seed_rare_paths(seed: u64) {
    FAILPOINT_SEED.store(seed | 1, Relaxed);
    RNG_STATE.store(seed, Relaxed);
}

/// Forces `paths` to fire on every call, replacing the previously forced set.
pub fn always(paths: &[Failpoint]) {
    FIRED.store(0, Relaxed);
    FORCED.store(paths.iter().fold(0, |bits, path| bits | bit(*path)), Relaxed);
}

/// Whether `path` was forced by the last call to [`always`] and has fired since.
pub fn has_taken(path: Failpoint) -> bool {
    FIRED.load(Relaxed) & bit(path) != 0
}

fn bit(path: Failpoint) -> u32 {
    1 << path as u16
}

/// Whether the failpoint `path` fires on this call.
pub fn rarely(path: Failpoint) -> bool {
    if FORCED.load(Relaxed) & bit(path) != 0 {
        FIRED.fetch_or(bit(path), Relaxed);
        return true;
    }
    let seed = FAILPOINT_SEED.load(Relaxed);
    let one_in = match mix(seed ^ path as u64) % 4 {
        0 if seed != 0 => 50,
        1 if seed != 0 => 4,
        _ => return false,
    };
    let next = mix(RNG_STATE.load(Relaxed));
    RNG_STATE.store(next, Relaxed);
    next.is_multiple_of(one_in)
}

/// SplitMix64's output function.
fn mix(value: u64) -> u64 {
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
