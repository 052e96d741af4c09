//! The error type for starting and running a server.

/// Why the server failed to start or stopped unexpectedly. `Display` gives the cause and, where possible, the fix.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The arguments do not parse, or they request help or the version. clap provides the text and the exit code.
    #[error("{0}")]
    Usage(clap::Error),
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// A listen address cannot be bound.
    #[error("cannot listen on {url}: {} (--{flag})", quorate_node::urls::listen_error_message(source))]
    Listen {
        /// The flag that set the address.
        flag: &'static str,
        /// The address.
        url: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The runtime or the signal handlers could not be set up.
    #[error("cannot set up the process: {0}")]
    Process(std::io::Error),
    /// The node failed to start or stopped unexpectedly. A setting that does not fit the data directory or the cluster is
    /// its [`InvalidConfig`](quorate_node::Error::InvalidConfig).
    #[error("{0}")]
    Node(quorate_node::Error),
}

/// The reason that a removed autopilot member does not rejoin.
const RETIRED: &str = "an operator has permanently removed this member from the cluster; empty its data directory to \
    let it join again";

impl From<quorate_node::Error> for StartError {
    fn from(error: quorate_node::Error) -> Self {
        Self::Node(error)
    }
}

impl StartError {
    pub(crate) fn retired() -> Self {
        Self::Node(quorate_node::Error::Removed(RETIRED.to_owned()))
    }

    /// A removed autopilot member that needs a new process to rejoin. Its service manager must restart it.
    pub(crate) fn must_rejoin() -> Self {
        Self::Process(std::io::Error::other("this member was removed, and needs a restart to rejoin"))
    }

    pub(crate) fn config(text: impl Into<String>) -> Self {
        Self::Config(text.into())
    }

    /// The process exit code for this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            // 0 for `--help` and `--version`.
            Self::Usage(error) => u8::try_from(error.exit_code()).unwrap_or(2),
            Self::Config(_) => 2,
            // A distinct code lets a service manager skip a pointless restart.
            Self::Node(quorate_node::Error::Removed(_)) => 3,
            Self::Listen { .. } | Self::Process(_) | Self::Node(_) => 1,
        }
    }
}
