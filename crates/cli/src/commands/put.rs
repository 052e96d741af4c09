//! `put`, which is also an operation of `txn`.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_interop::literal;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, PutResponse};
use quorate_proto::quorate_v1::PutWithTtlRequest;

use super::browse::failure;
use super::write::{self, Condition};
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::parse_int;
use crate::input::Input;
use crate::options::bytes;
use crate::output::Reply;

/// Arguments of `put`.
#[derive(Debug, Clone, Default, Args)]
pub struct PutArgs {
    /// Key to write
    #[arg(value_name = "KEY")]
    key: Option<OsString>,

    /// Value to write; read from standard input if omitted
    #[arg(value_name = "VALUE")]
    value: Option<OsString>,

    /// ID of the lease to attach the key to, in hexadecimal
    #[arg(long, default_value = "0", value_name = "ID")]
    lease: String,

    /// Delete the key after this long, such as 30s or 2h; a plain number is seconds
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, conflicts_with_all = ["lease", "ignore_lease"])]
    ttl: Option<i64>,

    /// Also print the previous key-value pair
    #[arg(long)]
    prev_kv: bool,

    /// Keep the key's current value
    #[arg(long)]
    ignore_value: bool,

    /// Keep the key's current lease
    #[arg(long)]
    ignore_lease: bool,

    /// Write only if the key does not exist; otherwise exit with 7
    #[arg(long, conflicts_with_all = ["if_revision", "ignore_value", "ignore_lease"])]
    if_absent: bool,

    /// Write only if the key was last modified at this revision; otherwise exit with 7
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    if_revision: Option<i64>,
}

impl PutArgs {
    /// Builds the request. Calls `stdin` if the value is not an argument.
    pub fn request(self, stdin: impl FnOnce() -> io::Result<Vec<u8>>) -> Result<PutRequest, CliError> {
        const USAGE: &str = "put command needs 1 argument and input from stdin or 2 arguments";
        if self.ttl.is_some() {
            return Err(CliError::usage("--ttl cannot be used in a transaction; grant a lease and use --lease"));
        }
        if self.if_absent || self.if_revision.is_some() {
            return Err(CliError::usage(
                "--if-absent and --if-revision cannot be used in a transaction; use a compare",
            ));
        }
        let key = self.key.ok_or_else(|| CliError::usage(USAGE))?;
        let value = match self.value {
            Some(_) if self.ignore_value => {
                return Err(CliError::usage("put command needs only 1 argument when 'ignore-value' is set"));
            }
            None if self.ignore_value => Bytes::new(),
            Some(value) => bytes(&value),
            None => match stdin() {
                Ok(value) if !value.is_empty() => Bytes::from(value),
                Ok(_) => return Err(CliError::usage(USAGE)),
                Err(error) => return Err(CliError::failed(format!("cannot read the value: {error}"))),
            },
        };
        let lease = parse_int(&self.lease, 16)
            .map_err(|error| CliError::usage(format!("bad lease ID ({error}), expecting ID in Hex")))?;
        Ok(PutRequest {
            key: bytes(&key),
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }

    /// Writes the key.
    pub async fn run(mut self, context: &Context) -> Result<(), CliError> {
        let ttl = self.ttl.take();
        let revision = std::mem::take(&mut self.if_absent).then_some(0).or(self.if_revision.take());
        let request = self.request(|| Input::for_request(context.options.max_request_bytes).all())?;
        let client = context.client().await?;
        // With one endpoint, there is no other member to ask after a lost response.
        if revision.is_some() || client.endpoints().len() > 1 {
            let db = match ttl {
                Some(seconds) => client.db().with_ttl(Duration::from_secs(seconds.unsigned_abs())),
                None => client.db(),
            };
            let condition = revision.map(|revision| Condition { key: request.key.clone(), revision });
            return write::send(context, &db, Request::RequestPut(request), condition).await;
        }
        let Some(ttl) = ttl else { return context.print(Reply::Put(&client.kv().put(request).await?)) };
        let mut expiring = PutWithTtlRequest::default();
        expiring.key = request.key;
        expiring.value = request.value;
        expiring.prev_kv = request.prev_kv;
        expiring.ignore_value = request.ignore_value;
        expiring.ttl_seconds = ttl;
        let response = client.browse().put_with_ttl(expiring).await.map_err(failure)?;
        context.print(Reply::Put(&PutResponse { header: response.header, prev_kv: response.prev_kv }))
    }
}

fn parse_ttl(text: &str) -> Result<i64, &'static str> {
    literal::parse_ttl_seconds(text).ok_or("expected a positive duration, such as 30s, 5m or 24h")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exit;

    #[test]
    fn the_value_comes_from_standard_input_if_it_is_not_an_argument() {
        let put = PutArgs { key: Some("a".into()), lease: "0".into(), ..PutArgs::default() };
        let value = |stdin: &'static [u8]| put.clone().request(|| Ok(stdin.to_vec())).map(|request| request.value);
        assert_eq!(value(b"x\0\xff\n"), Ok(Bytes::from_static(b"x\0\xff\n")));
        assert_eq!(value(b"").unwrap_err().exit, Exit::BadArguments);
    }
}
