//! The leases on the target of `quorate migrate` that both the command and the members know.

use std::ops::Range;

/// The IDs that a migration uses for itself. Their upper bytes spell `migrate`.
pub const RESERVED_IDS: Range<i64> = LOCK..LOCK + 16;

/// Held by the process that copies. The writes meanwhile are copies of older ones, so their times say nothing about the
/// past. A transaction is marked as such a copy by its first comparison, which names this lease.
pub const LOCK: i64 = 0x6d69_6772_6174_6500;

/// While this lease exists, only the reserved ones expire. The leader revokes it after any write that is not a copy, so
/// it also shows that no other client has written, and an abandoned migration cannot keep a lock from expiring.
pub const HOLD: i64 = LOCK + 4;

/// Never granted. The leader reports that it exists if any client has granted or renewed a lease since the last
/// revocation of a reserved one. Every migration ends with such a revocation, so this shows that clients have moved in.
pub const LEASES_IN_USE: i64 = LOCK + 5;

/// A year.
pub const HOLD_TTL_SECONDS: i64 = 365 * 24 * 3600;
