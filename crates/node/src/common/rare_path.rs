//! Marks the code that a long simulation has to reach. `tests/sim/src/coverage.rs` lists the names.

pub(crate) fn reached(name: impl std::fmt::Display) {
    tracing::trace!(target: "quorate_node::rare_path", "{name}");
}
