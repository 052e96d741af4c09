//! What the bytes on one connection say about its server.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Shared by a connection's stream and its users.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    is_closed: AtomicBool,
    reads: AtomicU64,
}

impl Liveness {
    pub(crate) fn record_read(&self) {
        self.reads.fetch_add(1, Relaxed);
    }

    /// How often bytes have arrived.
    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    /// Keeps new requests off the connection. Those in flight continue.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }
}
