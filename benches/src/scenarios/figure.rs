//! One named result of a scenario, with its unit.

use std::fmt;
use std::time::Duration;

/// The unit of memory and disk usage.
pub const MIB: &str = "MiB";

/// A measured value.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    /// Unique within its scenario.
    pub name: String,
    /// Empty for counts and ratios.
    pub unit: &'static str,
    pub value: f64,
}

impl Figure {
    pub fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Figure {
        Figure { name: name.into(), unit, value }
    }

    pub fn time(name: impl Into<String>, time: Duration) -> Figure {
        Figure::new(name, time.as_secs_f64() * 1e3, "ms")
    }

    pub fn size(name: impl Into<String>, bytes: u64) -> Figure {
        Figure::new(name, bytes as f64 / f64::from(1 << 20), MIB)
    }

    pub fn count(name: impl Into<String>, count: u64) -> Figure {
        Figure::new(name, count as f64, "")
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {} {}", self.name, rounded(self.value), self.unit).trim_end())
    }
}

/// Formats a value with about three significant digits, and a whole number without decimals.
pub fn rounded(value: f64) -> String {
    let decimals = if value.fract() == 0.0 { 0.0 } else { (2.0 - value.abs().log10().floor()).clamp(0.0, 3.0) };
    format!("{value:.*}", decimals as usize)
}
