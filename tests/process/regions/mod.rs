//! Runs the layouts of `docs/guides/REGIONS.md` over delayed links.

mod deployment;
mod nightly;
mod writer;
