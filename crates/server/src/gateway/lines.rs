//! The body of a stream's answer: one line of JSON for each message. Made when the client has taken the last one.

use super::schema::MessageId;
use super::{encode, reply};
use crate::grpc::{self, Body, Out};
use crate::shared::Shared;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

type Messages = Pin<Box<dyn Stream<Item = Out> + Send>>;

/// The lines for `first`, and then for whatever comes. Like the messages, they count until they are sent.
pub fn body(shared: Arc<Shared>, answer: MessageId, first: Bytes, rest: Messages) -> Body {
    let out = futures::stream::iter([Out::Messages(first)]).chain(rest);
    let lines = out.filter_map(move |out| {
        ready(match out {
            Out::Messages(messages) => Some(grpc::counted(&shared, lines(answer, &messages))),
            Out::End(Err(failure)) => Some(reply::error_line(&failure).into()),
            Out::End(Ok(())) => None,
        })
    });
    Body::Plain(Box::pin(lines))
}

fn lines(answer: MessageId, messages: &[u8]) -> Bytes {
    let mut text = String::with_capacity(messages.len() * 2);
    for message in grpc::split_messages(messages) {
        text.push_str("{\"result\":");
        encode::message(answer, message, &mut text);
        text.push_str("}\n");
    }
    text.into()
}
