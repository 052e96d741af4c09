//! `check health`: a monitoring plugin. Every outcome is one report on standard output and an exit code from 0 to 3.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate_client::health::{Levels, Observation, Scope, Severity, Thresholds, evaluate};
use quorate_client::{Client, Error};

use super::health_output as output;
use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat;
use crate::output::{Format, print_line};
use crate::time_input;

const WARNING: Exit = Exit::Plugin(1);
const CRITICAL: Exit = Exit::Plugin(2);
const UNKNOWN: Exit = Exit::Plugin(3);

/// Arguments of `check health`.
#[derive(Debug, Clone, Default, Args)]
pub struct HealthArgs {
    /// Check the disks and certificates of all members, not only those in --endpoints
    #[arg(long)]
    cluster: bool,

    /// Warn if a member is more than this many entries behind [default: 1000]
    #[arg(long, value_name = "ENTRIES")]
    warning_lag: Option<u64>,
    /// Report CRITICAL if a member is more than this many entries behind [default: 10000]
    #[arg(long, value_name = "ENTRIES")]
    critical_lag: Option<u64>,

    /// Warn if disk or quota usage is above this percentage [default: 80]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    warning_disk: Option<f64>,
    /// Report CRITICAL if disk or quota usage is above this percentage [default: 90]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    critical_disk: Option<f64>,

    /// Warn if the 99th percentile of the last minute's fsyncs is above this [default: 500ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_latency)]
    warning_fsync: Option<Duration>,
    /// Report CRITICAL if that fsync latency is above this [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse_latency)]
    critical_fsync: Option<Duration>,

    /// Warn if a certificate has fewer than this many days left [default: 30]
    #[arg(long, value_name = "DAYS", value_parser = time_input::days::<u32>)]
    warning_cert: Option<u32>,
    /// Report CRITICAL if a certificate has fewer than this many days left [default: 7]
    #[arg(long, value_name = "DAYS", value_parser = time_input::days::<u32>)]
    critical_cert: Option<u32>,

    /// Warn if a write older than this is not in the continuous backup [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_latency)]
    warning_backup: Option<Duration>,
    /// Report CRITICAL if a write older than this is not in the continuous backup [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = parse_latency)]
    critical_backup: Option<Duration>,
}

fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let percent = text.trim_suffix('%').parse().ok();
    percent.filter(|percent| (0.0..=100.0).contains(percent)).ok_or("expected a percentage from 0 to 100")
}

fn parse_latency(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') {
        return Err("expected a duration that is not negative".into());
    }
    go_compat::parse_duration(text).map_err(|error| error.to_string())
}

/// Combines the flags of one measurement with its defaults. A default yields to a flag that contradicts it.
fn levels<T: Copy + PartialOrd>(
    name: &str,
    (warning, critical): (Option<T>, Option<T>),
    defaults: Levels<T>,
) -> Result<Levels<T>, String> {
    let levels = Levels::new(warning.unwrap_or(defaults.warning), critical.unwrap_or(defaults.critical));
    let higher_is_worse = defaults.warning < defaults.critical;
    let is_reversed = if higher_is_worse { levels.warning > levels.critical } else { levels.warning < levels.critical };
    match (warning, critical) {
        (Some(only), None) | (None, Some(only)) if is_reversed => Ok(Levels::new(only, only)),
        _ if is_reversed => {
            let relation = if higher_is_worse { "above" } else { "below" };
            Err(format!("--warning-{name} must not be {relation} --critical-{name}"))
        }
        _ => Ok(levels),
    }
}

impl HealthArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.options.write_out == Format::Json;
        let (text, exit) = match self.check(context).await {
            Ok((observation, thresholds)) => {
                let assessment = evaluate(&observation, &thresholds);
                let text = if is_json {
                    output::json(&assessment, &observation)
                } else {
                    output::nagios(&assessment, &thresholds)
                };
                let exit = match assessment.severity {
                    Severity::Ok => None,
                    Severity::Warning => Some(WARNING),
                    _ => Some(CRITICAL),
                };
                (text, exit)
            }
            Err(reason) if is_json => (output::json_unknown(&reason), Some(UNKNOWN)),
            Err(reason) => (output::nagios_unknown(&reason), Some(UNKNOWN)),
        };
        print_line(text).map_err(|error| CliError { exit: UNKNOWN, ..error })?;
        exit.map_or(Ok(()), |exit| Err(CliError::silent(exit)))
    }

    /// Fails if the check itself cannot run, in which case the state of the cluster is unknown.
    async fn check(&self, context: &Context) -> Result<(Observation, Thresholds), String> {
        if !matches!(context.options.write_out, Format::Simple | Format::Json) {
            return Err("--write-out must be simple or json".into());
        }
        let timeout = context.options.command_timeout;
        if timeout.is_zero() {
            return Err("--command-timeout must be greater than 0".into());
        }
        let thresholds = self.thresholds()?;
        let message = |error: CliError| error.message.unwrap_or_default();
        let endpoints = tokio::time::timeout(timeout, context.endpoints()).await;
        let endpoints = endpoints.map_err(|_| "the DNS lookup for --discovery-srv timed out")?.map_err(message)?;
        let options = context.connect_options(&endpoints).map_err(message)?.for_outages(true);
        let scope = if self.cluster { Scope::Cluster } else { Scope::Endpoints };
        let observed = async { Client::connect(&endpoints, options).await?.observe_health(scope).await };
        match observed.await {
            Ok(observation) => Ok((observation, thresholds)),
            Err(error @ Error::InvalidArgument(_)) => Err(error.to_string()),
            Err(error @ Error::Rejected { .. }) => {
                let advice = match context.named_keyspace() {
                    Some(_) => "Check --keyspace, and that --user or --cert is for one of its users (USER@KEYSPACE)",
                    None => "Check --user, or --cert and --key",
                };
                Err(format!("the cluster rejected the check: {error}. {advice}"))
            }
            // A login to a named keyspace needs its quorum.
            Err(error) => Ok((Observation::unavailable(format!("cannot log in: {error}")), thresholds)),
        }
    }

    fn thresholds(&self) -> Result<Thresholds, String> {
        let mut limits = Thresholds::default();
        limits.lag_entries = levels("lag", (self.warning_lag, self.critical_lag), limits.lag_entries)?;
        limits.disk_percent = levels("disk", (self.warning_disk, self.critical_disk), limits.disk_percent)?;
        limits.fsync = levels("fsync", (self.warning_fsync, self.critical_fsync), limits.fsync)?;
        limits.certificate_days = levels("cert", (self.warning_cert, self.critical_cert), limits.certificate_days)?;
        limits.backup_lag = levels("backup", (self.warning_backup, self.critical_backup), limits.backup_lag)?;
        Ok(limits)
    }
}

/// Reports an error that occurred before the check could start.
pub fn cannot_run(error: CliError, context: &Context) -> CliError {
    let reason = error.message.unwrap_or_default();
    let is_json = context.options.write_out == Format::Json;
    // The exit code is the same even if the write fails.
    let _ = print_line(if is_json { output::json_unknown(&reason) } else { output::nagios_unknown(&reason) });
    CliError::silent(UNKNOWN)
}

/// Reports a command line of `check health` that does not parse. The usual exit code, 1, would mean WARNING.
pub fn usage_error(error: &clap::Error) -> ExitCode {
    let text = error.to_string();
    let reason = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
    // The exit code is the same even if the write fails.
    let _ = print_line(output::nagios_unknown(reason));
    UNKNOWN.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_flag_moves_the_default_that_contradicts_it() {
        let rising = Levels::new(80, 90);
        let falling = Levels::new(30, 7);
        for (flags, defaults, expected) in [
            ((None, None), rising, Ok((80, 90))),
            ((Some(50), None), rising, Ok((50, 90))),
            ((Some(95), None), rising, Ok((95, 95))),
            ((None, Some(10)), rising, Ok((10, 10))),
            ((Some(2), Some(1)), rising, Err("--warning-x must not be above --critical-x")),
            ((Some(90), None), falling, Ok((90, 7))),
            ((None, Some(60)), falling, Ok((60, 60))),
            ((Some(1), Some(2)), falling, Err("--warning-x must not be below --critical-x")),
        ] {
            let actual = levels("x", flags, defaults).map(|levels| (levels.warning, levels.critical));
            assert_eq!(actual, expected.map_err(str::to_owned), "{flags:?}");
        }
    }
}
