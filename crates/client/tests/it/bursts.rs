//! A server that sends each response in its own DATA frame, as etcd does, must not trip h2's limits in the client.

use std::time::Duration;

use quorate_client::{Client, ConnectOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const STATUS_200: &[u8] = &[0x88];
const EMPTY_MESSAGE: &[u8] = &[0; 5];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

/// Skips to the next frame of type `wanted` and returns its stream.
async fn receive(socket: &mut TcpStream, wanted: u8) -> u32 {
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.unwrap();
        let [_, high, low, kind, _, stream @ ..] = head;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        socket.read_exact(&mut payload).await.unwrap();
        assert_ne!(kind, GOAWAY, "{}", payload.escape_ascii());
        if kind == wanted {
            return u32::from_be_bytes(stream);
        }
    }
}

#[tokio::test]
async fn unread_and_late_responses_keep_the_connection_open() {
    const UNREAD: usize = 30_000;
    const CANCELED: usize = 1500;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_all(&frame(SETTINGS, 0, 0, b"")).await.unwrap();
        socket.read_exact(&mut [0; 24]).await.unwrap();
        // The client's stream window takes effect once its settings are acknowledged.
        receive(&mut socket, SETTINGS).await;
        socket.write_all(&frame(SETTINGS, ACK, 0, b"")).await.unwrap();
        let stream = receive(&mut socket, HEADERS).await;
        socket.write_all(&frame(HEADERS, END_HEADERS, stream, STATUS_200)).await.unwrap();
        let mut burst = frame(DATA, 0, stream, EMPTY_MESSAGE).repeat(UNREAD);
        for _ in 0..CANCELED {
            let stream = receive(&mut socket, HEADERS).await;
            socket.write_all(&frame(HEADERS, END_HEADERS, stream, STATUS_200)).await.unwrap();
            burst.extend(frame(DATA, 0, stream, EMPTY_MESSAGE));
        }
        receive(&mut socket, RST_STREAM).await;
        // The acknowledgement shows that the client has buffered the whole burst.
        socket.write_all(&[burst, frame(PING, 0, 0, &[0; 8])].concat()).await.unwrap();
        receive(&mut socket, PING).await;
        socket
    };
    let client = async {
        let minute = Duration::from_secs(60);
        let options = ConnectOptions::new().timeout(minute).connect_timeout(minute).ping(minute, minute);
        let client = Client::connect([address], options).await.unwrap();
        let open = async || client.watches().watch(tokio_stream::empty()).await.unwrap();
        let responses = open().await;
        for _ in 0..CANCELED {
            drop(open().await);
        }
        (client, responses)
    };
    let (_socket, (_client, mut responses)) = tokio::join!(server, client);
    for _ in 0..UNREAD {
        assert!(responses.message().await.unwrap().is_some());
    }
}
