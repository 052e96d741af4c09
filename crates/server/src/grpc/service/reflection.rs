//! gRPC server reflection, which lets tools such as `grpcurl` call the API without its `.proto` files.

use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, ResponseStream, body};
use crate::grpc::{PREFIX_BYTES, decode, prefix};
use crate::request::method::Method;
use crate::transport::Body;
use bytes::Bytes;
use http::Uri;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use std::collections::BTreeSet;
use std::sync::LazyLock;
use tonic::Status;
use tonic_reflection::pb::{v1, v1alpha};
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

/// Requests hold only a file or symbol name, and each response repeats its request.
const REQUEST_BYTES_MAX: usize = 4 << 10;

type Service = BoxCloneSyncService<http::Request<RequestBody>, http::Response<tonic::body::Body>, !>;

/// Serves both versions of the protocol, which have the same wire format.
static SERVICE: LazyLock<Service> = LazyLock::new(|| {
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(quorate_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET);
    // The descriptors also cover the peer protocol, which client ports do not serve.
    let services: BTreeSet<_> = Method::ALL.iter().map(|method| method.names().0).collect();
    let builder = services.into_iter().fold(builder, |builder, name| builder.with_service_name(name));
    BoxCloneSyncService::new(builder.build_v1().expect("the embedded descriptors are valid"))
});

/// Opens a reflection stream.
pub fn reflect(session: Session) -> Body {
    body(Reflection { session })
}

struct Reflection {
    session: Session,
}

impl ResponseStream for Reflection {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        let Some(message) = self.session.next_request().await? else { return Ok(false) };
        self.session.tracker.received(&message);
        if message.len() > REQUEST_BYTES_MAX {
            return Err(Status::invalid_argument(format!("reflection request is over {REQUEST_BYTES_MAX} bytes")));
        }
        // The protocol is stateless, so each message is a call of its own.
        let Ok(response) = SERVICE.clone().oneshot(tonic_request(message)?).await;
        out.push(&decode::<v1::ServerReflectionResponse>(first_frame(response).await?.slice(PREFIX_BYTES..))?);
        Ok(true)
    }
}

type RequestBody = StreamBody<futures::stream::Iter<std::array::IntoIter<Result<Frame<Bytes>, !>, 2>>>;

/// A request with one message, for tonic's service.
fn tonic_request(message: Bytes) -> Result<http::Request<RequestBody>, Status> {
    let frames = [Bytes::copy_from_slice(&prefix(message.len())?), message];
    let mut request = http::Request::new(StreamBody::new(futures::stream::iter(frames.map(Frame::data).map(Ok))));
    *request.uri_mut() = Uri::from_static(Method::Reflection.path());
    Ok(request)
}

/// The first message of that service's response, with its prefix.
async fn first_frame(mut response: http::Response<tonic::body::Body>) -> Result<Bytes, Status> {
    if let Some(failure) = response.extensions_mut().remove::<Status>() {
        return Err(failure);
    }
    let failure = match response.body_mut().frame().await.transpose()?.map(Frame::into_data) {
        Some(Ok(frame)) => return Ok(frame),
        Some(Err(trailers)) => trailers.trailers_ref().and_then(Status::from_header_map),
        None => Status::from_header_map(response.headers()),
    };
    Err(failure.unwrap_or_else(|| Status::internal("the service returned no response")))
}
