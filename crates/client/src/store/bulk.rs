//! Reads and writes of more keys than one transaction holds. They are split into transactions, which run concurrently.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::request_op::Request;

use super::{AnyStore, Bytes, Code, Error, GetOptions, KeyValue, Op, OpResponse, Txn};

/// The default limit of a transaction.
const GETS_MAX: usize = 128;
/// A round number that leaves room for the request ID.
const PUTS_MAX: usize = 100;
/// Well below the default limit of a request, 1.5 MiB.
const PUT_BYTES_MAX: usize = 1 << 20;
const CONCURRENT_REQUESTS: usize = 16;

type Pair = (Bytes, Bytes);

/// Whether a smaller request may pass, as on a server with lower limits than the default ones.
fn is_too_large(error: &Error) -> bool {
    let Error::Rejected { message, .. } = error else { return false };
    ["etcdserver: too many operations", "etcdserver: request is too large"].iter().any(|text| message.starts_with(text))
}

pub(super) async fn get(store: &AnyStore, keys: &[Vec<u8>]) -> Result<Vec<Option<KeyValue>>, Error> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let (first, rest) = keys.split_at(keys.len().min(GETS_MAX));
    let (revision, mut found) = read(store, first, 0).await?;
    let reads: Vec<_> = rest.chunks(GETS_MAX).map(|keys| read(store, keys, revision)).collect();
    let mut reads = stream::iter(reads).buffered(CONCURRENT_REQUESTS);
    while let Some((_, more)) = reads.try_next().await? {
        found.extend(more);
    }
    Ok(found)
}

/// A revision, and the entry that each key had then.
type Entries = (i64, Vec<Option<KeyValue>>);

/// Reads at `revision`, or with 0 at the latest one.
fn read<'a>(store: &'a AnyStore, keys: &'a [Vec<u8>], revision: i64) -> BoxFuture<'a, Result<Entries, Error>> {
    let gets = keys.iter().map(|key| Op::get(key.clone(), GetOptions::new().revision(revision)));
    let txn = Txn::new().then(gets);
    Box::pin(async move {
        let response = match txn.execute(store.clone()).await {
            // The response may also be what is too large.
            Err(error) if keys.len() > 1 && (is_too_large(&error) || error.code() == Some(Code::ResourceExhausted)) => {
                let (left, right) = keys.split_at(keys.len() / 2);
                let (revision, mut found) = read(store, left, revision).await?;
                found.extend(read(store, right, revision).await?.1);
                return Ok((revision, found));
            }
            outcome => outcome?,
        };
        let revision = if revision == 0 { response.revision } else { revision };
        let found = response.responses.into_iter().map(|response| match response {
            OpResponse::Get(mut get) => get.kvs.pop(),
            OpResponse::Put(_) | OpResponse::Delete(_) | OpResponse::Txn(_) => None,
        });
        Ok((revision, found.collect()))
    })
}

/// Returns the revision of the last write, or 0 if there is none.
pub(super) async fn put(store: &AnyStore, pairs: BTreeMap<Vec<u8>, Vec<u8>>) -> Result<i64, Error> {
    if pairs.contains_key(&Vec::new()) {
        return Err(Error::InvalidArgument("a key is empty".into()));
    }
    let total = pairs.len();
    let mut waiting = chunks(pairs);
    let mut running = FuturesUnordered::new();
    let mut written = 0;
    let mut revision = 0;
    let mut failure: Option<Error> = None;
    loop {
        while failure.is_none() && running.len() < CONCURRENT_REQUESTS {
            let Some(chunk) = waiting.pop() else { break };
            running.push(write(store, chunk));
        }
        let Some((mut chunk, outcome)) = running.next().await else { break };
        match outcome {
            Ok(chunk_revision) => {
                written += chunk.len();
                revision = chunk_revision.max(revision);
            }
            Err(error) if is_too_large(&error) && chunk.len() > 1 => {
                waiting.push(chunk.split_off(chunk.len() / 2));
                waiting.push(chunk);
            }
            Err(error) if failure.is_none() || error.is_unknown_outcome() => failure = Some(error),
            Err(_) => {}
        }
    }
    match failure {
        None => Ok(revision),
        Some(error) if written == 0 => Err(error),
        // Every other error promises that nothing was written.
        Some(error) => Err(Error::UnknownOutcome {
            code: error.code().unwrap_or(Code::Unknown),
            message: format!("only {written} of {total} keys were written for certain: {error}"),
        }),
    }
}

/// The last chunk has the first keys.
fn chunks(pairs: BTreeMap<Vec<u8>, Vec<u8>>) -> Vec<Vec<Pair>> {
    let mut chunks: Vec<Vec<Pair>> = Vec::new();
    let mut chunk_bytes = 0;
    for (key, value) in pairs {
        let bytes = key.len() + value.len();
        let pair = (key.into(), value.into());
        chunk_bytes += bytes;
        match chunks.last_mut() {
            Some(chunk) if chunk.len() < PUTS_MAX && chunk_bytes <= PUT_BYTES_MAX => chunk.push(pair),
            Some(_) | None => {
                chunks.push(vec![pair]);
                chunk_bytes = bytes;
            }
        }
    }
    chunks.reverse();
    chunks
}

async fn write(store: &AnyStore, chunk: Vec<Pair>) -> (Vec<Pair>, Result<i64, Error>) {
    let txn = Txn::new().then(chunk.iter().map(put_of));
    let outcome = store.write_txn(txn).await;
    (chunk, outcome.map(|response| response.revision))
}

fn put_of((key, value): &Pair) -> Op {
    Request::RequestPut(PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() }).into()
}
