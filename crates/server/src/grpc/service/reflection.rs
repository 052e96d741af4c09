//! gRPC server reflection, which lets tools such as `grpcurl` call the API without its `.proto` files.

use super::{first_frame, tonic_request};
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, ResponseStream, body};
use crate::grpc::{PREFIX_BYTES, decode};
use crate::method::Method;
use crate::transport::Body;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::LazyLock;
use tonic::Status;
use tonic_reflection::pb::{v1, v1alpha};
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

/// Requests hold only a file or symbol name, and each response repeats its request.
const REQUEST_BYTES_MAX: usize = 4 << 10;

type Service = BoxCloneSyncService<http::Request<super::RequestBody>, http::Response<tonic::body::Body>, Infallible>;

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
        let Ok(response) = SERVICE.clone().oneshot(tonic_request(Method::Reflection, message)?).await;
        out.push(&decode::<v1::ServerReflectionResponse>(first_frame(response).await?.slice(PREFIX_BYTES..))?);
        Ok(true)
    }
}
