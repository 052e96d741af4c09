//! Sends the console's calls to the members, and chooses the credentials for each.
//!
//! A user who has signed in on the page comes first, then the CLI's user in the CLI's keyspace, and then the name in
//! the client certificate. A call moves to another endpoint only if the first certainly did not process it.
//!
//! Like `quorate status`, the calls that diagnose an outage work without a quorum, and on a member that is not ready.

use crate::grpc::relay::response_data;
use crate::grpc::{Encoding, KEYSPACE_HEADER, MessageReader, Source};
use crate::http::JsonMethod;
use crate::request::headers::{REQUIRES_LEADER_HEADER, TOKEN_HEADER};
use crate::request::limits::Payer;
use crate::request::method::Method;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::{self, BoxStream};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, header};
use http_body_util::Full;
use parking_lot::Mutex;
use quorate_client::{Client, ConnectOptions, Error, Lane};
use quorate_node::budget::{Budget, Use};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body as MemberBody;
use tonic::{Code, Status};

/// The keyspaces that keep their connections. The least recently used one is dropped.
const KEYSPACES_MAX: usize = 8;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a call that can do without a login waits for one.
const LOGIN_PATIENCE: Duration = Duration::from_secs(1);

/// The memory for responses that are being received, and so the size limit of one.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// The first message of a response, and the others.
type Responses = (Bytes, BoxStream<'static, Result<Bytes, Status>>);

pub struct Members {
    endpoints: Vec<String>,
    connect: ConnectOptions,
    /// The keyspace that the CLI has selected. Empty for the default one.
    keyspace: String,
    user: Option<User>,
    /// The most recently used comes first.
    upstreams: Mutex<VecDeque<Arc<Upstream>>>,
    budget: Budget,
}

/// The CLI's user, in the CLI's keyspace.
struct User {
    name: String,
    /// Keeps the user logged in.
    login: Client,
    /// The name and the password in HTTP's Basic scheme, which only the default keyspace accepts.
    password: Option<HeaderValue>,
}

impl User {
    async fn send(&self, call: &Call<'_>) -> Result<Responses, Status> {
        // A watch reports an expired token in a message instead of failing, so it always gets a new one.
        if call.method.is_streaming() {
            self.login.discard_token();
        }
        let diagnoses = Method::from_path(call.method.grpc_path())
            .is_some_and(|method| method.is_for_outages() && !method.can_write());
        let Some(password) = self.password.clone().filter(|_| diagnoses) else {
            return self.login.with_token(|token| call.send_token(token)).await;
        };
        // The password is expensive to check, so it is only for outages. A login needs a quorum, and so does a token that
        // is newer than the state of a restarted member. Neither may keep the page waiting.
        let with_leader = Call { needs_leader: true, ..call.clone() };
        let impatient = self.login.with_timeout(LOGIN_PATIENCE);
        match impatient.with_token(|token| with_leader.send_token(token)).await {
            Err(failure) if matches!(failure.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                call.send(Some((header::AUTHORIZATION, password))).await
            }
            result => result,
        }
    }
}

/// The connections for one keyspace. Its client checks that each server honours the selection.
struct Upstream {
    keyspace: String,
    client: Client,
    lane: Lane,
}

impl Members {
    pub async fn connect(
        endpoints: Vec<String>,
        connect: ConnectOptions,
        keyspace: String,
        user: Option<(String, String)>,
    ) -> Result<Self, Status> {
        let connect = connect.for_outages(true);
        let user = match user {
            Some((name, password)) => {
                let options = connect.clone().keyspace(&keyspace).user(&name, &password);
                let login = Client::connect(&endpoints, options).await.map_err(status)?;
                let password = basic(&name, &password).filter(|_| keyspace.is_empty());
                Some(User { name, login, password })
            }
            None => None,
        };
        let members = Self {
            endpoints,
            connect,
            keyspace,
            user,
            upstreams: Mutex::default(),
            budget: Budget::new(None).with_cap(Use::Requests, RESPONSE_BYTES_MAX),
        };
        members.upstream(&members.keyspace).await?;
        Ok(members)
    }

    pub fn keyspace(&self) -> &str {
        &self.keyspace
    }

    pub fn user(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.name.as_str())
    }

    /// Makes calls avoid members that hang or have no leader.
    pub async fn probe(&self) -> ! {
        loop {
            let clients: Vec<_> =
                self.upstreams.lock().iter().map(|it| it.client.with_timeout(PROBE_TIMEOUT)).collect();
            join_all(clients.iter().map(Client::probe)).await;
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Makes one call. `headers` are those of the browser's request.
    pub async fn call(&self, method: &JsonMethod, headers: &HeaderMap, frame: Bytes) -> Result<Responses, Status> {
        let keyspace = headers.get(KEYSPACE_HEADER).map(|name| String::from_utf8_lossy(name.as_bytes()));
        let upstream = self.upstream(keyspace.as_deref().unwrap_or_default()).await?;
        let call = Call {
            upstream: &upstream,
            budget: &self.budget,
            method,
            needs_leader: headers.contains_key("grpc-metadata-hasleader"),
            frame,
        };
        let page_token = headers.get(header::AUTHORIZATION).cloned();
        let is_by_cli_user =
            page_token.is_none() && upstream.keyspace == self.keyspace && method.grpc_path() != AUTHENTICATE;
        match self.user.as_ref().filter(|_| is_by_cli_user) {
            Some(user) => user.send(&call).await,
            None => call.send_token(page_token).await,
        }
    }

    async fn upstream(&self, keyspace: &str) -> Result<Arc<Upstream>, Status> {
        let known = self.upstreams.lock().iter().find(|it| it.keyspace == keyspace).cloned();
        let upstream = match known {
            Some(upstream) => upstream,
            None => {
                let client = Client::connect(&self.endpoints, self.connect.clone().keyspace(keyspace)).await;
                Arc::new(Upstream {
                    keyspace: keyspace.to_owned(),
                    client: client.map_err(status)?,
                    lane: Lane::default(),
                })
            }
        };
        let mut upstreams = self.upstreams.lock();
        upstreams.retain(|it| it.keyspace != keyspace);
        upstreams.push_front(Arc::clone(&upstream));
        upstreams.truncate(KEYSPACES_MAX);
        Ok(upstream)
    }
}

/// A call that can be sent more than once.
#[derive(Clone)]
struct Call<'a> {
    upstream: &'a Arc<Upstream>,
    budget: &'a Budget,
    method: &'a JsonMethod,
    needs_leader: bool,
    frame: Bytes,
}

impl Call<'_> {
    async fn send_token(&self, token: Option<HeaderValue>) -> Result<Responses, Status> {
        self.send(token.map(|token| (TOKEN_HEADER, token))).await
    }

    async fn send(&self, credentials: Option<(HeaderName, HeaderValue)>) -> Result<Responses, Status> {
        let upstream = Arc::clone(self.upstream);
        let response = upstream.client.forward(&upstream.lane, || Some(self.request(credentials.clone()))).await?;
        let source = Source::local(response_data(response, lost));
        let mut reader = MessageReader::new(
            source,
            Encoding::Gzip,
            Payer::internal(self.budget).received(Use::Requests),
            RESPONSE_BYTES_MAX,
        );
        let first = reader.next().await?.ok_or_else(|| lost("the response is empty"))?;
        if !self.method.is_streaming() {
            // The status follows the message.
            reader.next().await?;
        }
        // The stream holds the upstream, because dropping that closes its connections.
        let rest = stream::try_unfold((reader, upstream), |(mut reader, upstream)| async move {
            let message = reader.next().await?;
            Ok::<_, Status>(message.map(|message| (message, (reader, upstream))))
        });
        Ok((first, rest.boxed()))
    }

    fn request(&self, credentials: Option<(HeaderName, HeaderValue)>) -> Request<MemberBody> {
        let mut request = Request::new(MemberBody::new(Full::new(self.frame.clone())));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = Uri::from_static(self.method.grpc_path());
        let headers = request.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        // Tells the member that the request is a browser's, although this process may run on its machine.
        headers.insert(header::VIA, HeaderValue::from_static("1.1 quorate-ui"));
        if self.needs_leader {
            headers.insert(REQUIRES_LEADER_HEADER, HeaderValue::from_static("true"));
        }
        headers.extend(credentials);
        request
    }
}

/// The scheme cannot express a name with a colon.
fn basic(name: &str, password: &str) -> Option<HeaderValue> {
    let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).ok().filter(|_| !name.contains(':'))?;
    value.set_sensitive(true);
    Some(value)
}

fn status(error: Error) -> Status {
    Status::new(error.code().unwrap_or(Code::InvalidArgument), error.to_string())
}

fn lost(cause: &str) -> Status {
    Status::unavailable(format!("the connection to the member was lost: {cause}"))
}
