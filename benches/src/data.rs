//! The keys and values that the benchmarks write.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::connection::Connection;
use crate::pods::pod;
use crate::streams::stamp;

/// The form of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// 24 bytes that sort in the order of their numbers.
    Short,
    /// 60 bytes, like the keys of pods in 1,000 namespaces. Consecutive numbers sort far apart.
    Kubernetes,
}

/// The keys and values of a run.
#[derive(Clone, Debug)]
pub struct Data {
    /// The number of distinct keys.
    pub keys: u64,
    /// The value size in bytes, at least [`STAMP_BYTES`](crate::streams::STAMP_BYTES).
    pub value_bytes: usize,
    /// The form of the keys.
    pub layout: Layout,
}

impl Data {
    /// Puts every key, in large transactions. `lease` is 0 for none.
    ///
    /// # Errors
    /// The first transaction that fails.
    pub async fn load(&self, connection: &Connection, values: &ValuePool, lease: i64) -> anyhow::Result<()> {
        const IN_FLIGHT: usize = 4;
        let batch = ((1 << 20) / values.get(0).len()).clamp(1, 128);
        let txns = (0..self.keys).step_by(batch).map(|first| {
            let pairs = (first..self.keys).take(batch).map(|number| (self.key(number), values.get(number)));
            let mut kv = connection.kv();
            let txn = put_all(pairs, lease);
            async move { kv.txn(txn).await.map(drop) }
        });
        Ok(futures::stream::iter(txns).buffer_unordered(IN_FLIGHT).try_collect().await?)
    }

    /// Returns the key with this number. Numbers from [`Data::keys`] upwards give further keys in [`Data::range`].
    pub fn key(&self, number: u64) -> Bytes {
        match self.layout {
            Layout::Short => format!("k{number:023}").into(),
            Layout::Kubernetes => {
                // Multiplying by an odd number permutes the 60-bit integers, so the keys are distinct.
                let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) & ((1 << 60) - 1);
                let namespace = (hash >> 32) % 1000;
                let deployment = (hash >> 16) % 100;
                let template = hash >> 20;
                let pod = hash & 0xf_ffff;
                format!("/registry/pods/namespace-{namespace:04}/deployment-{deployment:02}-{template:010x}-{pod:05x}")
                    .into()
            }
        }
    }

    /// The range that contains every key.
    pub fn range(&self) -> Range<Bytes> {
        match self.layout {
            Layout::Short => "k".into().."l".into(),
            Layout::Kubernetes => "/registry/pods/".into().."/registry/pods0".into(),
        }
    }

    /// A request for every key.
    pub fn list(&self) -> RangeRequest {
        let range = self.range();
        RangeRequest { key: range.start, range_end: range.end, ..Default::default() }
    }

    /// A watch of every key.
    pub fn watch(&self) -> WatchCreateRequest {
        let range = self.range();
        WatchCreateRequest { key: range.start, range_end: range.end, ..Default::default() }
    }

    /// Returns the current timestamp followed by bytes from `random`, which must be as long as a value.
    pub fn value(&self, random: &[u8]) -> Bytes {
        let mut value = Vec::with_capacity(self.value_bytes);
        value.extend_from_slice(&stamp());
        value.extend_from_slice(&random[value.len()..]);
        value.into()
    }
}

/// Values that are made once and used in turn. They repeat too far apart for a compressor to notice.
pub struct ValuePool(Vec<Bytes>);

impl ValuePool {
    /// Values that do not compress.
    pub fn random(value_bytes: usize) -> Self {
        Self::random_for(u64::MAX, value_bytes)
    }

    /// Like [`ValuePool::random`], with no more values than there are keys.
    pub fn random_for(keys: u64, value_bytes: usize) -> Self {
        let mut all = vec![0; (16_usize << 20).div_ceil(value_bytes).min(keys as usize) * value_bytes];
        SmallRng::seed_from_u64(0).fill_bytes(&mut all);
        Self(all.chunks(value_bytes).map(Bytes::copy_from_slice).collect())
    }

    /// [Pods](crate::pods) for this many keys.
    pub fn pods(keys: u64) -> Self {
        Self((0..keys.min(10_000)).map(|number| pod(number, 0).1).collect())
    }

    /// The value of the key with this number.
    pub fn get(&self, number: u64) -> Bytes {
        self.0[number as usize % self.0.len()].clone()
    }
}

/// A transaction that puts every pair with `lease`, or without one if it is 0.
pub fn put_all(pairs: impl Iterator<Item = (Bytes, Bytes)>, lease: i64) -> TxnRequest {
    let put = |(key, value)| Request::RequestPut(PutRequest { key, value, lease, ..Default::default() });
    TxnRequest { success: pairs.map(|pair| RequestOp { request: Some(put(pair)) }).collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn kubernetes_keys_are_distinct_scattered_and_60_bytes_long() {
        let data = Data { keys: 10_000, value_bytes: 8, layout: Layout::Kubernetes };
        let keys: Vec<_> = (0..data.keys).map(|number| data.key(number)).collect();
        assert!(keys.iter().all(|key| key.len() == 60 && data.range().contains(key)));
        assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), keys.len());
        assert_eq!(keys.iter().map(|key| &key[..30]).collect::<BTreeSet<_>>().len(), 1000);
        let descents = keys.windows(2).filter(|pair| pair[0] > pair[1]).count();
        assert!((2000..8000).contains(&descents), "{descents}");
    }
}
