//! Tests of the store and its engines.

mod bulk_delete;
mod common;
mod compression;
mod concurrent;
mod defragment;
mod faults;
mod full_disk;
mod hash;
mod memory;
mod missing_rows;
mod model;
mod restart;
mod sparse_scan;
