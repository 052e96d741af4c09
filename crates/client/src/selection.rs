//! Selects a keyspace with request metadata.
//!
//! etcd and older members ignore the metadata and would use their only keyspace. A connection therefore carries no
//! request for a named keyspace until the server has confirmed the selection.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::io;

use http::HeaderMap;
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_client::HealthClient;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::Error;
use crate::endpoints::{Backend, Endpoints};

const METADATA_KEY: &str = "quorate-keyspace";
const NAME_BYTES_MAX: usize = 63;

/// The prefix of the error for a server that ignores the selection.
const UNSUPPORTED: &str = "the server does not support keyspaces";

/// A valid keyspace name.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    name: String,
    value: MetadataValue<Ascii>,
}

impl Selection {
    pub(crate) fn new(name: &str) -> Result<Self, Error> {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.trim_matches('-') == name
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
        match name.parse() {
            Ok(value) if is_valid => Ok(Self { name: name.to_owned(), value }),
            Ok(_) | Err(_) => Err(Error::InvalidArgument(format!(
                "invalid keyspace name {name:?}: use 1 to {NAME_BYTES_MAX} lowercase letters, digits and inner hyphens"
            ))),
        }
    }

    /// Whether it is not `default`, which every server has.
    pub(crate) fn is_named(&self) -> bool {
        self.name != "default"
    }

    pub(crate) fn apply(&self, metadata: &mut MetadataMap) {
        metadata.insert(METADATA_KEY, self.value.clone());
    }

    /// Applies the selection to a forwarded request, and rejects one that selects another keyspace.
    pub(crate) fn apply_to_forwarded(&self, headers: &mut HeaderMap) -> Result<(), Status> {
        if headers.get_all(METADATA_KEY).iter().any(|other| *other != self.name) {
            return Err(Status::permission_denied(format!("quorate: this proxy serves only keyspace {:?}", self.name)));
        }
        let mut metadata = MetadataMap::from_headers(std::mem::take(headers));
        self.apply(&mut metadata);
        *headers = metadata.into_headers();
        Ok(())
    }

    /// Checks that the server honours the selection, with a call that needs no credentials and has no effect.
    pub(crate) async fn confirm(&self, channel: Channel) -> io::Result<()> {
        let mut request = Request::new(HealthCheckRequest::default());
        self.apply(request.metadata_mut());
        let response = HealthClient::new(channel).check(request).await;
        self.check_response(response.as_ref().map(tonic::Response::metadata))
    }

    fn check_response(&self, response: Result<&MetadataMap, &Status>) -> io::Result<()> {
        if response.unwrap_or_else(Status::metadata).get(METADATA_KEY) == Some(&self.value) {
            return Ok(());
        }
        if let Err(status) = response {
            // The server read the selection. Calls get the same error, or succeed once the keyspace is created.
            if is_unknown_keyspace(status) {
                return Ok(());
            }
            if status.source().is_some() || status.code() != Code::Unimplemented {
                return Err(io::Error::other(format!("cannot select keyspace {:?}: {}", self.name, status.message())));
            }
        }
        let name = &self.name;
        Err(io::Error::other(format!(
            "{UNSUPPORTED}, so {name:?} cannot be selected; it runs etcd or an older Quorate"
        )))
    }
}

/// Whether the server reports that the selected keyspace does not exist.
pub(crate) fn is_unknown_keyspace(status: &Status) -> bool {
    status.code() == Code::NotFound && status.message().starts_with("quorate: keyspace ")
}

/// Whether the failure is that of a connection to a server that ignores the selection.
pub(crate) fn is_unsupported(status: &Status) -> bool {
    status.message().contains(UNSUPPORTED)
}

/// The endpoints at which one call found no keyspace support.
#[derive(Debug, Default)]
pub(crate) struct UnsupportedEndpoints {
    urls: BTreeSet<String>,
}

impl UnsupportedEndpoints {
    /// Records a failed attempt. Rejects the call once every configured endpoint lacks support.
    pub(crate) fn record(&mut self, all: &Endpoints, endpoint: &Backend, status: &Status) -> Result<(), Status> {
        if is_unsupported(status) {
            self.urls.insert(endpoint.url.clone());
            if all.iter().all(|backend| self.urls.contains(&backend.url)) {
                return Err(Status::failed_precondition(format!("{}: {}", endpoint.url, status.message())));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn only_dns_labels_are_names() {
        for name in ["a", "0", "team-a", "default", &"a".repeat(63)] {
            assert!(Selection::new(name).is_ok(), "{name}");
        }
        for name in ["", "-a", "a-", "A", "a b", "a.b", "a\n", "ä", &"a".repeat(64)] {
            assert_matches!(Selection::new(name), Err(Error::InvalidArgument(_)), "{name:?}");
        }
    }

    #[test]
    fn a_connection_is_usable_only_if_the_server_read_the_selection() {
        let echo = |name| {
            let mut metadata = MetadataMap::new();
            Selection::new(name).unwrap().apply(&mut metadata);
            metadata
        };
        for (response, expected) in [
            (Ok(echo("a")), "usable"),
            (Err(Status::with_metadata(Code::Unavailable, "etcdserver: no leader", echo("a"))), "usable"),
            (Err(Status::not_found("quorate: keyspace \"a\" does not exist")), "usable"),
            (Ok(MetadataMap::new()), "unsupported"),
            (Ok(echo("b")), "unsupported"),
            (Err(Status::unimplemented("unknown service")), "unsupported"),
            (Err(Status::not_found("unknown service")), "failed"),
            (Err(Status::unavailable("no healthy upstream")), "failed"),
        ] {
            let outcome = match Selection::new("a").unwrap().check_response(response.as_ref()) {
                Ok(()) => "usable",
                Err(error) if error.to_string().starts_with(UNSUPPORTED) => "unsupported",
                Err(_) => "failed",
            };
            assert_eq!(outcome, expected, "{response:?}");
        }
    }

    #[test]
    fn a_forwarded_request_cannot_select_another_keyspace() {
        let selection = Selection::new("a").unwrap();
        let mut headers = HeaderMap::new();
        selection.apply_to_forwarded(&mut headers).unwrap();
        assert_eq!(headers[METADATA_KEY], "a");
        selection.apply_to_forwarded(&mut headers).unwrap();
        let rejection = Selection::new("b").unwrap().apply_to_forwarded(&mut headers).unwrap_err();
        assert_eq!(rejection.code(), Code::PermissionDenied);
    }
}
