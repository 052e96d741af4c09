//! Tests of the built binary.

mod demo;
mod ending;
mod process_options;
mod programs;
mod service_manager;
mod steps;
mod tour;
