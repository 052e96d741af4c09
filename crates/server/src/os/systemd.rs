//! systemd's notification protocol: datagrams to the socket named by `NOTIFY_SOCKET`. Does nothing if that is unset.
//!
//! The `sd-notify` crate is not used because it cannot send to an abstract socket (`NOTIFY_SOCKET=@name`).

use std::os::unix::net::UnixDatagram;
use std::pin::pin;
use std::time::Duration;

/// The timeout extension requested during long operations, and how often it is renewed.
const EXTENSION: Duration = Duration::from_secs(30);
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);

/// Notifies systemd that startup is complete.
pub fn ready() {
    send("READY=1");
}

/// Notifies systemd that shutdown has begun.
pub fn stopping() {
    send("STOPPING=1");
}

/// The watchdog timeout (`WatchdogSec=`), if the watchdog is enabled for this process.
pub fn watchdog_interval() -> Option<Duration> {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    // Child processes inherit the variables, but they apply to one process only.
    if number("WATCHDOG_PID").is_some_and(|pid| pid != u64::from(std::process::id())) {
        return None;
    }
    number("WATCHDOG_USEC").filter(|micros| *micros > 0).map(Duration::from_micros)
}

/// Runs `work` while repeatedly extending systemd's timeouts, so that neither `TimeoutStartSec=` nor `WatchdogSec=`
/// kills the process.
pub async fn with_extended_timeout<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let period = watchdog_interval().map_or(EXTENSION_INTERVAL, |interval| EXTENSION_INTERVAL.min(interval / 2));
    loop {
        send(&format!("EXTEND_TIMEOUT_USEC={}\nWATCHDOG=1", EXTENSION.as_micros()));
        if let Ok(done) = tokio::time::timeout(period, work.as_mut()).await {
            return done;
        }
    }
}

/// Resets the watchdog timer.
pub fn ping_watchdog() {
    send("WATCHDOG=1");
}

fn send(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send_to(path.as_encoded_bytes(), state) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

fn send_to(path: &[u8], state: &str) -> std::io::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::net::SocketAddr;
    let address = match path.strip_prefix(b"@") {
        Some(name) => quorate_os::abstract_socket(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(path))?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifications_reach_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        send_to(path.as_os_str().as_encoded_bytes(), "READY=1").unwrap();
        let mut buffer = [0; 32];
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1");
    }
}
