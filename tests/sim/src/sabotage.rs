//! Enables failpoints and deliberate bugs in the builds that have them.
//!
//! Failpoints need the `sabotage` feature. Bugs also need the patches in `tests/mutations`, which only
//! `cargo xtask sabotage` applies.

use anyhow::{Result, bail};

/// The `cargo xtask sim` flag that reproduces this build. Failpoints change the history that a seed produces.
pub const BUILD: &str = if cfg!(feature = "sabotage") { " --rare" } else { "" };

/// Whether this build contains the deliberate bugs. `cargo xtask sabotage` adds the version suffix when it patches.
fn has_bugs() -> bool {
    cfg!(feature = "sabotage") && env!("CARGO_PKG_VERSION").ends_with("+mutated")
}

/// Seeds the failpoints and enables the named bug. Fails if this build does not contain that bug.
pub fn arm(seed: u64, bug: Option<&str>) -> Result<()> {
    if let Some(name) = bug
        && !has_bugs()
    {
        bail!("this build does not contain the deliberate bugs; run `cargo xtask sabotage --bug {name}`");
    }
    enable(seed, bug)
}

#[cfg(feature = "sabotage")]
fn enable(seed: u64, bug: Option<&str>) -> Result<()> {
    quorate_sabotage::seed_rare_paths(quorate_sim::determinism::mix(seed ^ 0x7261_7265));
    if let Some(name) = bug {
        let Some(bug) = quorate_sabotage::Bug::by_name(name) else { bail!("unknown bug `{name}`") };
        quorate_sabotage::choose(bug);
    }
    Ok(())
}

#[cfg(not(feature = "sabotage"))]
fn enable(_seed: u64, _bug: Option<&str>) -> Result<()> {
    Ok(())
}

/// The simulation that reaches the bug: `fast` or `full` mode, or `keyspaces`.
#[cfg(feature = "sabotage")]
pub fn simulation_for(bug: &str) -> &'static str {
    match quorate_sabotage::Bug::by_name(bug).map(quorate_sabotage::Bug::area) {
        Some("front" | "client") => "full",
        Some("placement" | "autopilot" | "recovery" | "encryption" | "backup" | "quiescence") => "keyspaces",
        Some(_) | None => "fast",
    }
}

#[cfg(not(feature = "sabotage"))]
pub fn simulation_for(_bug: &str) -> &'static str {
    "fast"
}

/// Prints a tab-separated line for each bug in this build: name, area, description and simulation mode.
#[cfg(feature = "sabotage")]
pub fn list() {
    if !has_bugs() {
        return;
    }
    for bug in quorate_sabotage::Bug::ALL {
        println!("{}\t{}\t{}\t{}", bug.name(), bug.area(), bug.what(), simulation_for(bug.name()));
    }
}

#[cfg(not(feature = "sabotage"))]
pub fn list() {}
