//! Lets the index's tests use tiny pages and inspect the tree's structure.

use super::node::Node;
use super::{Limits, NEWEST, PageTree, Span, Summary};

/// The size of a tree.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::index) struct Shape {
    pub leaves: usize,
    pub height: usize,
    pub heap_bytes: usize,
}

impl PageTree {
    /// A tree in which a few keys cause splits and merges at several levels.
    pub fn with_tiny_pages(len_max: usize) -> Self {
        Self { limits: Limits { keys: len_max, suffix_bytes: 24, children: len_max }, ..Self::default() }
    }

    /// Asserts the tree's invariants.
    pub fn check(&self) -> Shape {
        check(&self.root, self.summary, Span::default(), self.limits)
    }
}

fn check(node: &Node, summary: Summary, bounds: Span<'_>, limits: Limits) -> Shape {
    let branch = match node {
        Node::Branch(branch) => branch,
        Node::Leaf(leaf) => {
            let keys: Vec<_> = (0..leaf.len()).map(|index| leaf.entry(index).key()).collect();
            assert!(keys.len() <= limits.keys && keys.is_sorted_by(|a, b| a < b));
            assert!((0..leaf.len()).map(|index| leaf.keys.suffix(index).len()).sum::<usize>() <= limits.suffix_bytes);
            assert!(bounds.start.is_none_or(|start| *start <= *keys[0]));
            assert!(bounds.end.is_none_or(|end| *keys[keys.len() - 1] < *end));
            assert_eq!(summary.current.live, leaf.count(0..leaf.len(), NEWEST));
            return Shape { leaves: 1, height: 1, heap_bytes: leaf.keys.heap_bytes() + leaf.histories.heap_bytes() };
        }
    };
    assert_eq!((branch.summaries.len(), branch.separators.len() + 1), (branch.children.len(), branch.children.len()));
    assert!(branch.children.len() <= limits.children + 1);
    let merged = branch.summaries.iter().copied().fold(Summary::default(), Summary::merge);
    assert_eq!(summary.current.live, merged.current.live);
    let mut shape = Shape {
        heap_bytes: branch.children.capacity() * size_of::<Node>()
            + branch.summaries.capacity() * size_of::<Summary>()
            + branch.separators.heap_bytes(),
        ..Shape::default()
    };
    let separators: Vec<_> = (0..branch.separators.len()).map(|index| branch.separators.key(index)).collect();
    for (index, child) in branch.children.iter().enumerate() {
        let start = index.checked_sub(1).map(|left| &*separators[left]).or(bounds.start);
        let end = separators.get(index).map(|separator| &**separator).or(bounds.end);
        let child = check(child, branch.summaries[index], Span { start, end }, limits);
        assert!(index == 0 || shape.height == child.height + 1, "all leaves are at one depth");
        shape.height = child.height + 1;
        shape.leaves += child.leaves;
        shape.heap_bytes += child.heap_bytes;
    }
    shape
}
