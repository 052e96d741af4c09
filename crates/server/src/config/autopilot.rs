//! The autopilot flags, and the defaults that let every member start with the same options.

use super::settings::Settings;
use super::urls;
use crate::error::StartError;
use quorate_endpoint::Endpoint;
use quorate_node::Autopilot;
use quorate_os::host_name;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

const TOKEN_BYTES_MAX: usize = 4096;

/// Reads the flags. With `--join`, also fills in this member's name and URLs where they are not set.
pub fn read(settings: &mut Settings) -> Result<Option<Autopilot>, StartError> {
    let is_given = |name: &&str| settings.is_set(name) && !settings.text(name).is_empty();
    let mut autopilot = Autopilot::new(urls::advertise(settings, "join")?);
    if autopilot.join.is_empty() {
        // An empty variable in a template must not quietly start a separate one-member cluster.
        return match ["cluster-size", "join-token", "join-token-file", "dead-member-timeout"].into_iter().find(is_given)
        {
            Some(name) if differs_from_default(settings, name) || settings.is_set("join") => {
                Err(StartError::config(format!("--{name} needs --join")))
            }
            _ => Ok(None),
        };
    }
    if let Some(name) = ["initial-cluster", "discovery-srv", "discovery-endpoints"].into_iter().find(is_given) {
        return Err(StartError::config(format!("--join cannot be combined with --{name}")));
    }
    autopilot.cluster_size = settings.integer("cluster-size")?;
    autopilot.dead_member_timeout = settings.duration("dead-member-timeout")?;
    autopilot.join_token = read_token(settings)?;
    if autopilot.cluster_size.is_multiple_of(2) {
        let size = autopilot.cluster_size;
        settings.warnings.push(format!("--cluster-size={size} tolerates no more failures than one voter fewer"));
    }
    fill_in_defaults(settings, &autopilot.join)?;
    Ok(Some(autopilot))
}

/// `config dump` writes every flag, and its output must stay a valid configuration file.
fn differs_from_default(settings: &Settings, name: &str) -> bool {
    !settings.is_from_file() || settings.text(name) != Settings::default().text(name)
}

fn read_token(settings: &Settings) -> Result<Option<String>, StartError> {
    match (settings.text("join-token").trim(), settings.text("join-token-file")) {
        ("", "") => Ok(None),
        (token, "") => Ok(Some(token.to_owned())),
        ("", path) => read_token_file(path)
            .map(Some)
            .map_err(|why| StartError::config(format!("--join-token-file: {path}: {why}"))),
        _ => Err(StartError::config("--join-token cannot be combined with --join-token-file")),
    }
}

fn read_token_file(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(TOKEN_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > TOKEN_BYTES_MAX {
        return Err(format!("the file is larger than {TOKEN_BYTES_MAX} bytes"));
    }
    let text =
        super::yaml::decode(&bytes).map_err(|_| "the token must be text; create one with `openssl rand -hex 32`")?;
    Some(text.trim().to_owned()).filter(|token| !token.is_empty()).ok_or_else(|| "the file is empty".to_owned())
}

fn fill_in_defaults(settings: &mut Settings, join: &[String]) -> Result<(), StartError> {
    let join: Vec<Endpoint> = join.iter().filter_map(|url| Endpoint::parse_url(url).ok()).collect();
    if !settings.is_set("name")
        && let Some(name) = host_name()
    {
        // The data directory must not follow the host name, which changes when a container is replaced.
        let data_dir = settings.text("data-dir").replace("${name}", settings.text("name"));
        if !settings.is_set("data-dir") {
            settings.set_flag("data-dir", &data_dir)?;
        }
        settings.set_flag("name", &name)?;
    }
    if !settings.is_set("listen-peer-urls")
        && let Some(Endpoint::Tcp { port, tls, .. }) = join.iter().find(|endpoint| !endpoint.is_local())
    {
        let any = Endpoint::Tcp { host: Ipv4Addr::UNSPECIFIED.to_string(), port: *port, tls: *tls };
        settings.set_flag("listen-peer-urls", &any.to_string())?;
    }
    for (advertise, listen) in
        [("initial-advertise-peer-urls", "listen-peer-urls"), ("advertise-client-urls", "listen-client-urls")]
    {
        if !settings.is_set(advertise) {
            let urls = reachable_urls(settings, listen, &join)
                .map_err(|why| StartError::config(format!("--{advertise}: {why}")))?;
            settings.set_flag(advertise, &urls.join(","))?;
        }
    }
    Ok(())
}

/// The URLs in a listen flag that other hosts can dial, or all of them if there are only local ones.
fn reachable_urls(settings: &Settings, listen: &'static str, join: &[Endpoint]) -> Result<Vec<String>, String> {
    // Reading the listen flag itself reports a malformed URL.
    let mut endpoints: Vec<_> = settings.list(listen).iter().filter_map(|url| Endpoint::parse_url(url).ok()).collect();
    if endpoints.iter().any(|endpoint| !endpoint.is_local()) {
        endpoints.retain(|endpoint| !endpoint.is_local());
    }
    for endpoint in endpoints.iter_mut().filter(|endpoint| endpoint.ip().is_some_and(|ip| ip.is_unspecified())) {
        if let Endpoint::Tcp { host, .. } = endpoint {
            let unknown = "cannot determine this host's address from --join or from its host name; set the flag";
            *host = own_address(join).ok_or(unknown)?.to_string();
        }
    }
    Ok(endpoints.iter().map(Endpoint::to_string).collect())
}

/// The source address of the route to the join URLs. If none of them resolves yet, the address of this host's name.
fn own_address(join: &[Endpoint]) -> Option<IpAddr> {
    let source = |target: SocketAddr| {
        let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // Connecting a UDP socket only looks up the route.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let best = |addresses: Vec<IpAddr>| addresses.into_iter().min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()));
    let targets = join.iter().flat_map(|endpoint| endpoint.resolve_blocking().unwrap_or_default());
    best(targets.filter_map(source).collect()).or_else(|| {
        let own = (host_name()?, 0).to_socket_addrs().ok()?;
        best(own.map(|address| address.ip()).filter(|ip| !ip.is_loopback()).collect())
    })
}

#[cfg(test)]
mod tests {
    use crate::config::ServerConfig;
    use crate::error::StartError;

    fn parse(args: &str) -> Result<ServerConfig, StartError> {
        ServerConfig::parse(args.split_whitespace().map(Into::into), [])
    }

    #[test]
    fn advertised_urls_follow_the_listeners() {
        let listen = "--listen-peer-urls=http://0.0.0.0:7 --listen-client-urls=http://127.0.0.5:8";
        let config = parse(&format!("--join=http://127.0.0.1:7 --join-token=t {listen}")).unwrap();
        assert_eq!(config.node.initial_advertise_peer_urls, ["http://127.0.0.1:7"]);
        assert_eq!(config.node.advertise_client_urls, ["http://127.0.0.5:8"]);
        assert_eq!(Some(config.node.name), super::host_name());
        assert_eq!(config.node.data_dir.to_str(), Some("default.etcd"));
    }

    #[test]
    fn unsafe_and_contradictory_flags_are_rejected() {
        for (args, expected) in [
            ("--join=http://127.0.0.1:1 --listen-peer-urls=http://0.0.0.0:1", "could join the cluster"),
            (
                "--join=https://127.0.0.1:1 --listen-peer-urls=https://0.0.0.0:1 --peer-auto-tls",
                "could join the cluster",
            ),
            ("--join=http://127.0.0.1:1 --initial-cluster=a=http://a:1", "cannot be combined with --initial-cluster"),
            ("--join=http://127.0.0.1:1 --cluster-size=0", "--cluster-size must be between 1 and 15"),
            ("--join=http://127.0.0.1:1 --join-token-file=/dev/null", "the file is empty"),
            ("--join=http://127.0.0.1:1 --join-token-file=/dev/zero", "larger than 4096 bytes"),
            ("--join=127.0.0.1:1", "the scheme is missing"),
            ("--join=http://127.0.0.1:0", "cannot be dialed"),
            ("--join= --cluster-size=3", "--cluster-size needs --join"),
            ("--cluster-size=3", "--cluster-size needs --join"),
        ] {
            let error = parse(args).unwrap_err().to_string();
            assert!(error.contains(expected), "{args}: {error}");
        }
    }

    #[test]
    fn a_token_file_is_read_as_editors_save_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"ab"[..], b"ab\n", b"\xef\xbb\xbfab\r\n", b"\xff\xfea\0b\0\r\0\n\0"] {
            std::fs::write(&file, bytes).unwrap();
            let config =
                parse(&format!("--join=http://127.0.0.1:1 --join-token-file={}", file.path().display())).unwrap();
            assert_eq!(config.node.options.autopilot.unwrap().join_token.as_deref(), Some("ab"), "{bytes:?}");
        }
    }
}
