//! Connects to whichever address of a host responds first, as RFC 8305 describes.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long an attempt runs before the next one starts beside it. A failure starts the next one at once.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Fails with the last attempt's error.
pub(crate) async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    if let [only] = addresses[..] {
        return TcpStream::connect(only).await;
    }
    let mut waiting = alternate_families(addresses).into_iter();
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the host name resolves to no address");
    loop {
        if let Some(address) = waiting.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        let Ok(finished) = timeout(ATTEMPT_DELAY, attempts.join_next()).await else { continue };
        match finished.transpose()? {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => failure = error,
            None => return Err(failure),
        }
    }
}

/// Keeps the resolver's order within each family. If one family is broken, it then delays the other only once.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == prefers_ipv6);
    let turns = 0..preferred.len().max(others.len());
    turns.flat_map(|turn| [preferred.get(turn), others.get(turn)]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[test]
    fn the_families_take_turns() {
        let parse = |text: &str| text.split(' ').map(|address| address.parse().unwrap()).collect::<Vec<_>>();
        let sorted = alternate_families(parse("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:4"));
        assert_eq!(sorted, parse("[::1]:1 127.0.0.1:4 [::1]:2 [::1]:3"));
    }

    #[tokio::test]
    async fn addresses_that_drop_packets_or_refuse_are_passed_over() {
        let [dropping, refusing] = [(); 2].map(|()| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket
        });
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [dropping.local_addr(), refusing.local_addr(), working.local_addr()].map(Result::unwrap);
        // A listener whose backlog is full ignores further connections.
        let _listener = dropping.listen(0).unwrap();
        let _backlog = TcpStream::connect(addresses[0]).await.unwrap();
        let stream = timeout(Duration::from_secs(30), connect(addresses.into())).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[2]);
        assert_eq!(connect(vec![addresses[1]; 2]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
