//! Former names of public items, which released versions still have.

#[deprecated = "renamed to `Position`"]
pub use crate::real_time::Position as Place;

#[deprecated = "renamed to `Violation`"]
pub use crate::real_time::Violation as Late;
