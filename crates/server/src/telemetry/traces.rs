//! Distributed tracing: one span per sampled client call, exported to a collector with OTLP over gRPC.
//!
//! As in etcd, a request with a `traceparent` header follows its parent's sampling decision, and other requests are
//! sampled at random. A slow or unreachable collector never affects calls: spans that overflow the queue are dropped.

use crate::config::{MILLION, TraceOptions};
use crate::error::StartError;
use crate::request::method::Method;
use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span as _, SpanKind, Status as Outcome, Tracer, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};
use quorate_node::stages::Stages;
use std::time::Duration;
use tonic::Code;

/// Timeout for exporting the remaining spans at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates spans and exports them on a dedicated thread.
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl Traces {
    /// Starts the exporter thread. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`StartError::Config`] if the address is malformed. The collector does not have to be reachable.
    pub fn start(options: &TraceOptions) -> Result<Self, StartError> {
        let address = &options.address;
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(format!("http://{address}")).build();
        let exporter = exporter
            .map_err(|error| StartError::config(format!("--distributed-tracing-address={address}: {error}")))?;
        let mut resource = Resource::builder().with_service_name(options.service_name.clone());
        if !options.instance_id.is_empty() {
            resource = resource.with_attribute(KeyValue::new("service.instance.id", options.instance_id.clone()));
        }
        let ratio = Sampler::TraceIdRatioBased(f64::from(options.per_million) / f64::from(MILLION));
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(Sampler::parent_based(ratio))
            .with_resource(resource.build())
            .build();
        Ok(Self { tracer: provider.tracer("quorate"), provider })
    }

    /// Starts a span for the call if it is sampled.
    pub fn begin(&self, headers: &HeaderMap, method: Method) -> Option<CallSpan> {
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let (service, name) = method.names();
        let attributes = [
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", service),
            KeyValue::new("rpc.method", name),
        ];
        let path = method.path().trim_start_matches('/');
        let builder = self.tracer.span_builder(path).with_kind(SpanKind::Server).with_attributes(attributes);
        let span = self.tracer.build_with_context(builder, &parent);
        span.is_recording().then(|| CallSpan(Box::new(span)))
    }

    /// Exports the remaining spans, with a timeout.
    pub async fn end(&self) {
        let provider = self.provider.clone();
        let sent = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT)).await;
        if let Ok(Err(error)) = sent {
            tracing::warn!(%error, "failed to export remaining spans at shutdown");
        }
    }
}

/// The span of a call in flight.
pub struct CallSpan(Box<Span>);

impl CallSpan {
    /// Records the call's status, sizes and stage latencies, and ends the span.
    pub fn end(mut self, code: Code, stages: &Stages, request_bytes: usize, response_bytes: usize) {
        let span = &mut self.0;
        span.set_attribute(KeyValue::new("rpc.grpc.status_code", code as i64));
        span.set_attribute(KeyValue::new("quorate.request_bytes", request_bytes as i64));
        span.set_attribute(KeyValue::new("quorate.response_bytes", response_bytes as i64));
        for (stage, took) in stages.passed() {
            span.set_attribute(KeyValue::new(format!("quorate.{}_ms", stage.name()), took.as_secs_f64() * 1e3));
        }
        if is_server_error(code) {
            span.set_status(Outcome::error(code.description()));
        }
        span.end();
    }
}

/// Whether the code is a server error under OpenTelemetry's gRPC conventions.
fn is_server_error(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
