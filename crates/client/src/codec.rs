//! Encodes and decodes outside of tonic's calls, so that their code is compiled once instead of for every method.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

pub(crate) fn encode(request: impl Message) -> Bytes {
    request.encode_to_vec().into()
}

/// Unlike tonic's decoder, this accepts the response to a maximally nested transaction.
pub(crate) fn decode<Resp: Message + Default + 'static>(response: Bytes) -> Result<Resp, Status> {
    quorate_proto::decode(response).map_err(|error| Status::internal(error.to_string()))
}

/// Sends requests that are already encoded, and reads the responses with the decoder that its function returns.
#[derive(Debug)]
pub struct Encoded<D>(pub fn() -> D);

impl<D: Decoder<Item: Send, Error = Status> + Send + 'static> Codec for Encoded<D> {
    type Encode = Bytes;
    type Decode = D::Item;
    type Encoder = Verbatim;
    type Decoder = D;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> D {
        (self.0)()
    }
}

/// Passes on the bytes of a message.
#[derive(Debug)]
pub struct Verbatim;

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
