//! Observes the frames that a server sends, to detect when a connection becomes usable and when it closes.
//!
//! hyper sends requests without waiting for the server's SETTINGS, and the kernel accepts connections for a server
//! that is still starting. A write sent then has an unknown outcome and cannot be retried elsewhere.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_endpoint::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::liveness::Liveness;

const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 0x4;
const GOAWAY: u8 = 0x7;

/// The first byte of a TLS alert record.
const TLS_ALERT: u8 = 0x15;

/// Why a server did not begin with SETTINGS.
#[derive(Debug)]
pub(crate) enum HandshakeError {
    ExpectsTls,
    NotHttp2,
    Io(io::Error),
}

/// A stream that reports the state of the HTTP/2 connection on it. It changes no bytes.
pub(crate) struct ObservedStream {
    stream: Box<dyn Stream>,
    /// Dropped unused if the server closes the connection first.
    handshake: Option<oneshot::Sender<Result<(), HandshakeError>>>,
    /// Closed on GOAWAY and when the connection ends.
    liveness: Arc<Liveness>,
    header: Vec<u8>,
    payload_bytes_left: usize,
}

impl ObservedStream {
    pub(crate) fn new(
        stream: Box<dyn Stream>,
        handshake: oneshot::Sender<Result<(), HandshakeError>>,
        liveness: Arc<Liveness>,
    ) -> Self {
        Self { stream, handshake: Some(handshake), liveness, header: Vec::new(), payload_bytes_left: 0 }
    }

    fn finish_handshake(&mut self, result: Result<(), HandshakeError>) {
        if let Some(handshake) = self.handshake.take() {
            // The receiver is gone after a timeout.
            let _ = handshake.send(result);
        }
    }

    fn observe(&mut self, mut bytes: &[u8]) {
        self.liveness.record_read();
        while !bytes.is_empty() {
            let (header, rest) = bytes.split_at(bytes.len().min(FRAME_HEADER_BYTES - self.header.len()));
            self.header.extend(header);
            if self.header[0] == TLS_ALERT {
                self.finish_handshake(Err(HandshakeError::ExpectsTls));
            }
            let [high, middle, low, kind, _, _, _, _, _] = self.header[..] else { return };
            if !header.is_empty() {
                self.payload_bytes_left = u32::from_be_bytes([0, high, middle, low]) as usize;
            }
            if kind != SETTINGS {
                self.finish_handshake(Err(HandshakeError::NotHttp2));
            }
            if kind == GOAWAY {
                self.liveness.close();
            }
            let skipped = rest.len().min(self.payload_bytes_left);
            self.payload_bytes_left -= skipped;
            bytes = &rest[skipped..];
            if self.payload_bytes_left == 0 {
                self.header.clear();
                self.finish_handshake(Ok(()));
            }
        }
    }

    /// If a write fails during the handshake, reads the TLS alert that the server may have sent before closing.
    fn after_write<T>(self: Pin<&mut Self>, context: &mut Context<'_>, result: io::Result<T>) -> Poll<io::Result<T>> {
        if result.is_err() && self.handshake.is_some() {
            let _ = ready!(self.poll_read(context, &mut ReadBuf::new(&mut [0])));
        }
        Poll::Ready(result)
    }
}

impl Drop for ObservedStream {
    fn drop(&mut self) {
        self.liveness.close();
    }
}

impl AsyncRead for ObservedStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buf));
        match &result {
            Ok(()) => self.observe(&buf.filled()[before..]),
            Err(error) => {
                self.finish_handshake(Err(HandshakeError::Io(io::Error::new(error.kind(), error.to_string()))))
            }
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for ObservedStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, bytes));
        self.after_write(context, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_flush(context));
        self.after_write(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.liveness.close();
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, 0, 0, 0, 0, 0], payload].concat()
    }

    #[test]
    fn frames_are_recognized_however_reads_split_them() {
        let settings = frame(SETTINGS, &[0; 6]);
        let goaway = frame(GOAWAY, &[0; 8]);
        let open = [settings.clone(), frame(SETTINGS, &[]), frame(0, &goaway)].concat();
        for size in 1..=open.len() {
            for (bytes, expected) in [
                (&settings[..settings.len() - 1], ("Err(Empty)", false)),
                (&open[..], ("Ok(Ok(()))", false)),
                (&[&open[..], &goaway[..]].concat()[..], ("Ok(Ok(()))", true)),
                (b"HTTP/1.1 400 Bad Request", ("Ok(Err(NotHttp2))", false)),
                (&[TLS_ALERT, 3, 3, 0, 2, 2, 50], ("Ok(Err(ExpectsTls))", false)),
            ] {
                let (sender, mut handshake) = oneshot::channel();
                let mut stream = ObservedStream::new(Box::new(tokio::io::empty()), sender, Arc::default());
                bytes.chunks(size).for_each(|chunk| stream.observe(chunk));
                assert_eq!((&*format!("{:?}", handshake.try_recv()), stream.liveness.is_closed()), expected);
            }
        }
    }
}
