//! Helpers for passing a gRPC call on to another server.

use bytes::Bytes;
use futures::{Stream, stream};
use http::{HeaderMap, HeaderName, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use tonic::{Code, Status};

/// In a request, asks whether the dialed member leads the keyspace. In a response, says that it does.
pub const LEADER_HEADER: HeaderName = HeaderName::from_static("quorate-leader");

/// Removes the headers that no longer apply, because messages are passed on uncompressed and may grow.
pub fn relayed_headers(mut headers: HeaderMap) -> HeaderMap {
    for name in ["grpc-encoding", "grpc-accept-encoding", "content-length", "host"] {
        headers.remove(name);
    }
    // The client would take the relaying member for the leader.
    headers.remove(LEADER_HEADER);
    headers
}

/// A message with its prefix.
pub fn framed(message: &[u8]) -> Result<Bytes, Status> {
    Ok([&super::prefix(message.len())?[..], message].concat().into())
}

/// Yields the bytes of a response, followed by its status if that is an error. `lost` gives the status for a broken
/// connection. It should be `Unavailable`, after which clients resume their watches.
pub fn response_data<B>(
    response: Response<B>,
    lost: fn(&str) -> Status,
) -> impl Stream<Item = Result<Bytes, Status>> + Send
where
    B: http_body::Body<Data = Bytes, Error: Into<Status>> + Unpin + Send,
{
    // A response without messages may carry its status in the headers instead of trailers.
    let header_status = Status::from_header_map(response.headers());
    stream::try_unfold((response.into_body(), header_status), move |(mut body, header_status)| async move {
        let frame = body.frame().await.transpose().map_err(|error| lost(error.into().message()))?;
        let end = match frame.map(Frame::into_data) {
            Some(Ok(data)) => return Ok(Some((data, (body, header_status)))),
            Some(Err(frame)) => frame.trailers_ref().and_then(Status::from_header_map),
            None => header_status,
        };
        let end = end.unwrap_or_else(|| lost("response has no status"));
        if end.code() == Code::Ok { Ok(None) } else { Err(end) }
    })
}
