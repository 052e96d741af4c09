//! A B+ tree from keys to histories, with prefix-compressed leaves and a count of the live keys in each subtree.
//!
//! Each subtree also records when a key in it was last created or deleted. Its count holds for every revision since,
//! so counting a range visits at most the range's two edges and the leaves that gained or lost keys after the revision.
//! Overwriting a key does not affect that. Bounds on the revisions of its writes let a search for changes skip it.

mod buffer;
mod histories;
mod keys;
mod leaf;
mod node;
mod summary;
#[cfg(test)]
mod testing;

pub(crate) use leaf::Entry;
pub(super) use summary::Wanted;

use super::dirty::RowState;
use super::history::History;
use keys::KeyColumn;
use leaf::Leaf;
use node::{Branch, Effect, Node};
use quorate_core::{KeyMeta, Record, Revision};
use std::ops::ControlFlow;
use summary::Summary;

/// A revision that sees every version.
pub(crate) const NEWEST: Revision = Revision::new(i64::MAX);

/// The capacity of a node.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// Keys per leaf.
    keys: usize,
    /// Bytes of keys per leaf, excluding their common prefix. Limits what an insert has to move.
    suffix_bytes: usize,
    /// Children per branch.
    children: usize,
}

const LIMITS: Limits = Limits { keys: 64, suffix_bytes: 16 << 10, children: 32 };

// Offsets within a leaf have 16 bits.
const _: () = assert!(LIMITS.suffix_bytes < 1 << 16 && LIMITS.keys * histories::PACKED_BYTES_MAX < 1 << 16);

/// The keys from `start` up to but excluding `end`. `None` is unbounded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Span<'a> {
    pub start: Option<&'a [u8]>,
    pub end: Option<&'a [u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

/// Gets a tombstone, with the previous metadata of its key and the state of that key's row.
type OnDelete<'a> = &'a mut dyn FnMut(&Record, KeyMeta, &mut RowState);

pub(super) struct PageTree {
    root: Node,
    summary: Summary,
    limits: Limits,
}

impl Default for PageTree {
    fn default() -> Self {
        Self { root: Node::Leaf(Leaf::default()), summary: Summary::default(), limits: LIMITS }
    }
}

impl PageTree {
    /// The number of keys that are live at the newest revision.
    pub fn live(&self) -> u64 {
        self.summary.current.live.cast_unsigned()
    }

    pub fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(branch) => node = &branch.children[branch.child_index(key)],
                Node::Leaf(leaf) => return leaf.search(key).ok().map(|index| leaf.entry(index)),
            }
        }
    }

    /// Runs `change` on the history of `key`, which is vacant if the key is absent. A history left vacant is removed.
    ///
    /// `change` may add at most one version, unless the history has none. It may remove only compacted versions.
    pub fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut History) -> T) -> T {
        let mut effect = Effect::default();
        let found = self.root.continue_sequence(key);
        let result = self.root.update(key, found, self.limits, &mut effect, change);
        if let Some(change) = effect.change {
            self.summary = self.summary.merge(change);
        }
        if !effect.siblings.is_empty() {
            let root = std::mem::replace(&mut self.root, Node::Leaf(Leaf::default()));
            let mut branch = Branch {
                children: vec![root],
                summaries: vec![self.summary],
                separators: KeyColumn::default(),
                last_child: 0,
            };
            branch.adopt(0, effect.siblings);
            self.root = Node::Branch(branch);
        }
        while let Node::Branch(branch) = &mut self.root
            && branch.children.len() == 1
        {
            self.root = branch.children.remove(0);
        }
        result
    }

    /// Adds the first `records` of one revision in a single pass over one leaf, and returns their number. It takes them
    /// for as long as they delete adjacent live keys whose histories stay short.
    pub fn delete_run(&mut self, records: &[Record], on_delete: OnDelete<'_>) -> usize {
        self.root.delete_run(&mut self.summary, records, on_delete)
    }

    /// Iterates over all keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut stack = vec![&self.root];
        let leaves = std::iter::from_fn(move || {
            loop {
                match stack.pop()? {
                    Node::Branch(branch) => stack.extend(branch.children.iter().rev()),
                    Node::Leaf(leaf) => return Some(leaf),
                }
            }
        });
        leaves.flat_map(|leaf| (0..leaf.len()).map(|index| leaf.entry(index)))
    }

    /// Visits the keys in `span` until `visit` breaks, and returns the key that it broke at. Skips the subtrees
    /// that are known not to be `wanted`.
    pub fn scan(
        &self,
        span: Span<'_>,
        order: Order,
        wanted: Wanted,
        mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Option<Entry<'_>> {
        scan(&self.root, span, order, wanted, &mut visit).break_value()
    }

    /// Counts the keys in `span` that are live at revision `at`. Stops once it has had to look at `keys_max` keys
    /// individually, and then also returns the last key that the count covers.
    pub fn count(&self, span: Span<'_>, at: Revision, keys_max: usize) -> (i64, Option<Entry<'_>>) {
        let mut counter = Counter { at, live: 0, keys_left: keys_max };
        let last = counter.count(&self.root, span).break_value();
        (counter.live, last)
    }
}

fn scan<'a>(
    node: &'a Node,
    span: Span<'_>,
    order: Order,
    wanted: Wanted,
    visit: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>,
) -> ControlFlow<Entry<'a>> {
    match node {
        Node::Leaf(leaf) => {
            leaf.prefetch();
            try_in_order(leaf.overlap(span), order, |index| {
                let entry = leaf.entry(index);
                visit(entry).map_break(|()| entry)
            })
        }
        Node::Branch(branch) => try_in_order(branch.overlap(span), order, |(child, summary, span)| {
            if summary.lacks(wanted) {
                return ControlFlow::Continue(());
            }
            scan(child, span, order, wanted, visit)
        }),
    }
}

fn try_in_order<T, B>(
    mut items: impl DoubleEndedIterator<Item = T>,
    order: Order,
    visit: impl FnMut(T) -> ControlFlow<B>,
) -> ControlFlow<B> {
    match order {
        Order::Ascending => items.try_for_each(visit),
        Order::Descending => items.rev().try_for_each(visit),
    }
}

struct Counter {
    at: Revision,
    live: i64,
    keys_left: usize,
}

impl Counter {
    fn count<'a>(&mut self, node: &'a Node, span: Span<'_>) -> ControlFlow<Entry<'a>> {
        match node {
            Node::Leaf(leaf) => {
                let range = leaf.overlap(span);
                self.live += leaf.count(range.clone(), self.at);
                self.keys_left = self.keys_left.saturating_sub(range.len());
                if self.keys_left == 0 && !range.is_empty() {
                    return ControlFlow::Break(leaf.entry(range.end - 1));
                }
            }
            Node::Branch(branch) => {
                for (child, summary, span) in branch.overlap(span) {
                    match summary.live_at(self.at) {
                        Some(live) if span.start.is_none() && span.end.is_none() => self.live += live,
                        Some(_) | None => self.count(child, span)?,
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }
}
