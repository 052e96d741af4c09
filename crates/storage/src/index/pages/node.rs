//! The nodes of the page tree, and the splits and merges that keep it balanced.

use super::keys::KeyColumn;
use super::leaf::Leaf;
use super::summary::{Count, Summary, Written};
use super::{Limits, NEWEST, OnDelete, Span, buffer};
use crate::index::history::{History, Version};
use quorate_core::{Record, Revision};

pub(super) enum Node {
    Leaf(Leaf),
    Branch(Branch),
}

/// An inner node. Its children are all leaves or all branches, and none is empty.
pub(super) struct Branch {
    pub children: Vec<Node>,
    /// One per child. They are kept apart so that a count reads few cache lines.
    pub summaries: Vec<Summary>,
    /// One between each two children: greater than the keys to its left, and not greater than those to its right.
    pub separators: KeyColumn<usize>,
    /// The child of the last update. Only a hint, so other changes need not maintain it.
    pub last_child: usize,
}

/// What an update did to a subtree, for its parent to account for.
#[derive(Default)]
pub(super) struct Effect {
    /// The difference to merge into its summary, if a key was written.
    pub change: Option<Summary>,
    pub removed_key: bool,
    /// The nodes that were split off to the right, each after its separator.
    pub siblings: Vec<(Vec<u8>, Node)>,
}

impl Node {
    /// The index of `key` in the leaf of the last update, if it is there and continues a sequence of updates.
    pub fn continue_sequence(&mut self, key: &[u8]) -> Option<usize> {
        match self {
            Self::Leaf(leaf) => leaf.keys.continue_sequence(key),
            Self::Branch(branch) => branch.children.get_mut(branch.last_child)?.continue_sequence(key),
        }
    }

    /// See [`super::PageTree::update`]. `found` is the result of [`Node::continue_sequence`], which saves all searches.
    pub fn update<T>(
        &mut self,
        key: &[u8],
        found: Option<usize>,
        limits: Limits,
        effect: &mut Effect,
        change: impl FnOnce(&mut History) -> T,
    ) -> T {
        let branch = match self {
            Self::Leaf(leaf) => return update_leaf(leaf, key, found, limits, effect, change),
            Self::Branch(branch) => branch,
        };
        if found.is_none() {
            branch.last_child = child_index(branch.separators.search_to_update(key, || ()));
        }
        let index = branch.last_child;
        let result = branch.children[index].update(key, found, limits, effect, change);
        if let Some(change) = effect.change {
            branch.summaries[index] = branch.summaries[index].merge(change);
        }
        if !effect.siblings.is_empty() {
            branch.adopt(index, std::mem::take(&mut effect.siblings));
            if branch.children.len() > limits.children {
                effect.siblings.push(branch.split());
            }
        } else if effect.removed_key {
            branch.rebalance(index, limits);
        }
        result
    }

    /// See [`super::PageTree::delete_run`]. `summary` is that of this node.
    pub fn delete_run(&mut self, summary: &mut Summary, records: &[Record], on_delete: OnDelete<'_>) -> usize {
        let Some(first) = records.first() else { return 0 };
        let deleted = match self {
            Self::Leaf(Leaf { keys, histories }) => {
                let Ok(start) = keys.search_to_update(&first.key, || histories.prefetch()) else { return 0 };
                let adjacent = records.iter().zip(start..keys.len()).map_while(|(record, index)| {
                    (record.key.strip_prefix(keys.prefix()) == Some(keys.suffix(index))).then_some(record)
                });
                histories.add_tombstones(start, adjacent, on_delete)
            }
            Self::Branch(branch) => {
                let index = child_index(branch.separators.search_to_update(&first.key, || ()));
                branch.children[index].delete_run(&mut branch.summaries[index], records, on_delete)
            }
        };
        if deleted > 0 {
            let current = Count { live: -(deleted as i64), since: first.rev.main };
            let written = Written { first: first.rev.main, last: first.rev.main };
            *summary = summary.merge(Summary { current, previous: Count::default(), written });
        }
        deleted
    }

    /// Summarizes a part of the node that `whole` described. A leaf's counts hold at least as long as those did.
    fn summarize(&self, whole: Summary) -> Summary {
        match self {
            Self::Leaf(leaf) => {
                let count = |at, since| Count { live: leaf.count(0..leaf.len(), at), since };
                let before = Revision::new(whole.current.since.get() - 1);
                Summary {
                    current: count(NEWEST, whole.current.since),
                    previous: count(before, whole.previous.since),
                    ..whole
                }
            }
            Self::Branch(branch) => branch.summaries.iter().copied().fold(Summary::default(), Summary::merge),
        }
    }

    /// The number of keys or children, and the limit on it.
    fn fill(&self, limits: Limits) -> (usize, usize) {
        match self {
            Self::Leaf(leaf) => (leaf.len(), limits.keys),
            Self::Branch(branch) => (branch.children.len(), limits.children),
        }
    }

    /// Whether the two nodes would fill at most three quarters of one, so that it would not split again at once.
    fn can_merge(&self, next: &Self, limits: Limits) -> bool {
        let ((len, len_max), (next_len, _)) = (self.fill(limits), next.fill(limits));
        len + next_len <= len_max * 3 / 4
            && match (self, next) {
                (Self::Leaf(leaf), Self::Leaf(next)) => {
                    leaf.keys.suffix_bytes_merged(&next.keys) <= limits.suffix_bytes * 3 / 4
                }
                (Self::Branch(_), _) | (_, Self::Branch(_)) => true,
            }
    }

    fn append(&mut self, separator: &[u8], next: Self) {
        match (self, next) {
            (Self::Leaf(leaf), Self::Leaf(next)) => leaf.append(next),
            (Self::Branch(branch), Self::Branch(next)) => {
                buffer::append(&mut branch.children, next.children);
                buffer::append(&mut branch.summaries, next.summaries);
                branch.separators.insert(branch.separators.len(), separator);
                branch.separators.append(&next.separators);
            }
            (Self::Leaf(_), Self::Branch(_)) | (Self::Branch(_), Self::Leaf(_)) => {
                unreachable!("siblings have the same height")
            }
        }
    }
}

fn update_leaf<T>(
    leaf: &mut Leaf,
    key: &[u8],
    found: Option<usize>,
    limits: Limits,
    effect: &mut Effect,
    change: impl FnOnce(&mut History) -> T,
) -> T {
    let position = found.map_or_else(|| leaf.keys.search_to_update(key, || leaf.histories.prefetch()), Ok);
    let mut history = position.map_or_else(|_| History::vacant(), |index| leaf.histories.take(index));
    let newest_before = history.versions().last().map(Version::rev);
    let was_live = history.is_live();
    let result = change(&mut history);
    if let (Some(oldest), Some(newest)) = (history.versions().first(), history.versions().last())
        && newest_before != Some(newest.rev())
    {
        let written = Written { first: oldest.rev().main, last: newest.rev().main };
        let current = Count { live: i64::from(history.is_live()) - i64::from(was_live), since: written.last };
        effect.change = Some(if newest_before.is_none() && history.versions().len() > 1 {
            // A whole history was loaded, so the key may have come and gone at any earlier revision.
            Summary { current, previous: current, written }
        } else if current.live != 0 {
            Summary { current, previous: Count::default(), written }
        } else {
            Summary { written, ..Summary::default() }
        });
    } else if was_live && !history.is_live() {
        // A replayed tombstone was compacted at once, with all that came before it.
        let current = Count { live: -1, since: Revision::ZERO };
        effect.change = Some(Summary { current, ..Summary::default() });
    }
    match (position, history.is_vacant()) {
        (Ok(index), false) => leaf.histories.replace(index, history),
        (Ok(index), true) => {
            leaf.remove(index);
            effect.removed_key = true;
        }
        (Err(index), false) => {
            let mut siblings = leaf.insert(index, key, history, limits);
            while let Some(sibling) = siblings.pop() {
                let separator = siblings.last().unwrap_or(leaf).separator(&sibling);
                effect.siblings.insert(0, (separator, Node::Leaf(sibling)));
            }
        }
        (Err(_), true) => {}
    }
    result
}

/// Converts the result of a search among the separators.
fn child_index(found: Result<usize, usize>) -> usize {
    found.map_or_else(|index| index, |equal| equal + 1)
}

impl Branch {
    /// The child that holds `key` if it exists.
    pub fn child_index(&self, key: &[u8]) -> usize {
        self.separators.prefetch();
        child_index(self.separators.search(key))
    }

    /// The children that may have keys in `span`, each with its summary and the bounds that still apply to it.
    pub fn overlap<'a>(&self, span: Span<'a>) -> impl DoubleEndedIterator<Item = (&Node, &Summary, Span<'a>)> {
        let first = span.start.map_or(0, |start| self.child_index(start));
        let last = span.end.map_or(self.separators.len(), |end| self.separators.rank(end));
        (first..last + 1).map(move |index| {
            let span = Span { start: span.start.filter(|_| index == first), end: span.end.filter(|_| index == last) };
            (&self.children[index], &self.summaries[index], span)
        })
    }

    /// Inserts the nodes that were split off the child at `index`.
    pub fn adopt(&mut self, index: usize, siblings: Vec<(Vec<u8>, Node)>) {
        let whole = self.summaries[index];
        self.summaries[index] = self.children[index].summarize(whole);
        for (index, (separator, sibling)) in (index..).zip(siblings) {
            self.separators.insert(index, &separator);
            buffer::insert(&mut self.summaries, index + 1, sibling.summarize(whole));
            buffer::insert(&mut self.children, index + 1, sibling);
        }
    }

    fn split(&mut self) -> (Vec<u8>, Node) {
        let middle = self.children.len() / 2;
        let right = Self {
            children: buffer::split_off(&mut self.children, middle),
            summaries: buffer::split_off(&mut self.summaries, middle),
            separators: self.separators.split_off(middle),
            last_child: 0,
        };
        (self.take_separator(middle - 1), Node::Branch(right))
    }

    /// Removes the child at `index` if it is empty, and merges it with a neighbor if it is sparse.
    fn rebalance(&mut self, index: usize, limits: Limits) {
        let (len, len_max) = self.children[index].fill(limits);
        if len == 0 {
            self.remove(index);
        } else if len <= len_max * 3 / 8 {
            let mut candidates = index.max(1)..self.children.len().min(index + 2);
            let can_merge = |right: &usize| self.children[right - 1].can_merge(&self.children[*right], limits);
            if let Some(right) = candidates.find(can_merge) {
                let (separator, summary, node) = self.remove(right);
                self.summaries[right - 1] = self.summaries[right - 1].merge(summary);
                self.children[right - 1].append(&separator, node);
            }
        }
    }

    /// Removes a child and an adjacent separator: the one to its left, if there is one.
    fn remove(&mut self, index: usize) -> (Vec<u8>, Summary, Node) {
        let separator = match self.separators.len() {
            0 => Vec::new(),
            _ => self.take_separator(index.saturating_sub(1)),
        };
        (separator, buffer::remove(&mut self.summaries, index), buffer::remove(&mut self.children, index))
    }

    fn take_separator(&mut self, index: usize) -> Vec<u8> {
        let separator = self.separators.key(index);
        self.separators.remove(index);
        separator
    }
}
