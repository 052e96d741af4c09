//! Replaces the `tls` module in a build without that feature. An endpoint that needs TLS is an error, never plaintext.

use quorate_endpoint::TlsClient;

use crate::{ConnectOptions, Error};

#[derive(Debug)]
pub(crate) struct Tls;

impl Tls {
    pub(crate) fn new(_options: &ConnectOptions) -> Result<Self, Error> {
        Ok(Self)
    }

    pub(crate) fn is_configured(&self) -> bool {
        false
    }

    pub(crate) fn client(&self) -> Result<TlsClient, Error> {
        Err(Error::InvalidArgument("the endpoint needs TLS; enable the `tls` feature of quorate-client".into()))
    }
}

pub(crate) fn is_refusal(_text: &str) -> bool {
    false
}
