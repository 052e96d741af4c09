//! The Kubernetes operator for Quorate: runs `QuorateCluster` and `Keyspace` resources.
//!
//! Each pass reads Kubernetes and the cluster afresh, lets a pure function choose one step, and takes it. Nothing is
//! kept in memory between passes, so the operator may be killed at any point. It decides which pods and volumes exist.
//! The cluster's own reconciler decides who votes and where replicas are.

mod admission;
mod api;
mod cluster;
mod conditions;
mod connection;
mod controller;
mod error;
mod health;
mod job;
mod keyspace;
mod leader;
mod namespace;
mod owner;
mod pki;
mod pod;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::Parser;
use futures::future::join_all;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::api::{ClusterSpec, KeyspaceSpec};
use crate::error::Error;
use crate::leader::Election;

/// Runs QuorateCluster and Keyspace resources. The chart deploy/helm/quorate-operator installs it.
#[derive(Debug, Parser)]
#[command(version = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILD_COMMIT"), ")"))]
struct Args {
    /// Comma-separated namespaces whose resources to run [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    namespaces: Vec<String>,

    /// The Lease, in the operator's own namespace, that the acting operator holds
    #[arg(long, value_name = "NAME", default_value = "quorate-operator")]
    lease: String,

    /// A name that no other running operator has, such as the pod's
    #[arg(long, value_name = "NAME")]
    identity: String,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Args::parse();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,quorate_operator=info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(std::io::stdout().is_terminal()).init();
    match run(args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: Args) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate())?;
    let client = kube::Client::try_default().await?;
    let mut election = Election::new(client.clone(), args.lease, args.identity.clone());
    tokio::select! {
        () = election.win() => {}
        _ = terminate.recv() => return Ok(()),
    }

    let mut scopes: Vec<Option<&str>> = args.namespaces.iter().map(|namespace| Some(namespace.as_str())).collect();
    scopes.sort_unstable();
    scopes.dedup();
    if scopes.is_empty() {
        scopes.push(None);
    }
    let controllers = join_all(scopes.into_iter().map(|namespace| {
        futures::future::join3(
            controller::run::<ClusterSpec>(client.clone(), namespace, &args.identity),
            controller::run::<KeyspaceSpec>(client.clone(), namespace, &args.identity),
            // With a ClusterRole, only the deletion of its own namespace stops the operator.
            namespace::release_on_deletion(&client, namespace.unwrap_or(client.default_namespace())),
        )
    }));
    // Dropping the controllers cancels their passes, which therefore end before the lease is released.
    tokio::select! {
        () = election.hold() => return Err(Error::LeaseLost),
        _ = controllers => {}
        _ = terminate.recv() => {}
    }
    election.resign().await
}
