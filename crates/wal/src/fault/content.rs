//! The bytes of a file in memory, in pages. Engines double their files and leave most of that empty: in one piece, filling and moving
//! it would be a good part of a simulation's time.

use std::sync::Arc;

const PAGE_BYTES: usize = 4096;

/// Clones share their pages until they write to them.
#[derive(Clone, Default)]
pub(super) struct Content {
    /// `None` is a page of zeros. So is the last one behind the end.
    pages: Vec<Option<Arc<[u8]>>>,
    len: usize,
}

impl Content {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Cuts it, or fills it up with zeros.
    pub(super) fn set_len(&mut self, len: usize) {
        self.pages.resize(len.div_ceil(PAGE_BYTES), None);
        if len < self.len
            && let Some(Some(last)) = self.pages.get_mut(len / PAGE_BYTES)
        {
            Arc::make_mut(last)[len % PAGE_BYTES..].fill(0);
        }
        self.len = len;
    }

    /// Makes it longer if need be.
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
            (offset, bytes) = (offset + part.len(), rest);
        }
    }

    /// Returns how much of `out` it has filled: less at the end.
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
            (offset, out) = (offset + part.len(), rest);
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
    use crate::fault::Chance;

    #[test]
    fn it_is_what_a_vector_would_be_and_a_clone_stays_as_it_was() {
        let mut chance = Chance::new(1);
        let mut place =
            || [0, 1, 100, PAGE_BYTES - 1][chance.next() as usize % 4] + chance.next() as usize % 4 * PAGE_BYTES;
        let (mut content, mut model) = (Content::default(), Vec::new());
        for round in 0..500 {
            let (clone, before) = (content.clone(), model.clone());
            let (at, bytes) = (place(), vec![(round % 5) as u8; place()]);
            if round % 3 == 0 {
                content.set_len(at);
                model.resize(at, 0);
            } else {
                content.write(at, &bytes);
                model.resize(model.len().max(at + bytes.len()), 0);
                model[at..at + bytes.len()].copy_from_slice(&bytes);
            }
            let (from, mut out) = (place(), vec![9; 8 * PAGE_BYTES]);
            let count = content.read(from, &mut out);
            assert!(out[..count] == model[from.min(model.len())..], "round {round}");
            assert!(content.to_vec() == model && clone.to_vec() == before, "round {round}");
        }
    }
}
