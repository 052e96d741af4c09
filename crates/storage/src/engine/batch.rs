//! The unit in which engines are written.

/// What a buffer grows by beyond half of its size, so that the state row fits after one large row.
const SLACK_BYTES: usize = 4 << 10;

/// Puts and deletes that are written atomically. The last operation on a key wins.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The keys and values, one after the other.
    data: Vec<u8>,
    /// The length of each key, and of its value unless it is deleted.
    lengths: Vec<(usize, Option<usize>)>,
    pub(super) deletes: usize,
    /// Whether writing this batch allows space to be freed later.
    reclaims_space: bool,
    /// See [`Batch::allow_split_records`].
    pub(super) allows_split_records: bool,
    /// Whether it is one of many that append rows, so that its pages are consecutive and cheap to sync.
    pub(super) is_bulk: bool,
}

impl Batch {
    /// Creates a batch that allows space to be freed later. Like one that mostly deletes, it may use the last free
    /// space.
    pub(crate) fn reclaiming() -> Self {
        Self { reclaims_space: true, ..Self::default() }
    }

    /// Creates a batch with the same settings, and no operations.
    pub(super) fn empty_copy(&self) -> Self {
        Self { data: Vec::new(), lengths: Vec::with_capacity(self.len()), deletes: 0, ..*self }
    }

    /// From this batch on, lets the engine store a record in parts. The batch must also write a format version that
    /// keeps out the releases which cannot join them.
    pub(crate) fn allow_split_records(&mut self) {
        self.allows_split_records = true;
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.put_parts(&key, &[&value]);
    }

    /// Sets `key` to the concatenation of `parts`, and returns that.
    pub(crate) fn put_parts(&mut self, key: &[u8], parts: &[&[u8]]) -> &[u8] {
        let value_bytes = parts.iter().map(|part| part.len()).sum();
        self.begin(key, Some(value_bytes));
        parts.iter().for_each(|part| self.data.extend_from_slice(part));
        &self.data[self.data.len() - value_bytes..]
    }

    /// Deletes `key` if it exists.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.deletes += 1;
        self.begin(&key, None);
    }

    /// Adds an operation's key, and makes space for its value.
    fn begin(&mut self, key: &[u8], value_bytes: Option<usize>) {
        let bytes = key.len() + value_bytes.unwrap_or(0);
        if self.data.capacity() - self.data.len() < bytes {
            self.data.reserve_exact(bytes + self.data.len() / 2 + SLACK_BYTES);
        }
        self.data.extend_from_slice(key);
        self.lengths.push((key.len(), value_bytes));
    }

    /// The size of all keys and values.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    /// The number of operations.
    pub fn len(&self) -> usize {
        self.lengths.len()
    }

    /// Whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    pub(super) fn frees_space(&self) -> bool {
        self.reclaims_space || self.deletes * 2 > self.len()
    }

    /// The operations in insertion order. A value of `None` is a delete.
    pub fn operations(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut rest = self.data.as_slice();
        let mut take = move |bytes: usize| {
            let (taken, after) = rest.split_at(bytes);
            rest = after;
            taken
        };
        self.lengths.iter().map(move |(key_bytes, value_bytes)| (take(*key_bytes), value_bytes.map(&mut take)))
    }
}
