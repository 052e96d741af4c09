//! Development tasks, run as `cargo xtask <command>`.
//!
//! Every repository check is a command here, so developers and CI run the same thing. xtask depends on no other
//! workspace crate, so it builds in seconds and still runs when they do not compile.

mod api_breaks;
mod apt;
mod architecture;
mod audit;
mod bench;
mod cargo;
mod chaos;
mod ci;
mod compat;
mod console;
mod cross_check;
mod dependency_cache;
mod dist;
mod etcd;
mod features;
mod figures;
mod files;
mod fuzz;
mod incidents;
mod integration;
mod layers;
mod licenses;
mod manual;
mod model;
mod mutation_table;
mod mutations;
mod package;
mod pgo;
mod release;
mod rustdoc;
mod sabotage;
mod sbom;
mod sim;
mod smoke;
mod step;
mod test;
mod tools;
mod version;

use std::process::ExitCode;

use anyhow::{Result, bail};

const USAGE: &str = "\
usage: cargo xtask <command>

  test                  fetch tools, build, run the default suite and list what was skipped
  test --slow           run the long fault tests, third-party software and short chaos tests
  test FILTER...        build and run only the tests whose names contain a FILTER
  test ARGS...          build everything, and pass ARGS to `cargo nextest run`
  ci [--no-tests]       check formatting, lints and documentation; run both suites and the examples
  integration [--quick] [NAME...]
                        test the files in deploy/ with the real tools (needs root)
  dist [--dev]          build the profile-guided server, and its tarball and .deb in target/dist
  release [--native] [--dev | --binaries DIR]
                        build every artifact in target/artifacts, for amd64 and arm64 or only this machine;
                        RELEASE_IMAGE names the image repository that the charts use by default
  licenses DIR          write the third-party licence texts that the packages and the image hold
  version [VERSION]     check that every file names the version in Cargo.toml, or write a new one
  package [--git] [--libraries]
                        install from the packaged crates (or from git) and run the demo;
                        with --libraries, build and run a program that depends on them instead
  features              check each Cargo feature of the libraries alone, and count their dependencies
  macos                 type-check the binary and its libraries for macOS
  windows               type-check the client for Windows
  console               type-check and lint the web console (needs Node.js)
  manual                build the manual with mdBook in target/book, and check its links and anchors
  layers                check the dependencies between workspace crates
  boundary              run clippy, which keeps clocks, I/O and entropy out of the simulated crates
  audit                 check licences, banned crates and sources with cargo-deny
  advisories            check for vulnerable and yanked crates (downloads the RustSec database)
  examples              run every example in the workspace, and those of the store against a demo cluster too
  bench [--baseline] [ARGS...]
                        benchmark Quorate against etcd, or with --baseline against the latest release;
                        ARGS go to `quorate-bench` (--help lists them)
  figures [--no-build] [NAME...] | --render
                        run the published benchmarks and rewrite the manual's tables; --render only rewrites them
  sim [--rare] [ARGS...]
                        run the deterministic simulation; --rare enables failpoints;
                        ARGS go to `quorate-sim` (--help lists them)
  model [FILTER]        check the models of timelines and of early commit with larger bounds than `test`
  chaos [--dev] [ARGS...]
                        inject seeded faults into real server processes;
                        ARGS go to `quorate-chaos` (--help lists them)
  incidents [--dev] [ARGS...]
                        compare what applications suffer in incidents on etcd and on Quorate (needs root);
                        ARGS go to `quorate-incidents` (--help lists them)
  fuzz [--rounds N] [--seed FIRST]
                        fuzz the on-disk formats for longer than CI does
  upgrade [--from REV]  test a rolling upgrade from the latest release, and a rollback, under load
  api [--from REV]      check the public Rust API against the latest release
  prepare               build the release and the checker that `upgrade` and `api` need
  sabotage [ARGS...]    check that the simulation detects deliberate bugs (--help lists the ARGS)
  install-tools         fetch the programs that the test suites need into target/tools
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match dispatch(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(args: &[String]) -> Result<()> {
    let (command, rest) = match args.split_first() {
        Some((command, rest)) => (command.as_str(), rest),
        None => ("help", args),
    };
    match command {
        "ci" => ci::run(rest),
        "test" => test::run(rest),
        "integration" => integration::run(rest),
        "examples" => ci::examples(),
        "console" => console::check(),
        "features" => features::run(),
        "macos" => cross_check::macos(),
        "windows" => cross_check::windows(),
        "manual" => manual::run(),
        "layers" => layers::run(),
        "boundary" => ci::clippy(),
        "audit" => audit::run(),
        "advisories" => audit::advisories(),
        "bench" => bench::run(rest),
        "figures" => figures::run(rest),
        "sim" => sim::run(rest),
        "model" => model::run(rest),
        "chaos" => chaos::run(rest),
        "incidents" => incidents::run(rest),
        "fuzz" => fuzz::run(rest),
        "upgrade" => compat::upgrade(rest),
        "prepare" => compat::prepare(rest),
        "api" => compat::api(rest),
        "dist" => dist::run(rest),
        "release" => release::run(rest),
        "licenses" => licenses::run(rest),
        "version" => version::run(rest),
        "package" => package::run(rest),
        "sabotage" => sabotage::run(rest),
        "install-tools" => tools::run().inspect(|()| etcd::fetch_for_tests()),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        other => {
            eprint!("{USAGE}");
            bail!("unknown command `{other}`")
        }
    }
}
