//! The second write pass, which serializes the planned pages.

use crate::page::{
    ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_FREELIST, FLAG_LEAF, FLAG_META, HEADER_BYTES, MAGIC, META_BYTES,
    PAGE_BYTES, VERSION, fnv1a, header,
};
use crate::plan::{Plan, PlannedPage};

/// The elements passed to the writer differ from the planned ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bucket elements do not match the plan")]
pub struct PlanMismatch;

/// An element of a leaf.
struct Element {
    flags: u32,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Serializes a file sequentially, buffering one leaf at a time.
pub struct Writer {
    plan: Plan,
    /// Indexes of the bucket and leaf being written.
    bucket: usize,
    leaf: usize,
    elements: Vec<Element>,
}

impl Writer {
    /// Starts a file by appending the meta pages and the freelist to `out`.
    pub fn new(plan: Plan, out: &mut Vec<u8>) -> Self {
        for id in 0..2 {
            put_meta(id, &plan, out);
        }
        out.extend(header(2, FLAG_FREELIST, 0, 0));
        pad(out, HEADER_BYTES);
        Self { plan, bucket: 0, leaf: 0, elements: Vec::new() }
    }

    /// Adds the next element of the current bucket, and appends the leaf to `out` once it is complete.
    ///
    /// # Errors
    /// [`PlanMismatch`], after which the output must be discarded.
    pub fn add(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
        self.elements.push(Element { flags: 0, key: key.to_vec(), value: value.to_vec() });
        let leaf =
            self.plan.buckets.get(self.bucket).and_then(|bucket| bucket.leaves.get(self.leaf)).ok_or(PlanMismatch)?;
        if self.elements.len() >= leaf.elements {
            put_leaf(leaf, &self.elements, out)?;
            self.elements.clear();
            self.leaf += 1;
        }
        Ok(())
    }

    /// Finishes the current bucket and moves to the next.
    ///
    /// # Errors
    /// [`PlanMismatch`] if elements are missing.
    pub fn end_bucket(&mut self, out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
        let bucket = self.plan.buckets.get(self.bucket).ok_or(PlanMismatch)?;
        if let ([only], 0) = (bucket.leaves.as_slice(), self.leaf)
            && only.elements == 0
        {
            put_leaf(only, &[], out)?;
            self.leaf = 1;
        }
        if self.leaf != bucket.leaves.len() || !self.elements.is_empty() {
            return Err(PlanMismatch);
        }
        let mut below = &bucket.leaves;
        for level in &bucket.branches {
            let mut children = below.iter();
            for branch in level {
                put_branch(branch, children.by_ref().take(branch.elements), out);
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
        let elements = self.plan.buckets.iter();
        let elements: Vec<_> = elements
            .map(|planned| Element { flags: FLAG_BUCKET, key: planned.name.clone(), value: bucket(planned.root) })
            .collect();
        put_leaf(&self.plan.root(), &elements, out)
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

fn put_leaf(leaf: &PlannedPage, elements: &[Element], out: &mut Vec<u8>) -> Result<(), PlanMismatch> {
    let content = elements.iter().map(|element| ELEMENT_BYTES + element.key.len() + element.value.len());
    let first = elements.first().map_or(&[][..], |element| &element.key);
    if HEADER_BYTES + content.sum::<usize>() != leaf.bytes || elements.len() != leaf.elements || *first != *leaf.first {
        return Err(PlanMismatch);
    }
    put_header(leaf, FLAG_LEAF, out);
    let mut distance = elements.len() * ELEMENT_BYTES;
    for element in elements {
        for number in [element.flags, distance as u32, element.key.len() as u32, element.value.len() as u32] {
            out.extend(number.to_le_bytes());
        }
        distance = distance + element.key.len() + element.value.len() - ELEMENT_BYTES;
    }
    for element in elements {
        out.extend_from_slice(&element.key);
        out.extend_from_slice(&element.value);
    }
    pad(out, leaf.bytes);
    Ok(())
}

fn put_branch<'a>(branch: &PlannedPage, children: impl Iterator<Item = &'a PlannedPage>, out: &mut Vec<u8>) {
    put_header(branch, FLAG_BRANCH, out);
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
    pad(out, branch.bytes);
}

fn put_header(page: &PlannedPage, flags: u16, out: &mut Vec<u8>) {
    // The plan keeps both counts within range.
    out.extend(header(page.id, flags, page.elements as u16, (page.pages() - 1) as u32));
}

/// Pads a page of `bytes` bytes with zeros to the next page boundary.
fn pad(out: &mut Vec<u8>, bytes: usize) {
    let rest = bytes.next_multiple_of(PAGE_BYTES as usize) - bytes;
    out.resize(out.len() + rest, 0);
}
