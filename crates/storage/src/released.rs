//! Former names of public items, which released versions still have.

use crate::{Result, Store, WriteBackReport};
use quorate_core::MemberId;

#[deprecated = "renamed to `ScrubReport`"]
pub use crate::check::ScrubReport as Scrubbed;
#[deprecated = "renamed to `ProgressFn`"]
pub use crate::engine::ProgressFn as Tell;
#[deprecated = "renamed to `is_panic_guarded`"]
pub use crate::engine::is_panic_guarded as is_shielded;
#[deprecated = "renamed to `WriteBackReport`"]
pub use crate::maintenance::WriteBackReport as DrainReport;

impl Store {
    #[doc(hidden)]
    #[deprecated = "renamed to `write_back`"]
    pub fn drain(&self, bytes_max: usize) -> Result<WriteBackReport> {
        self.write_back(bytes_max)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `write_buffer_bytes`"]
    pub fn tail_bytes(&self) -> usize {
        self.write_buffer_bytes()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `write_buffer_is_full`"]
    pub fn tail_is_full(&self) -> bool {
        self.write_buffer_is_full()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `corruption`"]
    pub fn damage(&self) -> Option<String> {
        self.corruption()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `record_corruption`"]
    pub fn note_damage(&self, description: String) {
        self.record_corruption(description);
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `checkpoint_is_worthwhile`"]
    pub fn checkpoint_pays(&self) -> bool {
        self.checkpoint_is_worthwhile()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `has_inactive_generation`"]
    pub fn holds_two_states(&self) -> bool {
        self.has_inactive_generation()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `is_member_removed`"]
    pub fn is_forgotten(&self, member: MemberId) -> bool {
        self.is_member_removed(member)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `removed_members`"]
    pub fn forgotten_members(&self) -> Vec<MemberId> {
        self.removed_members()
    }
}
