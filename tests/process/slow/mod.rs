//! Tests that CI runs, but the default suite does not.

mod admission;
pub mod alone;
mod catalog_only;
mod catchup;
mod chaos;
pub mod corruption;
mod cut_off;
mod disaster_recovery;
mod full_disk;
mod gateway;
mod incidents;
mod keyspace_ca;
mod kubernetes;
mod live_split_brain;
mod partition;
mod pause;
mod power;
#[cfg(target_os = "linux")]
mod real_memory;
mod rolling;
mod snapshot;
mod snapshot_download;
mod space;
mod starting;
mod tls;
mod unready;
