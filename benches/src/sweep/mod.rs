//! Times every operation at a usual size and at ten times that, beside etcd where etcd has the operation.
//!
//! Each run of a [row](mod@rows) gets a new cluster, so no row depends on another, and any can be run alone.

mod call;
mod command;
mod meter;
mod report;
mod row;
mod rows;
mod scripts;
mod site;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use self::meter::Cost;
use self::report::{Line, Pair};
pub use self::row::USUAL_KEYS;
use self::row::{Peer, Row};
pub use self::rows::{OMITTED, rows};
use self::site::Site;
pub use self::site::Values;
use crate::cluster::System;
use crate::figure;

/// The limit for one run of a row. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The parameters of a sweep.
pub struct Plan {
    pub quorate: PathBuf,
    pub etcd: PathBuf,
    /// Numbers of small keys, in ascending order.
    pub sizes: Vec<u64>,
    pub values: Vec<Values>,
    pub rounds: u32,
    /// Whether to wait for the servers' background work, and count it.
    pub settles: bool,
}

/// Measures the rows and prints the report.
///
/// # Errors
/// If a row has failed. The others are measured and reported first.
pub async fn run(plan: &Plan, rows: &[Row]) -> Result<()> {
    let mut lines = Vec::new();
    let mut failures = Vec::new();
    for row in rows {
        let kinds = if row.has_data { plan.values.iter().copied().map(Some).collect() } else { vec![None] };
        for values in kinds {
            let name = values.map_or_else(|| row.name.clone(), |values| format!("{}; {}", row.name, values.name()));
            eprintln!("{name}");
            match measure(plan, row, values, &name).await {
                Ok(sizes) => lines.push(Line { name, peer: row.peer, sizes }),
                Err(error) => {
                    eprintln!("  failed: {error:#}");
                    failures.push(name);
                }
            }
        }
    }
    for binary in [&plan.quorate, &plan.etcd] {
        println!("{}", System::new(binary, &[]).version());
    }
    print!("\n{}", report::table(lines));
    ensure!(failures.is_empty(), "these rows failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Returns the costs at each size. The two systems alternate, so that a drift of the machine affects both.
async fn measure(plan: &Plan, row: &Row, values: Option<Values>, name: &str) -> Result<Vec<Pair>> {
    let quorate = System::new(&plan.quorate, &[]);
    let (ours, peer) = match row.peer {
        Peer::Etcd => (quorate, Some(System::new(&plan.etcd, &[]).with_large_quota())),
        Peer::None => (quorate, None),
        Peer::Redb => {
            let sled = System::new(&plan.quorate, &["--storage-engine=sled".to_owned()]);
            (System { name: "quorate-sled".to_owned(), ..sled }, Some(quorate))
        }
    };
    let mut pairs = Vec::new();
    for &size in &plan.sizes {
        let run_on = async |system: &System| {
            let run = async { Site::start(system, row, values, size, plan.settles).await?.measure(row).await };
            let result = tokio::time::timeout(TIMEOUT, run).await.context("timed out").flatten();
            let cost = result.with_context(|| format!("on {} at size {size}", system.name))?;
            figure::record(&system.name, &format!("{name}, size {size}"), &cost.figures())?;
            anyhow::Ok(cost)
        };
        let mut our_costs = Vec::new();
        let mut peer_costs = Vec::new();
        for _ in 0..plan.rounds {
            our_costs.push(run_on(&ours).await?);
            if let Some(peer) = &peer {
                peer_costs.push(run_on(peer).await?);
            }
        }
        pairs.push(Pair { ours: Cost::median(&our_costs).context("no rounds")?, peer: Cost::median(&peer_costs) });
    }
    Ok(pairs)
}
