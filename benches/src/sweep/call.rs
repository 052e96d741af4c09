//! Makes any call of the API over gRPC or through the gateway, from one description in the gateway's JSON.
//!
//! Requests are encoded before the measurement starts and responses are not decoded, so the time is the server's.

use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value as Field};
use quorate_client::codec::{Encoded, Verbatim};
use serde_json::Value;
use tokio::net::TcpStream;

use super::site::Site;
use crate::connection::Connection;

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::FILE_DESCRIPTOR_SET).expect("valid descriptors"));

/// A `bytes` field in a request.
pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Every method, with a name such as `KV/Put`.
pub fn methods() -> Vec<(String, MethodDescriptor)> {
    let all = DESCRIPTORS.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    all.map(|method| (format!("{}/{}", method.parent_service().name(), method.name()), method)).collect()
}

fn find(name: &str) -> Result<MethodDescriptor> {
    let found = methods().into_iter().find(|(known, _)| known == name);
    Ok(found.with_context(|| format!("there is no method {name}"))?.1)
}

/// Whether the server keeps the stream open. Such a call is timed until its first response.
fn is_endless(method: &MethodDescriptor) -> bool {
    matches!(method.name(), "Watch" | "Observe" | "LeaseKeepAlive")
}

fn message(descriptor: MessageDescriptor, json: &Value) -> Result<DynamicMessage> {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, value) in json.as_object().context("a message must be an object")? {
        let field = descriptor.get_field_by_name(name).with_context(|| format!("there is no field {name}"))?;
        let value = match value.as_array() {
            Some(items) => Field::List(items.iter().map(|item| single(field.kind(), item)).collect::<Result<_>>()?),
            None => single(field.kind(), value)?,
        };
        message.try_set_field(&field, value)?;
    }
    Ok(message)
}

fn single(kind: Kind, json: &Value) -> Result<Field> {
    let field = match &kind {
        Kind::Message(descriptor) => Some(Field::Message(message(descriptor.clone(), json)?)),
        Kind::Enum(values) => {
            json.as_str().and_then(|name| values.get_value_by_name(name)).map(|value| Field::EnumNumber(value.number()))
        }
        Kind::Bool => json.as_bool().map(Field::Bool),
        Kind::Int64 => json.as_i64().map(Field::I64),
        Kind::Uint32 => json.as_u64().and_then(|number| number.try_into().ok()).map(Field::U32),
        Kind::Uint64 => json.as_u64().map(Field::U64),
        Kind::String => json.as_str().map(|text| Field::String(text.to_owned())),
        Kind::Bytes => {
            json.as_str().and_then(|text| STANDARD.decode(text).ok()).map(|bytes| Field::Bytes(bytes.into()))
        }
        _ => None,
    };
    field.with_context(|| format!("{json} is no {kind:?}"))
}

/// Calls of one method on one connection.
pub struct Grpc {
    connection: Connection,
    method: MethodDescriptor,
    token: Option<String>,
    requests: Vec<Bytes>,
}

impl Grpc {
    pub async fn prepare(site: &Site, method: &str, requests: Vec<Value>) -> Result<Grpc> {
        let method = find(method)?;
        let encode = |json: Value| Ok(message(method.input(), &json)?.encode_to_vec().into());
        let requests = requests.into_iter().map(encode).collect::<Result<_>>()?;
        Ok(Grpc { connection: site.connect().await?, method, token: site.token.clone(), requests })
    }

    /// Returns the first response to each call.
    pub async fn run(self, in_flight: usize) -> Result<Vec<Bytes>> {
        stream::iter(&self.requests).map(|request| self.call(request.clone())).buffered(in_flight).try_collect().await
    }

    async fn call(&self, message: Bytes) -> Result<Bytes> {
        let is_endless = is_endless(&self.method);
        let rest = if self.method.is_client_streaming() { stream::pending().boxed() } else { stream::empty().boxed() };
        let mut request = tonic::Request::new(stream::iter([message]).chain(rest));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse()?);
        }
        let path = format!("/{}/{}", self.method.parent_service().full_name(), self.method.name()).parse()?;
        let mut client = tonic::client::Grpc::with_origin(self.connection.clone(), self.connection.origin())
            .max_decoding_message_size(usize::MAX);
        client.ready().await?;
        let mut responses = client.streaming(request, path, Encoded(|| Verbatim)).await?.into_inner();
        let first = responses.message().await?.context("the call ended without a response")?;
        while !is_endless && responses.message().await?.is_some() {}
        Ok(first)
    }
}

/// Requests to one path of the gateway, over HTTP/1.1.
pub struct Gateway {
    address: String,
    is_endless: bool,
    requests: Vec<http::Request<Full<Bytes>>>,
}

impl Gateway {
    pub fn prepare(site: &Site, route: &str, method: &str, requests: Vec<Value>) -> Result<Gateway> {
        let address = site.endpoint();
        let build = |json: Value| {
            let mut request = http::Request::post(format!("/v3{route}")).header("host", &address);
            if let Some(token) = &site.token {
                request = request.header("authorization", token);
            }
            request.header("content-type", "application/json").body(Full::from(json.to_string()))
        };
        let requests = requests.into_iter().map(build).collect::<Result<_, _>>()?;
        Ok(Gateway { address, is_endless: is_endless(&find(method)?), requests })
    }

    pub async fn run(self) -> Result<()> {
        let mut idle = None;
        for request in self.requests {
            let mut sender = match idle.take() {
                Some(sender) => sender,
                None => connect(&self.address).await?,
            };
            sender.ready().await?;
            let (head, mut body) = sender.send_request(request).await?.into_parts();
            let first = body.frame().await.context("the response is empty")??.into_data().unwrap_or_default();
            // A stream reports an error in its body.
            if !head.status.is_success() || first.starts_with(br#"{"error""#) {
                bail!("{}: {}", head.status, String::from_utf8_lossy(&first));
            }
            ensure!(first.starts_with(b"{"), "the response is not JSON");
            // Only closing the connection ends an endless response.
            if !self.is_endless {
                while body.frame().await.transpose()?.is_some() {}
                idle = Some(sender);
            }
        }
        Ok(())
    }
}

async fn connect(address: &str) -> Result<SendRequest<Full<Bytes>>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // If the connection fails, the request reports the error.
    tokio::spawn(connection);
    Ok(sender)
}
