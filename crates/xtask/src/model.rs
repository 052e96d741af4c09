//! `cargo xtask model`: checks the models in `tests/model` with their larger bounds.

use anyhow::Result;

use crate::cargo::cargo;
use crate::step::exec;

/// Runs the tests that `filters` select, or all of them.
pub fn run(filters: &[String]) -> Result<()> {
    let test = ["test", "--locked", "--package", "quorate-model", "--lib", "--", "--nocapture"];
    exec(cargo().env("QUORATE_MODEL_DEEP", "1").args(test).args(filters))
}
