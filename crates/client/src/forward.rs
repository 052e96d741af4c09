//! Requests as they travel over HTTP/2, for whoever passes on the calls of others. Knows endpoints, not messages.
//!
//! Guarantees that a request goes to a second endpoint only if it is certain that the first has not taken it up.

use std::error::Error as _;
use std::future::poll_fn;

use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use tonic::body::Body;
use tonic::{Code, Status};
use tower_service::Service;

use crate::endpoints::Endpoint;
use crate::error::{Verdict, describe, is_worth_reading_elsewhere, judge};
use crate::{Client, Error};

/// Largest page of metrics that is read.
const METRICS_BYTES_MAX: usize = 16 << 20;

impl Client {
    /// Sends a request as it is, without this client's token and time-out, and gives the answer once its head is there.
    ///
    /// `request` is called for each endpoint that is tried, each at most once, and gives `None` if it cannot make another.
    ///
    /// # Errors
    /// The status with which a server refuses at once; [`Code::Unavailable`] if there is no connection, or it breaks.
    pub async fn forward(&self, mut request: impl FnMut() -> Option<Request<Body>>) -> Result<Response<Body>, Status> {
        let (mut tried, mut refusal, mut unreached) = (Vec::new(), None, None);
        while let Some(endpoint) = self.transport.endpoints.pick(&tried)
            && let Some(request) = request()
        {
            let status = match send(&endpoint, request).await {
                Ok(answer) => {
                    endpoint.succeeded();
                    return Ok(answer);
                }
                Err(status) => status,
            };
            if is_worth_reading_elsewhere(&status) {
                endpoint.failed();
            }
            let lost = status.source().map(|_| {
                let why = endpoint.refusal().unwrap_or_else(|| describe(&status));
                Status::unavailable(format!("{}: {why}", endpoint.url))
            });
            match (judge(&status), lost) {
                (Verdict::NotTaken, Some(lost)) => unreached = Some(lost),
                (Verdict::NotTaken, None) => refusal = Some(status),
                (Verdict::Refused | Verdict::Unknown, lost) => return Err(lost.unwrap_or(status)),
            }
            tried.push(endpoint);
        }
        // That one member is down does not tell why the others cannot do it.
        Err(refusal.or(unreached).unwrap_or_else(|| Status::unavailable("there is no request to send")))
    }

    /// What one of the endpoints has at `/metrics`, in Prometheus' text format. Asked over HTTP/2, which etcd serves it by only
    /// with TLS.
    ///
    /// # Errors
    /// [`Error::Unavailable`]: no answer in time, or another than the page.
    pub async fn metrics(&self) -> Result<String, Error> {
        let page = async {
            let answer = self.forward(|| Request::get("/metrics").body(Body::empty()).ok()).await?;
            if !answer.status().is_success() {
                return Err(Status::unavailable(format!("/metrics is answered with {}", answer.status())));
            }
            let body =
                Limited::new(answer.into_body(), METRICS_BYTES_MAX).collect().await.map_err(Status::from_error)?;
            Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
        };
        let late = |_| Err(Status::deadline_exceeded("/metrics is not answered in time"));
        tokio::time::timeout(self.timeout, page)
            .await
            .unwrap_or_else(late)
            .map_err(|status| Error::unavailable(&status))
    }
}

async fn send(endpoint: &Endpoint, request: Request<Body>) -> Result<Response<Body>, Status> {
    let mut channel = endpoint.channel.clone();
    let failed = |error: tonic::transport::Error| Status::from_error(Box::new(error));
    poll_fn(|context| channel.poll_ready(context)).await.map_err(failed)?;
    let answer = channel.call(request).await.map_err(failed)?;
    match Status::from_header_map(answer.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        Some(_) | None => Ok(answer),
    }
}
