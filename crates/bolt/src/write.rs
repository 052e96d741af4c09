//! The second write pass, which serializes the planned pages.

use crate::page::{
    ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_FREELIST, FLAG_LEAF, FLAG_META, HEADER_BYTES, MAGIC, META_BYTES,
    PAGE_BYTES, VERSION, fnv1a, header,
};
use crate::plan::{Plan, PlannedPage};

/// The buffer of a larger leaf is not kept for the next.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// The elements passed to the writer differ from the planned ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bucket elements do not match the plan")]
pub struct PlanMismatch;

/// The elements of a leaf.
#[derive(Default)]
struct Elements {
    /// The length of each key and value.
    lengths: Vec<(usize, usize)>,
    /// The keys and values, one after the other.
    content: Vec<u8>,
}

impl Elements {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.lengths.push((key.len(), value.len()));
        self.content.extend_from_slice(key);
        self.content.extend_from_slice(value);
    }

    fn first_key(&self) -> &[u8] {
        &self.content[..self.lengths.first().map_or(0, |(key_bytes, _)| *key_bytes)]
    }

    fn matches(&self, leaf: &PlannedPage) -> bool {
        let bytes = HEADER_BYTES + self.lengths.len() * ELEMENT_BYTES + self.content.len();
        let fits = bytes <= leaf.bytes && leaf.first.starts_with(self.first_key());
        let is_exact = bytes == leaf.bytes && *leaf.first == *self.first_key();
        self.lengths.len() == leaf.elements && if leaf.is_exact { is_exact } else { fits }
    }
}

/// Serializes a file sequentially, buffering one leaf at a time.
pub struct Writer {
    plan: Plan,
    /// Indexes of the bucket and leaf being written.
    bucket: usize,
    leaf: usize,
    elements: Elements,
}

impl Writer {
    /// Starts a file by appending the meta pages and the freelist to `out`.
    pub fn new(plan: Plan, out: &mut Vec<u8>) -> Self {
        for id in 0..2 {
            put_meta(id, &plan, out);
        }
        out.extend(header(2, FLAG_FREELIST, 0, 0));
        pad(out, HEADER_BYTES);
        Self { plan, bucket: 0, leaf: 0, elements: Elements::default() }
    }

    /// Adds the next element of the current bucket, and appends the leaf to `out` once it is complete.
    ///
    /// # Errors
    /// [`PlanMismatch`], after which the output must be discarded.
    pub fn add(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
        self.elements.push(key, value);
        let bucket = self.plan.buckets.get_mut(self.bucket).ok_or(PlanMismatch)?;
        let leaf = bucket.leaves.get_mut(self.leaf).ok_or(PlanMismatch)?;
        if self.elements.lengths.len() >= leaf.elements {
            put_leaf(leaf, 0, &self.elements, out)?;
            leaf.first = self.elements.first_key().into();
            self.elements.lengths.clear();
            self.elements.content.clear();
            self.elements.content.shrink_to(KEPT_BYTES_MAX);
            self.leaf += 1;
        }
        Ok(())
    }

    /// Finishes the current bucket and moves to the next.
    ///
    /// # Errors
    /// [`PlanMismatch`] if elements are missing.
    pub fn end_bucket(&mut self, out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
        let bucket = self.plan.buckets.get_mut(self.bucket).ok_or(PlanMismatch)?;
        if let ([only], 0) = (bucket.leaves.as_slice(), self.leaf)
            && only.elements == 0
        {
            put_leaf(only, 0, &Elements::default(), out)?;
            self.leaf = 1;
        }
        if self.leaf != bucket.leaves.len() || !self.elements.lengths.is_empty() {
            return Err(PlanMismatch);
        }
        let mut below = &bucket.leaves;
        for level in &mut bucket.branches {
            let mut rest = below.as_slice();
            for branch in level.iter_mut() {
                let children = rest.split_off(..branch.elements).ok_or(PlanMismatch)?;
                branch.first.clone_from(&children[0].first);
                put_branch(branch, children, out);
            }
            below = level;
        }
        self.bucket += 1;
        self.leaf = 0;
        Ok(())
    }

    /// Finishes the file by appending the root leaf.
    ///
    /// # Errors
    /// [`PlanMismatch`] if buckets are missing.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
        if self.bucket != self.plan.buckets.len() {
            return Err(PlanMismatch);
        }
        let bucket = |root: u64| [root.to_le_bytes(), [0; 8]].concat();
        let mut elements = Elements::default();
        self.plan.buckets.iter().for_each(|planned| elements.push(&planned.name, &bucket(planned.root)));
        put_leaf(&self.plan.root(), FLAG_BUCKET, &elements, out)
    }
}

fn put_meta(id: u64, plan: &Plan, out: &mut Vec<u8>) {
    let mut meta = Vec::with_capacity(META_BYTES);
    for number in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
        meta.extend(number.to_le_bytes());
    }
    // Root page, sequence, freelist page, page count, transaction id. As in a new bbolt file, the two meta pages have
    // transaction ids 0 and 1, and the higher one is current.
    for number in [plan.root().id, 0, 2, plan.pages(), id] {
        meta.extend(number.to_le_bytes());
    }
    meta.extend(fnv1a(&meta).to_le_bytes());
    out.extend(header(id, FLAG_META, 0, 0));
    out.extend_from_slice(&meta);
    pad(out, HEADER_BYTES + META_BYTES);
}

/// `flags` are those of each element.
fn put_leaf(leaf: &PlannedPage, flags: u32, elements: &Elements, out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
    if !elements.matches(leaf) {
        return Err(PlanMismatch);
    }
    let end = put_header(leaf, FLAG_LEAF, out);
    let mut distance = leaf.elements * ELEMENT_BYTES;
    for &(key_bytes, value_bytes) in &elements.lengths {
        for number in [flags, distance as u32, key_bytes as u32, value_bytes as u32] {
            out.extend(number.to_le_bytes());
        }
        distance = distance + key_bytes + value_bytes - ELEMENT_BYTES;
    }
    out.extend_from_slice(&elements.content);
    out.resize(end, 0);
    Ok(())
}

fn put_branch(branch: &PlannedPage, children: &[PlannedPage], out: &mut Vec<u8>) {
    let end = put_header(branch, FLAG_BRANCH, out);
    let mut distance = branch.elements * ELEMENT_BYTES;
    let mut keys = Vec::new();
    for child in children {
        out.extend((distance as u32).to_le_bytes());
        out.extend((child.first.len() as u32).to_le_bytes());
        out.extend(child.id.to_le_bytes());
        keys.extend_from_slice(&child.first);
        distance = distance + child.first.len() - ELEMENT_BYTES;
    }
    out.extend(keys);
    out.resize(end, 0);
}

/// Returns the length that `out` must have at the end of the page.
fn put_header(page: &PlannedPage, flags: u16, out: &mut Vec<u8>) -> usize {
    let end = out.len() + (page.pages() * PAGE_BYTES) as usize;
    out.reserve(end - out.len());
    // The plan keeps both counts within range.
    out.extend(header(page.id, flags, page.elements as u16, (page.pages() - 1) as u32));
    end
}

/// Pads a page of `bytes` bytes with zeros to the next page boundary.
fn pad(out: &mut Vec<u8>, bytes: usize) {
    let rest = bytes.next_multiple_of(PAGE_BYTES as usize) - bytes;
    out.resize(out.len() + rest, 0);
}
