//! Old names of public items, kept for compatibility.

#[deprecated = "renamed to `Ca`"]
pub use crate::testing::Ca as Authority;
