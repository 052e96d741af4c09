//! The command line of the [sweep].

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Parser;

use super::compare::find_etcd;
use crate::sweep::{self, OMITTED, Plan, USUAL_KEYS, Values};

/// Time every gRPC method, gateway route, command and `Db` call beside etcd, and list the worst gaps first
#[derive(Parser)]
pub struct Args {
    /// Run only the rows whose names contain one of these texts
    filters: Vec<String>,
    /// Print the names of the selected rows, and the reason for each operation that has no row
    #[arg(long)]
    list: bool,
    /// The `quorate` binary
    #[arg(long, env = "QUORATE_BIN", value_name = "PATH", default_value = "quorate")]
    bin: PathBuf,
    /// etcd, with etcdctl and etcdutl in its directory [default: from `cargo xtask install-tools`, or from PATH]
    #[arg(long, env = "ETCD_BIN", value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// The usual number of small keys. There are a tenth as many pods, and the numbers of calls change in proportion
    #[arg(long, default_value_t = USUAL_KEYS, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// The kinds of values
    #[arg(long, value_delimiter = ',', default_value = "small,pods")]
    values: Vec<Values>,
    /// Leave out the run at ten times the size
    #[arg(long)]
    no_growth: bool,
    /// Do not wait for the servers' background work, or count it. An unoptimized server never looks idle
    #[arg(long)]
    no_settle: bool,
    /// Report the median of this many runs
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let mut rows = sweep::rows();
    rows.retain(|row| args.filters.is_empty() || args.filters.iter().any(|filter| row.name.contains(filter)));
    ensure!(!rows.is_empty(), "no row has such a name; `quorate-bench sweep --list` prints them");
    if args.list {
        rows.iter().for_each(|row| println!("{}", row.name));
        OMITTED.iter().for_each(|(name, reason)| println!("{name} has no row: {reason}"));
        return Ok(());
    }
    let plan = Plan {
        quorate: args.bin,
        etcd: args.etcd.map_or_else(find_etcd, Ok)?,
        sizes: if args.no_growth { vec![args.keys] } else { vec![args.keys, args.keys * 10] },
        values: args.values,
        rounds: args.rounds,
        settles: !args.no_settle,
    };
    sweep::run(&plan, &rows).await
}
