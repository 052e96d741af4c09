//! `quorate cert`: arguments and output of the certificate commands. `quorate_tls::pki` does the work.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{Args, Subcommand};
use quorate_tls::Error;
use quorate_tls::pki::{Days, Directory, Host, Name, Report, Summary};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::output::{print_line, printable, shell_word};
use crate::time_input;

/// Arguments of `cert`.
#[derive(Debug, Clone, Args)]
pub struct CertArgs {
    /// Directory of the certificates and keys
    #[arg(long, global = true, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,

    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Debug, Clone, Subcommand)]
enum CertCommand {
    /// Create a CA, a certificate for the members and one for the root user
    #[command(
        after_help = "Creates only what is missing, and signs with ca.crt and ca.key if they exist.\n\nExample:\n  \
                            quorate cert init --hosts 10.0.0.1,10.0.0.2,10.0.0.3"
    )]
    Init {
        #[command(flatten)]
        hosts: HostArgs,

        /// Validity of the member and client certificates
        #[arg(long, default_value_t = Days::LEAF, value_parser = time_input::days::<Days>)]
        days: Days,

        /// Validity of the CA
        #[arg(long, default_value_t = Days::CA, value_parser = time_input::days::<Days>, value_name = "DAYS")]
        ca_days: Days,
    },

    /// Create a CA
    Ca {
        /// Validity of the CA
        #[arg(long, default_value_t = Days::CA, value_parser = time_input::days::<Days>)]
        days: Days,
    },

    /// Issue a certificate for a member's client and peer listeners
    #[command(
        mut_arg("hosts", |hosts| hosts.required(true)),
        after_help = "Example:\n  quorate cert member n1 --hosts n1.example.com,10.0.0.1"
    )]
    Member {
        /// Common name, and the name of NAME.crt and NAME.key
        name: String,

        #[command(flatten)]
        hosts: HostArgs,

        /// Validity of the certificate
        #[arg(long, default_value_t = Days::LEAF, value_parser = time_input::days::<Days>)]
        days: Days,
    },

    /// Issue a certificate for a client
    #[command(
        after_help = "With authentication enabled, the certificate logs in as the user NAME. For a user of a named \
                      keyspace, NAME is USER@KEYSPACE.\n\nExamples:\n  quorate cert client app\n  quorate cert client \
                      app@team-a"
    )]
    Client {
        /// Common name, and the name of NAME.crt and NAME.key
        name: String,

        /// Validity of the certificate
        #[arg(long, default_value_t = Days::LEAF, value_parser = time_input::days::<Days>)]
        days: Days,
    },

    /// Renew certificates, keeping their keys, names and usages
    #[command(
        after_help = "Running members load the new files without a restart.\n\nExamples:\n  quorate cert renew\n  \
                            quorate cert renew --within 30\n  quorate cert renew ca"
    )]
    Renew {
        /// Certificates to renew [default: all except the CA]
        #[arg(value_name = "NAME")]
        names: Vec<String>,

        /// New validity, from now [default: 365, and 3650 for the CA]
        #[arg(long, value_parser = time_input::days::<Days>)]
        days: Option<Days>,

        /// Renew only what expires within this many days; fail if the CA does and is not renewed
        #[arg(long, value_parser = time_input::days::<Days>, value_name = "DAYS")]
        within: Option<Days>,
    },

    /// List certificates with their hosts and expiry
    List,
}

#[derive(Debug, Clone, Args)]
struct HostArgs {
    /// DNS names, wildcards and IP addresses that clients and peers connect to, separated by commas
    #[arg(long, value_delimiter = ',')]
    hosts: Vec<String>,

    /// Do not add localhost, 127.0.0.1 and ::1
    #[arg(long)]
    no_loopback: bool,
}

impl HostArgs {
    fn parse(&self) -> Result<Vec<Host>, CliError> {
        let mut hosts = self.hosts.iter().map(|host| parse(host)).collect::<Result<Vec<Host>, _>>()?;
        if !self.no_loopback {
            hosts.extend(Host::loopback());
        }
        Ok(hosts)
    }
}

impl CertArgs {
    /// Runs the command.
    pub fn run(self, context: &Context) -> Result<(), CliError> {
        let unsupported =
            |_| CliError::new(Exit::BadFeature, "cert supports the output formats simple, table and json");
        let as_json = context.wants_json().map_err(unsupported)?;
        let report = self.execute()?;
        if as_json {
            print_line(report.certificates.iter().map(to_json).collect::<Value>())?;
        } else {
            self.print(&report.certificates)?;
        }
        for warning in &report.warnings {
            eprintln!("Warning: {warning}");
        }
        for error in &report.errors {
            eprintln!("Error: {error}");
        }
        if report.errors.is_empty() { Ok(()) } else { Err(CliError::silent(Exit::Error)) }
    }

    fn execute(&self) -> Result<Report, CliError> {
        let directory = Directory::new(&self.dir);
        let report = match &self.command {
            CertCommand::Init { hosts, days, ca_days } => directory.init(&hosts.parse()?, *days, *ca_days),
            CertCommand::Ca { days } => directory.create_ca(*days),
            CertCommand::Member { name, hosts, days } => directory.issue_member(&parse(name)?, &hosts.parse()?, *days),
            CertCommand::Client { name, days } => directory.issue_client(&parse(name)?, *days),
            CertCommand::Renew { names, days, within } => {
                let names = names.iter().map(|name| parse(name)).collect::<Result<Vec<Name>, _>>()?;
                let renew = || directory.renew(&names, *days, *within).map_err(CliError::failed);
                return super::init::renew_everywhere(&self.dir, renew);
            }
            CertCommand::List => directory.list(&super::init::unlinked_certificates(&self.dir)?),
        };
        report.map_err(CliError::failed)
    }

    fn print(&self, certificates: &[Summary]) -> Result<(), CliError> {
        let print_each = |verb: &str| {
            certificates.iter().try_for_each(|certificate| {
                print_line(format_args!("{verb} {}, valid until {}", certificate.path.display(), certificate.not_after))
            })
        };
        match &self.command {
            CertCommand::Init { hosts, .. } => {
                if certificates.is_empty() {
                    print_line("The certificates already exist; nothing changed.")?;
                } else if hosts.hosts.is_empty() && certificates.iter().any(|created| created.name == "member") {
                    eprintln!("Warning: without --hosts, member.crt only covers localhost");
                }
                print_each("Created")?;
                print_flags(&self.dir)
            }
            CertCommand::Ca { .. } | CertCommand::Member { .. } | CertCommand::Client { .. } => print_each("Created"),
            // A scheduled run with nothing to do prints nothing, so cron sends no mail.
            CertCommand::Renew { within: None, .. } if certificates.is_empty() => print_line("Nothing was renewed."),
            CertCommand::Renew { .. } => print_each("Renewed"),
            CertCommand::List => print_table(certificates),
        }
    }
}

fn parse<T: FromStr<Err = Error>>(text: &str) -> Result<T, CliError> {
    text.parse().map_err(|error: Error| CliError::usage(error))
}

fn print_flags(dir: &Path) -> Result<(), CliError> {
    let [ca, member_cert, member_key, client_cert, client_key] =
        ["ca.crt", "member.crt", "member.key", "client.crt", "client.key"].map(|file| shell_word(dir.join(file)));
    print_line(format_args!(
        "
Server flags, for https:// client and peer URLs:
  --cert-file={member_cert} --key-file={member_key} \\
  --trusted-ca-file={ca} --client-cert-auth \\
  --peer-cert-file={member_cert} --peer-key-file={member_key} \\
  --peer-trusted-ca-file={ca} --peer-client-cert-auth --peer-cert-allowed-cn=member

Client flags, for quorate and etcdctl:
  --cacert={ca} --cert={client_cert} --key={client_key}

Members need only ca.crt, member.crt and member.key. Keep ca.key off them."
    ))
}

fn status(certificate: &Summary) -> &str {
    certificate.problem.as_deref().unwrap_or("valid")
}

fn print_table(certificates: &[Summary]) -> Result<(), CliError> {
    let mut rows = vec![["NAME", "KIND", "COMMON NAME", "EXPIRES", "DAYS LEFT", "STATUS", "HOSTS"].map(String::from)];
    rows.extend(certificates.iter().map(|certificate| {
        [
            certificate.name.clone(),
            certificate.kind.to_string(),
            certificate.common_name.clone().unwrap_or_default(),
            certificate.not_after.to_string(),
            certificate.not_after.days_from_now().to_string(),
            status(certificate).to_owned(),
            certificate.hosts.join(","),
        ]
        .map(|cell| printable(&cell))
    }));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths: [usize; 7] = std::array::from_fn(width);
    rows.iter().try_for_each(|row| {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        print_line(cells.join("  ").trim_end())
    })
}

fn to_json(certificate: &Summary) -> Value {
    json!({
        "name": certificate.name,
        "file": certificate.path.to_string_lossy(),
        "kind": certificate.kind.to_string(),
        "common_name": certificate.common_name,
        "hosts": certificate.hosts,
        "not_before": certificate.not_before.to_string(),
        "not_after": certificate.not_after.to_string(),
        "days_left": certificate.not_after.days_from_now(),
        "status": status(certificate),
    })
}
