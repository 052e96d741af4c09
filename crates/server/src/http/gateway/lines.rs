//! Encodes a streaming response as one JSON line per message. Lines are produced only as the client reads them.

use super::{encode, reply};
use crate::grpc;
use crate::request::limits::Payer;
use crate::transport::{Body, StreamItem};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use prost_reflect::MessageDescriptor;
use std::pin::Pin;

type Messages = Pin<Box<dyn Stream<Item = StreamItem> + Send>>;

/// Encodes `first` and then `rest`. Each line counts toward the response memory limit until it is sent.
///
/// As in etcd, each line is its own HTTP/1.1 chunk, because clients such as etcd3gw parse each chunk as one JSON value.
pub fn body(payer: Payer, response_type: MessageDescriptor, first: Bytes, rest: Messages) -> Body {
    let items = futures::stream::iter([StreamItem::Messages(first)]).chain(rest);
    let lines = items.flat_map(move |item| {
        let lines: Vec<Bytes> = match item {
            StreamItem::Messages(messages) => {
                grpc::split_messages(&messages).map(|message| payer.track(line(&response_type, message))).collect()
            }
            StreamItem::End(Err(failure)) => vec![reply::error_line(&failure)],
            StreamItem::End(Ok(())) => Vec::new(),
        };
        futures::stream::iter(lines)
    });
    Body::Plain(Box::pin(lines))
}

/// The line for one message.
pub fn line(response_type: &MessageDescriptor, message: &[u8]) -> Bytes {
    reply::line("result", &encode::Message(response_type, message), message.len() * 2)
}
