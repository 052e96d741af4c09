//! Sparse, paged file content. Storage engines double their files and leave most of the space empty, so filling and
//! copying a contiguous buffer would take much of a simulation's time.

use std::sync::Arc;

const PAGE_BYTES: usize = 4096;

/// Pages are copy-on-write between clones.
#[derive(Clone, Default)]
pub(super) struct Content {
    /// `None` is a page of zeros. Bytes past `len` in the last page are also zero.
    pages: Vec<Option<Arc<[u8]>>>,
    len: usize,
}

impl Content {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Truncates or zero-extends the content.
    pub(super) fn set_len(&mut self, len: usize) {
        self.pages.resize(len.div_ceil(PAGE_BYTES), None);
        if len < self.len
            && let Some(Some(last)) = self.pages.get_mut(len / PAGE_BYTES)
        {
            Arc::make_mut(last)[len % PAGE_BYTES..].fill(0);
        }
        self.len = len;
    }

    /// Extends the content if needed.
    pub(super) fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        self.set_len(self.len.max(offset + bytes.len()));
        while !bytes.is_empty() {
            let within = offset % PAGE_BYTES;
            let (part, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - within));
            let page = &mut self.pages[offset / PAGE_BYTES];
            if part.len() == PAGE_BYTES {
                *page = (part != [0; PAGE_BYTES]).then(|| part.into());
            } else {
                let page = page.get_or_insert_with(|| Arc::new([0; PAGE_BYTES]));
                Arc::make_mut(page)[within..within + part.len()].copy_from_slice(part);
            }
            offset += part.len();
            bytes = rest;
        }
    }

    /// Returns the number of bytes read, which is short at the end of the content.
    pub(super) fn read(&self, mut offset: usize, out: &mut [u8]) -> usize {
        let count = out.len().min(self.len.saturating_sub(offset));
        let mut out = &mut out[..count];
        while !out.is_empty() {
            let within = offset % PAGE_BYTES;
            let (part, rest) = out.split_at_mut(out.len().min(PAGE_BYTES - within));
            match &self.pages[offset / PAGE_BYTES] {
                Some(page) => part.copy_from_slice(&page[within..within + part.len()]),
                None => part.fill(0),
            }
            offset += part.len();
            out = rest;
        }
        count
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut all = vec![0; self.len];
        self.read(0, &mut all);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::SurvivalRng;

    #[test]
    fn matches_a_vec_and_clones_are_independent() {
        let mut rng = SurvivalRng::new(1);
        let mut random_offset =
            || [0, 1, 100, PAGE_BYTES - 1][rng.next() as usize % 4] + rng.next() as usize % 4 * PAGE_BYTES;
        let mut content = Content::default();
        let mut model = Vec::new();
        for round in 0..500 {
            let clone = content.clone();
            let before = model.clone();
            let at = random_offset();
            let bytes = vec![(round % 5) as u8; random_offset()];
            if round % 3 == 0 {
                content.set_len(at);
                model.resize(at, 0);
            } else {
                content.write(at, &bytes);
                model.resize(model.len().max(at + bytes.len()), 0);
                model[at..at + bytes.len()].copy_from_slice(&bytes);
            }
            let from = random_offset();
            let mut out = vec![9; 8 * PAGE_BYTES];
            let count = content.read(from, &mut out);
            assert!(out[..count] == model[from.min(model.len())..], "round {round}");
            assert!(content.to_vec() == model && clone.to_vec() == before, "round {round}");
        }
    }
}
