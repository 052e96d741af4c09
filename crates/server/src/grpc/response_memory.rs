//! Counts large responses against the response memory limit until the client has received them.

use super::Budget;
use crate::request::limits::{Limiter, Reservation};
use bytes::Bytes;
use std::sync::Arc;

/// Responses up to this size are not tracked, because the request limit already caps their total memory.
pub const RESPONSE_BYTES_UNTRACKED: usize = 64 << 10;

/// A large response, which counts against the memory limit while the connection holds any part of it.
struct TrackedResponse {
    message: Bytes,
    _reservation: Reservation<Arc<Limiter>>,
}

impl AsRef<[u8]> for TrackedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// Counts a large response against the memory limit until it is fully sent, since a client may read slowly or stall.
pub fn track_response(budget: &Budget, message: Bytes) -> Bytes {
    if message.len() <= RESPONSE_BYTES_UNTRACKED {
        return message;
    }
    let reservation = Limiter::force_reserve(Arc::clone(&budget.response_bytes), message.len());
    Bytes::from_owner(TrackedResponse { message, _reservation: reservation })
}

/// Reserves memory for a response, if it fits. An oversized response fits if no other is tracked.
pub fn reserve_response(budget: &Budget, bytes: usize) -> Option<Reservation<Arc<Limiter>>> {
    Limiter::try_reserve_oversized(Arc::clone(&budget.response_bytes), bytes)
}

/// Like [`track_response`], but returns `None` if the response does not [fit](reserve_response).
pub fn try_track_response(budget: &Budget, message: Bytes) -> Option<Bytes> {
    if message.len() <= RESPONSE_BYTES_UNTRACKED {
        return Some(message);
    }
    let reservation = reserve_response(budget, message.len())?;
    Some(Bytes::from_owner(TrackedResponse { message, _reservation: reservation }))
}
