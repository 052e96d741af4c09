//! `cargo xtask fuzz`: runs the fuzz tests of the on-disk formats for many more rounds than CI does.

use anyhow::{Result, bail};

use crate::cargo::cargo;
use crate::step::exec;

/// Rounds per format. Data directories get a hundredth of them.
const DEFAULT_ROUNDS: u64 = 50_000;

/// Runs the `formats::` tests with the rounds and first seed given in `args`.
pub fn run(args: &[String]) -> Result<()> {
    let mut rounds = DEFAULT_ROUNDS;
    let mut seed = 1_000;
    for pair in args.chunks(2) {
        match pair {
            [name, value] if name == "--rounds" => rounds = value.parse()?,
            [name, value] if name == "--seed" => seed = value.parse()?,
            _ => bail!("usage: cargo xtask fuzz [--rounds N] [--seed FIRST]"),
        }
    }
    println!("{rounds} rounds from seed {seed}");
    exec(
        cargo()
            .args([
                "test",
                "--locked",
                "--package",
                "quorate-tests",
                "--test",
                "process",
                "formats::",
                "--",
                "--nocapture",
            ])
            .env("QUORATE_FUZZ_ROUNDS", rounds.to_string())
            .env("QUORATE_FUZZ_SEED", seed.to_string()),
    )
}
