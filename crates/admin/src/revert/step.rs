//! [`Step`]: the guarded write that reverts one key.

use bytes::Bytes;
use quorate_client::{Compare, Is, KeyChange, KeyValue, Op, PutOptions};

/// Within the default limits of a transaction.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// What a revert does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Action {
    /// It is missing now.
    Create,
    /// It has another value or lease now.
    Change,
    /// It did not exist then.
    Delete,
}

/// One write of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// What happens to the key.
    pub action: Action,
    /// The whole key.
    pub key: Bytes,
    /// The value to write. `None` for a deletion.
    pub value: Option<Bytes>,
    /// `None` if the key is missing, or without [`Revert::keep_current_values`](super::Revert::keep_current_values).
    pub current_value: Option<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Step {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
    /// The key's latest write as of the preview, or 0 if it was missing.
    #[prost(int64, tag = "4")]
    mod_revision: i64,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub current_value: Option<Bytes>,
    /// Whether the key had a lease at the point, or has one now.
    #[prost(bool, tag = "6")]
    pub is_leased: bool,
    /// Whether the later steps would do harm without this one, so that the revert stops if its key has changed.
    #[prost(bool, tag = "7")]
    pub is_required: bool,
}

impl From<Step> for Change {
    fn from(step: Step) -> Self {
        Self { action: step.action(), key: step.key, value: step.value, current_value: step.current_value }
    }
}

impl Step {
    pub fn undoing(change: KeyChange) -> Self {
        let KeyChange { before: then, after: now, .. } = change;
        Self {
            key: then.as_ref().or(now.as_ref()).map(|kv| kv.key.clone()).unwrap_or_default(),
            lease: then.as_ref().map_or(0, |kv| kv.lease),
            mod_revision: now.as_ref().map_or(0, |kv| kv.mod_revision),
            is_leased: then.iter().chain(&now).any(|kv| kv.lease != 0),
            is_required: false,
            value: then.map(|kv| kv.value),
            current_value: now.map(|kv| kv.value),
        }
    }

    pub fn required(now: KeyValue, value: Bytes) -> Self {
        Self { key: now.key, value: Some(value), mod_revision: now.mod_revision, is_required: true, ..Self::default() }
    }

    pub fn action(&self) -> Action {
        match (&self.value, self.mod_revision) {
            (None, _) => Action::Delete,
            (Some(_), 0) => Action::Create,
            (Some(_), _) => Action::Change,
        }
    }

    pub fn guard(&self) -> Compare {
        Compare::mod_revision(&self.key[..], Is::Equal, self.mod_revision)
    }

    pub fn op(&self) -> Op {
        match &self.value {
            Some(value) => Op::put(&self.key[..], &value[..], PutOptions::new().lease(self.lease)),
            None => Op::delete(&self.key[..], None),
        }
    }

    pub fn is_as_previewed(&self, current: Option<&KeyValue>) -> bool {
        current.map_or(0, |kv| kv.mod_revision) == self.mod_revision
    }

    pub fn is_done(&self, current: Option<&KeyValue>) -> bool {
        current.map(|kv| (&kv.value, kv.lease)) == self.value.as_ref().map(|value| (value, self.lease))
    }

    /// The guard repeats the key.
    pub fn request_bytes(&self) -> usize {
        2 * self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Groups steps into transactions. A step that exceeds the size limit gets one of its own. Consecutive steps of one `unit`
/// share a transaction, unless they are too many for any.
pub(super) fn batches<E>(
    steps: impl Iterator<Item = Result<Step, E>>,
    unit: impl Fn(&Step) -> Option<usize>,
) -> impl Iterator<Item = Result<Vec<Step>, E>> {
    let mut steps = steps.peekable();
    let mut carried = Vec::new();
    std::iter::from_fn(move || {
        let mut batch: Vec<Step> = std::mem::take(&mut carried);
        let mut bytes: usize = batch.iter().map(Step::request_bytes).sum();
        while let Some(next) = steps.peek() {
            if let Ok(next) = next {
                bytes += next.request_bytes();
                if batch.len() == BATCH_KEYS_MAX || bytes > BATCH_BYTES_MAX && !batch.is_empty() {
                    let unit_start = unit(next).and_then(|open| batch.iter().position(|step| unit(step) == Some(open)));
                    carried =
                        unit_start.filter(|start| *start > 0).map(|start| batch.split_off(start)).unwrap_or_default();
                    break;
                }
            }
            match steps.next()? {
                Ok(step) => batch.push(step),
                Err(error) => return Some(Err(error)),
            }
        }
        (!batch.is_empty()).then_some(Ok(batch))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_split_only_if_no_transaction_holds_it() {
        for (unit, sizes) in [(0..0, [128, 72]), (120..128, [128, 72]), (120..130, [120, 80]), (0..130, [128, 72])] {
            let steps = (0..200).map(|lease| Ok::<_, ()>(Step { lease, ..Step::default() }));
            let found: Vec<_> = batches(steps, |step| unit.contains(&step.lease).then_some(0)).flatten().collect();
            assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), sizes, "{unit:?}");
            assert!(found.concat().iter().map(|step| step.lease).eq(0..200));
        }
    }
}
