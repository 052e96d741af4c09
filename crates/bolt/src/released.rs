//! Former names of public items, which released versions still have.

use crate::{Database, Source};

#[deprecated = "renamed to `PlanMismatch`"]
pub use crate::write::PlanMismatch as PlanBroken;

impl<S: Source> Database<S> {
    #[doc(hidden)]
    #[deprecated = "renamed to `is_unmodified`"]
    pub fn is_as_written(&self) -> bool {
        self.is_unmodified()
    }
}
