//! Former names of public items, which released versions still have.

#[deprecated = "renamed to `Ca`"]
pub use crate::testing::Ca as Authority;
