//! The command line. Without a subcommand, the program compares two systems.

mod backup;
mod calls;
mod compare;
mod costs;
mod count;
mod embedded;
mod engine;
mod fleet;
mod hour;
mod index;
mod nodes;
mod revert;
mod space;
mod sweep;
mod train;
mod transfer;

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Benchmark two etcd-compatible servers against each other on loopback, or run one of the other measurements.
///
/// Workloads measure the cost of a request on three members with little data. Scenarios measure large data sets.
#[derive(Parser)]
#[command(name = "quorate-bench", version, args_conflicts_with_subcommands = true)]
pub struct CommandLine {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    compare: compare::Args,
}

#[derive(Subcommand)]
enum Command {
    Backup(backup::Args),
    Calls(calls::Args),
    Costs(costs::Args),
    Count(count::Args),
    Embedded(embedded::Args),
    Engine(engine::Args),
    Fleet(fleet::Args),
    Hour(hour::Args),
    Index(index::Args),
    Nodes(nodes::Args),
    Revert(revert::Args),
    Space(space::Args),
    Sweep(sweep::Args),
    Train(train::Args),
    Transfer(transfer::Args),
}

impl CommandLine {
    pub fn run(self) -> Result<()> {
        let Some(command) = self.command else { return compare::run(self.compare) };
        match command {
            Command::Backup(args) => backup::run(args)?,
            Command::Calls(args) => calls::run(args)?,
            Command::Costs(args) => costs::run(args)?,
            Command::Count(args) => count::run(args)?,
            Command::Embedded(args) => embedded::run(args)?,
            Command::Engine(args) => engine::run(args),
            Command::Fleet(args) => fleet::run(args)?,
            Command::Hour(args) => hour::run(args)?,
            Command::Index(args) => index::run(args),
            Command::Nodes(args) => nodes::run(args)?,
            Command::Revert(args) => revert::run(args)?,
            Command::Space(args) => space::run(args)?,
            Command::Sweep(args) => sweep::run(args)?,
            Command::Train(args) => train::run(args)?,
            Command::Transfer(args) => transfer::run(args)?,
        }
        Ok(())
    }
}
