//! State shared by all commands: the global options and the clients built from them.
//!
//! The named clusters of `quorate context` are in [`saved_contexts`](crate::saved_contexts).

use std::sync::OnceLock;
use std::time::Duration;

use quorate_client::{Client, ConnectOptions, Endpoint, TlsOptions};
use quorate_interop::srv::Records;
use quorate_proto::etcdserverpb::StatusRequest;

use crate::error::{CliError, Exit};
use crate::go_compat;
use crate::input::prompt_password;
use crate::options::{GlobalOptions, from_environment};
use crate::output::{Format, Printer, Reply};

/// Where the endpoints of an invocation come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EndpointSource {
    /// The default of `--endpoints`.
    Default,
    /// A flag or a variable, which may also ask for SRV discovery.
    Given,
    /// The saved context of this name.
    Context(String),
}

/// The global options of one invocation, and the means to connect and print with them.
#[derive(Debug, Clone)]
pub struct Context {
    /// The options as parsed.
    pub options: GlobalOptions,
    /// Whether the user set `--command-timeout`. Otherwise long-running commands ignore it; see
    /// [`long_timeout`](Self::long_timeout).
    pub has_explicit_timeout: bool,
    /// Where [`GlobalOptions::endpoints`] come from.
    pub endpoint_source: EndpointSource,
    /// The command's name and its key, if it takes one, for hints.
    pub keyed_command: Option<(String, Vec<u8>)>,
    /// The long names of the global options on the command line.
    flags: Vec<String>,
    /// Cached so that the user is prompted once, however many clients authenticate.
    prompted_password: OnceLock<String>,
    /// See [`for_outages`](Self::for_outages).
    is_for_outages: bool,
    /// See [`ignore_inherited_cluster`](Self::ignore_inherited_cluster).
    ignores_variables: bool,
}

/// Default timeout of commands that read or rewrite a member's whole database; effectively unlimited.
const LONG_TIMEOUT: Duration = Duration::from_hours(24);

/// What grpc-go uses when the keepalive timeout is zero.
const GRPC_PING_TIMEOUT: Duration = Duration::from_secs(20);

impl Context {
    /// Creates a context from parsed options.
    pub fn new(options: GlobalOptions, has_explicit_timeout: bool) -> Self {
        Context {
            options,
            has_explicit_timeout,
            endpoint_source: EndpointSource::Given,
            keyed_command: None,
            flags: Vec::new(),
            prompted_password: OnceLock::new(),
            is_for_outages: false,
            ignores_variables: false,
        }
    }

    /// Creates the context of a command line that has the global options with these long names.
    pub fn from_command_line(options: GlobalOptions, flags: Vec<String>) -> Self {
        let mut context = Context { flags, ..Context::new(options, false) };
        context.has_explicit_timeout = context.has_flag("command-timeout");
        if context.has_flag("endpoints") && !context.has_flag("discovery-srv") {
            context.options.discovery_srv = None;
        }
        if !context.is_given("endpoints") && !context.uses_discovery() {
            context.endpoint_source = EndpointSource::Default;
        }
        context
    }

    /// Whether the global option `--LONG` is on the command line.
    pub fn has_flag(&self, long: &str) -> bool {
        self.flags.iter().any(|flag| flag == long)
    }

    /// Whether the global option `--LONG` is on the command line or in the environment.
    pub(crate) fn is_given(&self, long: &str) -> bool {
        self.has_flag(long)
            || !self.ignores_variables && from_environment(long, |name| std::env::var_os(name)).is_some()
    }

    /// Forgets the variables that describe a cluster other than the one on the command line, so that its credentials
    /// and its keyspace are not used with this one.
    pub(crate) fn ignore_inherited_cluster(&mut self) {
        self.ignores_variables = true;
        let is_typed = |long: &str| self.flags.iter().any(|flag| flag == long);
        let options = &mut self.options;
        if options.keyspace.is_some() && !is_typed("keyspace") {
            eprintln!("Warning: the keyspace in the environment is ignored, because --context names another cluster");
        }
        options.insecure_skip_tls_verify &= is_typed("insecure-skip-tls-verify");
        options.insecure_transport |= !is_typed("insecure-transport");
        for (long, value) in [
            ("discovery-srv", &mut options.discovery_srv),
            ("keyspace", &mut options.keyspace),
            ("user", &mut options.user),
            ("password", &mut options.password),
            ("cacert", &mut options.cacert),
            ("cert", &mut options.cert),
            ("key", &mut options.key),
        ] {
            value.take_if(|_| !is_typed(long));
        }
    }

    /// Whether the endpoints come from SRV records.
    pub fn uses_discovery(&self) -> bool {
        self.options.discovery_srv.as_ref().is_some_and(|domain| !domain.is_empty())
    }

    /// Whether a flag or a variable lists the endpoints, as opposed to a saved context or SRV records.
    pub fn has_listed_endpoints(&self) -> bool {
        self.is_given("endpoints") && !self.uses_discovery()
    }

    /// Whether to print JSON, for a command whose only other output is text with tables.
    pub(crate) fn wants_json(&self) -> Result<bool, CliError> {
        match self.options.write_out {
            Format::Json => Ok(true),
            Format::Simple | Format::Table => Ok(false),
            Format::Fields | Format::Protobuf => {
                Err(CliError::new(Exit::BadFeature, "--write-out must be simple, json or table"))
            }
        }
    }

    /// Whether to print JSON, for a command whose only other output is text without tables.
    pub(crate) fn wants_json_or_simple(&self) -> Result<bool, CliError> {
        let is_json = self.wants_json().ok().filter(|_| self.options.write_out != Format::Table);
        is_json.ok_or_else(|| CliError::new(Exit::BadFeature, "--write-out must be simple or json"))
    }

    /// The selected keyspace, unless it is the default one.
    pub fn named_keyspace(&self) -> Option<&str> {
        self.options.keyspace.as_deref().filter(|name| !matches!(*name, "" | "default"))
    }

    /// The same context with no keyspace selected, for commands that manage keyspaces.
    pub fn without_keyspace(&self) -> Self {
        Context { options: GlobalOptions { keyspace: None, ..self.options.clone() }, ..self.clone() }
    }

    /// The same context, for commands that must work without a quorum. See [`ConnectOptions::for_outages`].
    pub fn for_outages(&self) -> Self {
        Context { is_for_outages: true, ..self.clone() }
    }

    /// The timeout for long-running commands.
    pub fn long_timeout(&self) -> Duration {
        if self.has_explicit_timeout { self.options.command_timeout } else { LONG_TIMEOUT }
    }

    /// Returns `client` with the long timeout, after checking that a member responds within the normal one. Without the
    /// check, an unreachable cluster would hang the command.
    pub async fn long_running_client(&self, client: &Client) -> Result<Client, quorate_client::Error> {
        client.maintenance().status(StatusRequest {}).await?;
        Ok(client.with_timeout(self.long_timeout()))
    }

    /// A client for all endpoints.
    pub async fn client(&self) -> Result<Client, CliError> {
        self.client_for(&self.endpoints().await?).await
    }

    /// The members' client addresses: from SRV records if `--discovery-srv` is set, otherwise from `--endpoints`.
    pub async fn endpoints(&self) -> Result<Vec<String>, CliError> {
        let options = &self.options;
        let Some(domain) = options.discovery_srv.as_deref().filter(|domain| !domain.is_empty()) else {
            return Ok(self.configured_endpoints());
        };
        let records = Records {
            domain,
            service_name: options.discovery_srv_name.as_deref().unwrap_or_default(),
            server: options.discovery_srv_server.as_deref().unwrap_or_default(),
        };
        let mut found = records.clients().await.map_err(CliError::usage)?;
        if !options.insecure_discovery {
            found.retain(|url| {
                let secure = needs_tls(url);
                if !secure {
                    eprintln!("ignoring discovered insecure endpoint {url:?}");
                }
                secure
            });
        }
        Ok(if found.is_empty() { self.configured_endpoints() } else { found })
    }

    /// `--endpoints` without empty entries, which generated lists often contain and etcdctl tolerates.
    fn configured_endpoints(&self) -> Vec<String> {
        let given = &self.options.endpoints;
        let non_empty: Vec<String> = given.iter().filter(|endpoint| !endpoint.trim().is_empty()).cloned().collect();
        // If all entries are empty, let the client report the error.
        if non_empty.is_empty() { given.clone() } else { non_empty }
    }

    /// A client for the given endpoints.
    pub async fn client_for(&self, endpoints: &[String]) -> Result<Client, CliError> {
        let options = self.connect_options(endpoints)?;
        Client::connect(endpoints, options).await.map_err(|error| CliError::connection(&error))
    }

    /// Connection options for the given endpoints. Prompts for the password if needed.
    pub fn connect_options(&self, endpoints: &[String]) -> Result<ConnectOptions, CliError> {
        let options = &self.options;
        let ping_interval = options.keepalive_time.max(Duration::from_secs(10));
        let ping_timeout =
            if options.keepalive_timeout.is_zero() { GRPC_PING_TIMEOUT } else { options.keepalive_timeout };
        // As in etcdctl, 0 leaves only the command timeout.
        let dial_timeout = if options.dial_timeout.is_zero() { options.command_timeout } else { options.dial_timeout };
        let mut connect = ConnectOptions::new()
            .timeout(options.command_timeout)
            .connect_timeout(dial_timeout)
            .ping(ping_interval, ping_timeout)
            .for_outages(self.is_for_outages)
            .keyspace(options.keyspace.clone().unwrap_or_default())
            // As in etcdctl, requests go only to the given endpoints.
            .direct(false);
        if let Some((name, password)) = self.credentials()? {
            connect = connect.user(name, password);
        }
        if let Some(tls) = self.tls(endpoints)? {
            connect = connect.tls(tls);
        }
        Ok(connect)
    }

    /// The printer for the selected output format.
    pub fn printer(&self) -> Printer {
        Printer { format: self.options.write_out, hex: self.options.hex, values_only: false }
    }

    /// Prints a response.
    pub fn print(&self, reply: Reply<'_>) -> Result<(), CliError> {
        self.printer().print(reply)
    }

    /// TLS options, if a flag or an endpoint's scheme requires TLS. As in etcdctl, `--insecure-skip-tls-verify` alone
    /// does not enable it.
    pub(crate) fn tls(&self, endpoints: &[String]) -> Result<Option<TlsOptions>, CliError> {
        let options = &self.options;
        let mut tls = TlsOptions::new();
        match (&options.cert, &options.key) {
            (Some(cert), Some(key)) => tls = tls.identity(cert, key),
            (None, None) => {}
            (Some(_), None) => return Err(CliError::usage("--cert requires --key")),
            (None, Some(_)) => return Err(CliError::usage("--key requires --cert")),
        }
        if let Some(ca) = &options.cacert {
            tls = tls.ca_file(ca);
        }
        // DNS responses can be forged, so a certificate for a discovered host name proves nothing.
        if let Some(domain) = &options.discovery_srv
            && !domain.is_empty()
            && !options.insecure_discovery
        {
            tls = tls.server_name(domain);
        }
        if options.insecure_skip_tls_verify {
            tls = tls.dangerously_accept_any_certificate();
        }
        let is_requested = options.cert.is_some() || options.cacert.is_some() || !options.insecure_transport;
        let is_needed = endpoints.iter().any(|endpoint| needs_tls(endpoint));
        Ok((is_requested || is_needed).then_some(tls))
    }

    /// The `--user` value. As in etcdctl, an empty value means no authentication.
    pub(crate) fn user(&self) -> Option<&str> {
        self.options.user.as_deref().filter(|user| !user.is_empty())
    }

    /// The user's name and password, if there is a user. Prompts for the password if needed.
    pub fn credentials(&self) -> Result<Option<(String, String)>, CliError> {
        let Some(user) = self.user() else { return Ok(None) };
        let password = self.options.password.as_deref().filter(|password| !password.is_empty());
        Ok(Some(match (password, user.split_once(':')) {
            (Some(password), _) => (user.to_owned(), password.to_owned()),
            (None, Some((name, password))) => (name.to_owned(), password.to_owned()),
            (None, None) => (user.to_owned(), self.prompted_password()?),
        }))
    }

    fn prompted_password(&self) -> Result<String, CliError> {
        if let Some(password) = self.prompted_password.get() {
            return Ok(password.clone());
        }
        let password = prompt_password("Password: ")?;
        Ok(self.prompted_password.get_or_init(|| password).clone())
    }

    /// Prints the effective options in environment variable form.
    pub fn print_options(&self) {
        let GlobalOptions { endpoints, write_out, hex, user, .. } = &self.options;
        let durations = [
            ("COMMAND_TIMEOUT", self.options.command_timeout),
            ("DIAL_TIMEOUT", self.options.dial_timeout),
            ("KEEPALIVE_TIME", self.options.keepalive_time),
            ("KEEPALIVE_TIMEOUT", self.options.keepalive_timeout),
        ];
        eprintln!("QUORATE_ENDPOINTS={}", endpoints.join(","));
        eprintln!("QUORATE_KEYSPACE={}", self.options.keyspace.as_deref().unwrap_or_default());
        durations.iter().for_each(|(name, value)| eprintln!("QUORATE_{name}={}", go_compat::duration(*value)));
        let files = [("CACERT", &self.options.cacert), ("CERT", &self.options.cert), ("KEY", &self.options.key)];
        files.iter().for_each(|(name, file)| eprintln!("QUORATE_{name}={}", file.as_deref().unwrap_or_default()));
        eprintln!("QUORATE_INSECURE_TRANSPORT={}", self.options.insecure_transport);
        eprintln!("QUORATE_INSECURE_SKIP_TLS_VERIFY={}", self.options.insecure_skip_tls_verify);
        eprintln!("QUORATE_HEX={hex}");
        eprintln!("QUORATE_WRITE_OUT={}", format!("{write_out:?}").to_lowercase());
        // The password stays out of logs.
        let name = user.as_deref().map(|user| user.split_once(':').map_or(user, |(name, _)| name));
        eprintln!("QUORATE_USER={}", name.unwrap_or_default());
    }
}

fn needs_tls(endpoint: &str) -> bool {
    Endpoint::parse_client(endpoint, false).is_ok_and(|endpoint| endpoint.is_tls())
}
