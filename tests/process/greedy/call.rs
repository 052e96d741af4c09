//! A request that can be sent through gRPC or the JSON gateway.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::encoding;
use serde_json::json;

/// The value of a protobuf field.
pub enum Value {
    Bytes(Vec<u8>),
    Text(String),
    Number(i64),
    True,
    Message(Vec<Field>),
    Messages(Vec<Vec<Field>>),
}

/// A field's number, its name in JSON, and its value.
pub type Field = (u32, &'static str, Value);

/// A method and its request.
pub struct Call {
    pub grpc_path: &'static str,
    /// `None` if the gateway lacks the method.
    pub json_path: Option<&'static str>,
    pub fields: Vec<Field>,
}

impl Call {
    pub fn new(grpc_path: &'static str, json_path: &'static str, fields: Vec<Field>) -> Call {
        Call { grpc_path, json_path: Some(json_path), fields }
    }

    /// The request with gRPC's prefix.
    pub fn grpc_message(&self) -> Vec<u8> {
        let message = protobuf(&self.fields);
        let length = u32::try_from(message.len()).expect("a request below 4 GiB").to_be_bytes();
        [&[0], &length[..], &message].concat()
    }

    /// The request as a line of JSON.
    pub fn json_message(&self) -> Vec<u8> {
        format!("{}\n", object(&self.fields)).into_bytes()
    }
}

fn protobuf(fields: &[Field]) -> Vec<u8> {
    let mut out = Vec::new();
    for &(number, _, ref value) in fields {
        match value {
            Value::Bytes(bytes) => encoding::bytes::encode(number, bytes, &mut out),
            Value::Text(text) => encoding::string::encode(number, text, &mut out),
            Value::Number(value) => encoding::int64::encode(number, value, &mut out),
            Value::True => encoding::bool::encode(number, &true, &mut out),
            Value::Message(fields) => encoding::bytes::encode(number, &protobuf(fields), &mut out),
            Value::Messages(messages) => {
                messages.iter().for_each(|fields| encoding::bytes::encode(number, &protobuf(fields), &mut out));
            }
        }
    }
    out
}

fn object(fields: &[Field]) -> serde_json::Value {
    let convert = |value: &Value| match value {
        Value::Bytes(bytes) => json!(BASE64_STANDARD.encode(bytes)),
        Value::Text(text) => json!(text),
        Value::Number(number) => json!(number.to_string()),
        Value::True => json!(true),
        Value::Message(fields) => object(fields),
        Value::Messages(messages) => messages.iter().map(|fields| object(fields)).collect(),
    };
    fields.iter().map(|(_, name, value)| (*name, convert(value))).collect()
}
