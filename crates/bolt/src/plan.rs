//! The first write pass, which computes page sizes and assigns page ids.

use crate::page::{ELEMENT_BYTES, HEADER_BYTES, PAGE_BYTES};

/// Target maximum size of a leaf or branch. A single large element may exceed it. It is larger than bbolt's own pages
/// to keep the plan small; bbolt splits such a page when it next writes to it.
const FILL_BYTES: usize = 64 << 10;
/// The element count is 16 bits, and bbolt reserves the highest value.
const ELEMENTS_MAX: usize = 0xfff0;
/// The fewest children a branch may have.
const CHILDREN_MIN: usize = 2;
/// The first data page, after the two meta pages and the freelist.
pub(crate) const FIRST_PAGE: u64 = 3;

/// A page to be written.
#[derive(Clone, Debug)]
pub(crate) struct PlannedPage {
    pub id: u64,
    /// The first key in the page's subtree.
    pub first: Box<[u8]>,
    pub elements: usize,
    /// Total size of the header, elements, keys and values.
    pub bytes: usize,
    /// If not, `bytes` and the length of `first` are only upper bounds.
    pub is_exact: bool,
}

impl PlannedPage {
    fn new() -> Self {
        Self { id: 0, first: Box::default(), elements: 0, bytes: HEADER_BYTES, is_exact: true }
    }

    fn fits(&self, bytes: usize) -> bool {
        self.elements == 0 || self.elements < ELEMENTS_MAX && self.bytes + bytes <= FILL_BYTES
    }

    pub fn pages(&self) -> u64 {
        (self.bytes as u64).div_ceil(PAGE_BYTES)
    }

    fn add(&mut self, key: &[u8], value_bytes: usize) {
        if self.elements == 0 {
            self.first = key.into();
        }
        self.elements += 1;
        self.bytes += ELEMENT_BYTES + key.len() + value_bytes;
    }
}

/// The leaf layout of one bucket, computed from the lengths of its elements.
#[derive(Clone, Debug)]
pub struct BucketPlan {
    leaves: Vec<PlannedPage>,
}

impl Default for BucketPlan {
    fn default() -> Self {
        Self { leaves: vec![PlannedPage::new()] }
    }
}

impl BucketPlan {
    /// Adds an element. Keys must be added in ascending order.
    pub fn add(&mut self, key: &[u8], value_bytes: usize) {
        if self.leaves.last().is_none_or(|leaf| !leaf.fits(ELEMENT_BYTES + key.len() + value_bytes)) {
            self.leaves.push(PlannedPage::new());
        }
        if let Some(leaf) = self.leaves.last_mut() {
            leaf.add(key, value_bytes);
        }
    }

    /// Adds an element whose key is a prefix of `key`, and whose value has at most `value_bytes`. Padding fills the rest.
    #[doc(hidden)]
    pub fn add_at_most(&mut self, key: &[u8], value_bytes: usize) {
        self.add(key, value_bytes);
        if let Some(leaf) = self.leaves.last_mut() {
            leaf.is_exact = false;
        }
    }
}

/// A bucket's tree with page ids assigned. `branches` holds one list per level, lowest level first.
pub(crate) struct PlannedBucket {
    pub name: Vec<u8>,
    pub leaves: Vec<PlannedPage>,
    pub branches: Vec<Vec<PlannedPage>>,
    pub root: u64,
}

/// The layout of a whole file.
pub struct Plan {
    pub(crate) buckets: Vec<PlannedBucket>,
    /// Number of pages before the root leaf, which lists the buckets and comes last.
    pages: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self { buckets: Vec::new(), pages: FIRST_PAGE }
    }
}

impl Plan {
    /// Adds a bucket and assigns its page ids. Buckets must be added in ascending name order.
    pub fn add(&mut self, name: &[u8], bucket: BucketPlan) {
        let bucket = plan_bucket(name.to_vec(), bucket, &mut self.pages);
        self.buckets.push(bucket);
    }

    /// The byte offset at which the next bucket will start.
    pub fn next_offset(&self) -> u64 {
        self.pages * PAGE_BYTES
    }

    /// The size of the file, in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.pages() * PAGE_BYTES
    }

    /// The size of the file, in pages.
    pub(crate) fn pages(&self) -> u64 {
        self.pages + self.root().pages()
    }

    /// The root leaf, which lists the buckets.
    pub(crate) fn root(&self) -> PlannedPage {
        let mut root = PlannedPage::new();
        for bucket in &self.buckets {
            root.add(&bucket.name, ELEMENT_BYTES);
        }
        root.id = self.pages;
        root
    }
}

fn plan_bucket(name: Vec<u8>, plan: BucketPlan, pages: &mut u64) -> PlannedBucket {
    let mut leaves = plan.leaves;
    assign_page_ids(&mut leaves, pages);
    let mut branches: Vec<Vec<PlannedPage>> = Vec::new();
    loop {
        let below = branches.last().unwrap_or(&leaves);
        if let [root] = below.as_slice() {
            let root = root.id;
            return PlannedBucket { name, leaves, branches, root };
        }
        let mut level = branches_over(below);
        assign_page_ids(&mut level, pages);
        branches.push(level);
    }
}

/// Groups two or more pages under branches. Each branch gets at least two children, even if it then exceeds
/// [`FILL_BYTES`], because bbolt panics when it rebalances a page that has no sibling.
fn branches_over(children: &[PlannedPage]) -> Vec<PlannedPage> {
    let mut level = Vec::new();
    let mut branch = PlannedPage::new();
    for (index, child) in children.iter().enumerate() {
        let can_split = branch.elements >= CHILDREN_MIN && children.len() - index >= CHILDREN_MIN;
        if can_split && !branch.fits(ELEMENT_BYTES + child.first.len()) {
            level.push(std::mem::replace(&mut branch, PlannedPage::new()));
        }
        branch.add(&child.first, 0);
    }
    level.push(branch);
    level
}

fn assign_page_ids(level: &mut [PlannedPage], pages: &mut u64) {
    for page in level {
        page.id = *pages;
        *pages += page.pages();
    }
}
