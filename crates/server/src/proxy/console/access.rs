//! Admits only the browser of the user who started the proxy.
//!
//! Every local user and every web page can reach a loopback port, so each call must carry a random token in a header. A
//! cookie would not do, because a browser sends it to every port of the host.
//!
//! The printed link has a single-use code instead of the token, because links end up in the browser's history and on
//! its command line, which other users can read. The `Host` and `Origin` checks are a second defence against web pages.
//!
//! A browser that has signed out keeps its token, so that it can sign in again, but no longer has the CLI's credentials.

use crate::http::discard_body;
use crate::http::response::Failure;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// Where the page exchanges the code for the token.
pub const SESSION_PATH: &str = "/ui/session";

/// Carries the token, or the code in a request for [`SESSION_PATH`].
const HEADER: &str = "quorate-ui-token";

/// The browsers that keep their token. The oldest one is dropped.
const SESSIONS_MAX: usize = 64;

/// Stands in for a member's token. A member rejects it, and looks at the certificate only if a call has no token.
const NO_USER: HeaderValue = HeaderValue::from_static("signed-out");

pub struct Access {
    sessions: Mutex<VecDeque<Session>>,
    code: Mutex<String>,
    code_used: Notify,
}

/// One browser.
struct Session {
    token: String,
    has_signed_out: bool,
}

impl Access {
    pub fn new() -> Self {
        Self { sessions: Mutex::default(), code: Mutex::new(random_secret()), code_used: Notify::new() }
    }

    pub fn code(&self) -> String {
        self.code.lock().clone()
    }

    pub async fn code_used(&self) {
        self.code_used.notified().await;
    }

    /// Returns a new token if the request has the current code, and replaces the code.
    pub fn redeem(&self, headers: &HeaderMap) -> Result<String, Failure> {
        let mut code = self.code.lock();
        if !has_secret(headers, &code) {
            return Err(not_signed_in());
        }
        *code = random_secret();
        self.code_used.notify_one();
        let token = random_secret();
        let mut sessions = self.sessions.lock();
        sessions.push_front(Session { token: token.clone(), has_signed_out: false });
        sessions.truncate(SESSIONS_MAX);
        Ok(token)
    }

    /// Takes the CLI's credentials away from the browser that has sent the request.
    pub fn sign_out(&self, headers: &HeaderMap) {
        if let Some(session) = self.sessions.lock().iter_mut().find(|session| has_secret(headers, &session.token)) {
            session.has_signed_out = true;
        }
    }

    fn admit(&self, request: &mut Request) -> Result<(), Failure> {
        let headers = request.headers();
        // Any port is accepted, because an SSH tunnel may change it. DNS rebinding needs another host name.
        let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let Some(host) = host.filter(|host| matches!(host.host(), "127.0.0.1" | "localhost")) else {
            return Err(Failure(StatusCode::MISDIRECTED_REQUEST, "the host must be 127.0.0.1 or localhost".into()));
        };
        let own_origin = format!("http://{host}");
        if headers.get_all(header::ORIGIN).iter().any(|origin| origin.as_bytes() != own_origin.as_bytes()) {
            return Err(Failure(StatusCode::FORBIDDEN, "cross-origin request rejected".into()));
        }
        // GET reaches only the console's files, which are the same for everyone.
        if request.method() == Method::GET || request.uri().path() == SESSION_PATH {
            return Ok(());
        }
        let sessions = self.sessions.lock();
        let session = sessions.iter().find(|session| has_secret(headers, &session.token)).ok_or_else(not_signed_in)?;
        if session.has_signed_out {
            request.headers_mut().entry(header::AUTHORIZATION).or_insert(NO_USER);
        }
        Ok(())
    }
}

/// The middleware in front of every route.
pub async fn guard(State(access): State<Arc<Access>>, mut request: Request, next: Next) -> Response {
    let verdict = access.admit(&mut request);
    match verdict {
        Ok(()) => next.run(request).await,
        Err(failure) => {
            discard_body(request).await;
            failure.into_response()
        }
    }
}

fn has_secret(headers: &HeaderMap, secret: &str) -> bool {
    let given = headers.get(HEADER).map_or(&[][..], |value| value.as_bytes());
    verify_slices_are_equal(given, secret.as_bytes()).is_ok()
}

fn not_signed_in() -> Failure {
    let text = "this browser is not signed in. Open the newest link that `quorate ui` printed: each works once";
    Failure(StatusCode::UNAUTHORIZED, text.into())
}

/// 128 bits from a cryptographically secure generator.
fn random_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}
