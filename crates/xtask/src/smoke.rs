//! A smoke test for an installed binary.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::step::{capture, exec};

/// Runs `quorate demo` outside the checkout, then writes and reads a key.
pub fn demo(binary: &Path) -> Result<()> {
    let value = with_demo(binary, |endpoint| {
        let client =
            |args: [&str; 3]| capture(Command::new(binary).env_clear().args(["--endpoints", endpoint]).args(args));
        client(["put", "greeting", "hello"])?;
        client(["get", "greeting", "--print-value-only"])
    })?;
    ensure!(value == "hello\n", "the demo cluster returned {value:?}");
    println!("{} runs the demo", binary.display());
    Ok(())
}

/// Passes `work` an endpoint of a demo cluster, which runs for at most a minute.
pub fn with_demo<T>(binary: &Path, work: impl FnOnce(&str) -> Result<T>) -> Result<T> {
    let dir = tempfile::tempdir()?;
    let mut demo = Command::new("timeout")
        .arg("60")
        .arg(binary)
        .arg("demo")
        .current_dir(&dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(demo.stdout.take().context("no standard output")?).lines().map_while(Result::ok);
    let endpoint = lines.find_map(|line| line.split(' ').find(|word| word.starts_with("http://")).map(str::to_owned));
    let outcome = endpoint.context("the demo printed no endpoint").and_then(|endpoint| work(&endpoint));
    exec(Command::new("sh").arg("-c").arg(format!("kill {}", demo.id())))?;
    demo.wait()?;
    outcome
}
