//! Describes the machine, and checks that nothing else is using it.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail};

const BUSY_CORES_MAX: f64 = 0.2;
/// Long enough for the kernel to finish deleting the files of the previous benchmark.
const WAIT_SECONDS: u32 = 15;
const TICKS_PER_SECOND: f64 = 100.0;

/// The processor's model, or its architecture if Linux names no model.
pub fn cpu() -> Result<String> {
    let info = fs::read_to_string("/proc/cpuinfo")?;
    Ok(describe_cpu(&info).unwrap_or_else(|| std::env::consts::ARCH.to_owned()))
}

/// Includes the numbers, because a virtual machine may give several generations the same name.
fn describe_cpu(info: &str) -> Option<String> {
    let field = |name: &str| {
        let mut fields = info.lines().filter_map(|line| line.split_once(':'));
        fields.find_map(|(key, value)| (key.trim() == name).then_some(value.trim()))
    };
    Some(format!("{} (family {}, model {})", field("model name")?, field("cpu family")?, field("model")?))
}

/// Returns after the first quiet second, or fails if none comes soon.
pub fn wait_until_quiet() -> Result<()> {
    let sample = || busy_ticks(&fs::read_to_string("/proc/stat")?).context("unexpected format of /proc/stat");
    let mut cores = 0.0;
    for _ in 0..WAIT_SECONDS {
        let before = sample()?;
        std::thread::sleep(Duration::from_secs(1));
        cores = sample()?.saturating_sub(before) as f64 / TICKS_PER_SECOND;
        if cores <= BUSY_CORES_MAX {
            return Ok(());
        }
    }
    bail!("the machine is not quiet: {cores} cores are busy, and the limit is {BUSY_CORES_MAX}; stop other work")
}

/// All time except idle time. The fields after the eighth repeat parts of the first two.
fn busy_ticks(stat: &str) -> Option<u64> {
    let fields = stat.strip_prefix("cpu ")?.split_whitespace().take(8);
    let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
    Some(ticks.iter().sum::<u64>() - ticks.get(3)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_with_the_same_name_are_told_apart() {
        let info = "cpu family\t: 26\nmodel name\t: AMD EPYC\nmodel\t\t: 2\n";
        assert_eq!(describe_cpu(info).unwrap(), "AMD EPYC (family 26, model 2)");
        assert_eq!(describe_cpu("CPU part\t: 0xd0c\n"), None);
    }

    #[test]
    fn disk_waits_and_stolen_time_count_as_busy() {
        assert_eq!(busy_ticks("cpu  1 2 4 1000 8 16 32 64 1 2\ncpu0 1"), Some(127));
        assert_eq!(busy_ticks("cpu  1 2"), None);
    }
}
