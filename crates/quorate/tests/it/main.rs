//! Tests of the built binary.

mod apply;
mod arguments;
mod autopilot;
mod contexts;
mod demo;
mod enable_auth;
mod endpoint_health;
mod exit;
mod health;
mod input;
mod kubernetes;
mod process_options;
mod programs;
mod service_manager;
mod site;
mod steps;
mod version;

mod slow {
    mod tour;
}
