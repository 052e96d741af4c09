//! Reserves loopback ports and addresses across concurrent test processes.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use rustix::net::{AddressFamily, SocketFlags, SocketType};

/// Below the ephemeral range, so that no outgoing connection takes the port of a stopped member.
const PORTS: Range<u16> = 12_000..32_000;

/// Returns a port that any program can bind, for TCP or UDP. No other call, in any process, returns the same port until
/// this process exits.
///
/// # Errors
/// If no port is free or a socket cannot be opened.
pub fn free_port() -> io::Result<u16> {
    free_port_range(1)
}

/// Returns `127.0.0.1:PORT` with a [`free_port`].
///
/// # Panics
/// If no port is free.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().expect("a free port"))
}

/// Reserves `count` consecutive ports like [`free_port`], and returns the first.
///
/// # Errors
/// As [`free_port`].
pub fn free_port_range(count: u16) -> io::Result<u16> {
    let offset = RandomState::new().hash_one(()) as usize % PORTS.len();
    for first in PORTS.cycle().skip(offset).take(PORTS.len()) {
        match (first..first + count).try_for_each(reserve) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            result => return result.map(|()| first),
        }
    }
    Err(io::Error::other(format!("no free port in {PORTS:?}")))
}

/// Returns the start of 254 loopback addresses, such as `127.47.208.`, for a test that needs fixed ports. No other call, in
/// any process, returns the same until this process exits.
///
/// # Panics
/// If no port is free.
pub fn free_network() -> String {
    // The reserved port only serves as a number that is unique on this machine.
    let [high, low] = free_port().expect("a free port").to_be_bytes();
    format!("127.{high}.{low}.")
}

fn reserve(port: u16) -> io::Result<()> {
    // An abstract socket serves as a lock that the kernel releases at exit.
    let lock = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("quorate-test-port-{port}"))?)?;
    let address = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port);
    // `TcpListener` sets SO_REUSEADDR and so accepts a port with connections in TIME_WAIT. Not every program does.
    let probe = rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&probe, &address)?;
    UdpSocket::bind(address)?;
    std::mem::forget(lock);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_port_with_connections_in_time_wait_is_not_reserved() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        // The side that closes first enters TIME_WAIT.
        drop(listener.accept().unwrap());
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop((client, listener));
        assert_eq!(reserve(address.port()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn every_network_can_use_the_same_port() {
        let port = free_port().unwrap();
        let listeners = (0..300).map(|_| TcpListener::bind(format!("{}1:{port}", free_network())));
        listeners.collect::<io::Result<Vec<_>>>().unwrap();
    }

    #[test]
    fn a_reserved_port_can_be_bound_but_not_reserved_again() {
        let port = free_port().unwrap();
        assert_eq!(reserve(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    }
}
