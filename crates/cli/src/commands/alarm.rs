//! `alarm list` and `alarm disarm`.

use clap::{Args, Subcommand};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::*;

use crate::context::Context;
use crate::error::CliError;
use crate::output::Reply;

/// Subcommands of `alarm`.
#[derive(Debug, Clone, Subcommand)]
pub enum AlarmCommand {
    /// List active alarms
    #[command(after_help = "Example:\n  quorate alarm list")]
    List(NoArgs),
    /// Disarm all alarms
    #[command(after_help = "Example:\n  quorate alarm disarm")]
    Disarm(NoArgs),
}

/// Collects unexpected arguments, so that the command can reject them with etcdctl's message.
#[derive(Debug, Clone, Default, Args)]
pub struct NoArgs {
    #[arg(hide = true)]
    unexpected: Vec<String>,
}

impl NoArgs {
    fn check(&self, command: &str) -> Result<(), CliError> {
        match self.unexpected.is_empty() {
            true => Ok(()),
            false => Err(CliError::usage(format!("{command} command accepts no arguments"))),
        }
    }
}

impl AlarmCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let request = |action: AlarmAction, alarm: &AlarmMember| AlarmRequest {
            action: action.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let all = request(AlarmAction::Get, &AlarmMember::default());
        match self {
            AlarmCommand::List(args) => {
                args.check("alarm list")?;
                let response = context.client().await?.maintenance().alarm(all).await?;
                context.print(Reply::Alarm(&response))
            }
            AlarmCommand::Disarm(args) => {
                args.check("alarm disarm")?;
                let maintenance = context.client().await?.maintenance();
                let armed = maintenance.alarm(all).await?;
                let mut disarmed = AlarmResponse::default();
                for alarm in &armed.alarms {
                    let response = maintenance.alarm(request(AlarmAction::Deactivate, alarm)).await?;
                    disarmed.alarms.extend(response.alarms);
                }
                context.print(Reply::Alarm(&disarmed))
            }
        }
    }
}
