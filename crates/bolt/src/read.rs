//! Reads untrusted bbolt files.

use crate::page::{
    ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_LEAF, FLAG_META, HEADER_BYTES, MAGIC, META_BYTES, VERSION, fnv1a,
};
use bytes::{Buf, Bytes};
use std::io;

/// Deeper than any valid tree, because each branch has at least two children.
const DEPTH_MAX: usize = 64;
/// Maximum size of a page including overflow. bbolt allows 2 GiB values, but etcd's request limit is far lower.
const PAGE_BYTES_MAX: u64 = 1 << 30;
/// The higher transaction id of the two meta pages that the writer produces.
const WRITTEN_TRANSACTION: u64 = 1;
/// Supported page sizes, as powers of two. bbolt uses the operating system's page size.
const PAGE_SIZES: std::ops::RangeInclusive<u32> = 9..=16;

/// Random access to the bytes of a file.
pub trait Source {
    /// Returns the size in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Reads into `buffer` at `offset` and returns the number of bytes read. Short reads occur only at end of file.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
}

/// Why a file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is corrupt or is not a bbolt file.
    #[error("{what}")]
    Damaged {
        /// Byte offset of the problem.
        offset: u64,
        /// Description of the problem.
        what: String,
    },
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An open bbolt file.
pub struct Database<S> {
    source: S,
    page_bytes: u64,
    pages: u64,
    root: u64,
    transaction: u64,
}

/// A top-level bucket.
#[derive(Clone, Debug)]
pub struct Bucket {
    name: Bytes,
    start: Start,
}

#[derive(Clone, Debug)]
enum Start {
    Page(u64),
    /// A small bucket stored inside its parent's element. `offset` is that of the parent page.
    Inline {
        leaf: Bytes,
        offset: u64,
    },
}

impl Bucket {
    /// The bucket's name.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns a cursor over the bucket's elements.
    pub fn cursor(&self) -> Cursor {
        Cursor::new(self.start.clone())
    }
}

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

fn corrupt(offset: u64, what: impl Into<String>) -> ReadError {
    ReadError::Damaged { offset, what: what.into() }
}

impl<S: Source> Database<S> {
    /// Reads the meta pages and uses the newer valid one.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if neither meta page is valid or the file is truncated.
    pub fn open(source: S) -> Result<Self, ReadError> {
        let size = source.size()?;
        let first = read_meta(&source, 0)?;
        let sizes: Vec<u64> = match &first {
            Some(meta) => vec![meta.page_bytes],
            None => PAGE_SIZES.map(|power| 1 << power).collect(),
        };
        let mut second = None;
        for page_bytes in sizes {
            second = read_meta(&source, page_bytes)?.filter(|meta| meta.page_bytes == page_bytes);
            if second.is_some() {
                break;
            }
        }
        let meta = first.into_iter().chain(second).max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or_else(|| corrupt(0, "neither of the two meta pages is valid"))?;
        let pages = meta.pages;
        if pages.checked_mul(meta.page_bytes).is_none_or(|bytes| bytes > size) {
            let what = format!("file is truncated: expected {pages} pages of {} bytes", meta.page_bytes);
            return Err(corrupt(size, what));
        }
        Ok(Self { source, page_bytes: meta.page_bytes, pages, root: meta.root, transaction: meta.transaction })
    }

    /// The size of the database's pages in bytes, excluding any trailing data.
    pub fn size(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// Whether the file is unchanged since [`crate::Writer`] produced it. Any bbolt commit raises the transaction id.
    pub fn is_unmodified(&self) -> bool {
        self.transaction <= WRITTEN_TRANSACTION
    }

    /// Returns the buckets, sorted by name.
    ///
    /// # Errors
    /// [`ReadError`]
    pub fn buckets(&self) -> Result<Vec<Bucket>, ReadError> {
        let mut cursor = Cursor::new(Start::Page(self.root));
        let mut buckets = Vec::new();
        while let Some((offset, elements)) = cursor.next_elements(self)? {
            for element in elements {
                if element.flags & FLAG_BUCKET == 0 {
                    return Err(corrupt(offset, "an element of the root is not a bucket"));
                }
                let mut value = element.value;
                if value.len() < ELEMENT_BYTES {
                    return Err(corrupt(offset, "bucket header is truncated"));
                }
                let root = value.get_u64_le();
                value.advance(8);
                let start = if root == 0 { Start::Inline { leaf: value, offset } } else { Start::Page(root) };
                buckets.push(Bucket { name: element.key, start });
            }
        }
        Ok(buckets)
    }

    /// Reads a page and its overflow pages.
    fn page(&self, id: u64) -> Result<Page, ReadError> {
        let offset = id.saturating_mul(self.page_bytes);
        if id < 2 || id >= self.pages {
            return Err(corrupt(offset, format!("page {id} is out of range")));
        }
        let mut header = [0; HEADER_BYTES];
        self.read(offset, &mut header)?;
        let overflow = u64::from(u32::from_le_bytes([header[12], header[13], header[14], header[15]]));
        let bytes = (overflow + 1).saturating_mul(self.page_bytes);
        if overflow >= self.pages - id || bytes > PAGE_BYTES_MAX {
            return Err(corrupt(offset, format!("page {id} has an invalid length of {} pages", overflow + 1)));
        }
        let mut content = vec![0; bytes as usize];
        self.read(offset, &mut content)?;
        Page::parse(content.into(), offset, Some(id))
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), ReadError> {
        let read = self.source.read_at(offset, buffer)?;
        if read < buffer.len() {
            return Err(corrupt(offset + read as u64, "file is truncated"));
        }
        Ok(())
    }
}

/// Reads the meta page at `offset`. Returns `None` if it is invalid.
fn read_meta(source: &impl Source, offset: u64) -> Result<Option<Meta>, ReadError> {
    let mut page = [0; HEADER_BYTES + META_BYTES];
    if source.read_at(offset, &mut page)? < page.len() {
        return Ok(None);
    }
    let flags = u16::from_le_bytes([page[8], page[9]]);
    let content = &page[HEADER_BYTES..];
    let (hashed, mut hash) = content.split_at(META_BYTES - 8);
    let mut fields = hashed;
    let (magic, version, page_bytes, _) =
        (fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le());
    let (root, _, _, pages, transaction) =
        (fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le());
    let known_size = page_bytes.is_power_of_two() && PAGE_SIZES.contains(&page_bytes.trailing_zeros());
    let valid = flags & FLAG_META != 0
        && magic == MAGIC
        && version == VERSION
        && known_size
        && hash.get_u64_le() == fnv1a(hashed);
    Ok(valid.then_some(Meta { page_bytes: page_bytes.into(), root, pages, transaction }))
}

struct Page {
    offset: u64,
    flags: u16,
    elements: usize,
    bytes: Bytes,
}

struct Element {
    flags: u32,
    key: Bytes,
    value: Bytes,
}

impl Page {
    fn parse(bytes: Bytes, offset: u64, id: Option<u64>) -> Result<Self, ReadError> {
        let mut header = bytes.get(..HEADER_BYTES).ok_or_else(|| corrupt(offset, "page header is truncated"))?;
        let found = header.get_u64_le();
        let flags = header.get_u16_le();
        let elements = header.get_u16_le();
        if id.is_some_and(|id| id != found) {
            return Err(corrupt(offset, format!("page header has the wrong id {found}")));
        }
        Ok(Self { offset, flags, elements: elements.into(), bytes })
    }

    /// Returns an element's header and its offset in the page.
    fn element(&self, index: usize) -> Result<(&[u8], usize), ReadError> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let element = self.bytes.get(at..at + ELEMENT_BYTES);
        element.map(|element| (element, at)).ok_or_else(|| corrupt(self.offset, "page elements are truncated"))
    }

    fn slice(&self, from: usize, length: usize) -> Result<Bytes, ReadError> {
        let end = from.checked_add(length).filter(|end| *end <= self.bytes.len());
        let end = end.ok_or_else(|| corrupt(self.offset, "an element extends past the end of its page"))?;
        Ok(self.bytes.slice(from..end))
    }

    fn leaf(&self) -> Result<Vec<Element>, ReadError> {
        let mut bytes = HEADER_BYTES;
        let mut element = |index| {
            let (mut fields, at) = self.element(index)?;
            let flags = fields.get_u32_le();
            let distance = fields.get_u32_le() as usize;
            let key = fields.get_u32_le() as usize;
            let value = fields.get_u32_le() as usize;
            let content = self.slice(at.saturating_add(distance), key.saturating_add(value))?;
            // Overlapping elements would let a small page expand to a large amount of data.
            bytes = bytes.saturating_add(ELEMENT_BYTES).saturating_add(content.len());
            if bytes > self.bytes.len() {
                return Err(corrupt(self.offset, "the elements of the page overlap"));
            }
            Ok(Element { flags, key: content.slice(..key), value: content.slice(key..) })
        };
        (0..self.elements).map(&mut element).collect()
    }

    /// Returns the child page ids.
    fn branch(&self) -> Result<Vec<u64>, ReadError> {
        let child = |index| {
            let (mut fields, _) = self.element(index)?;
            fields.advance(8);
            Ok(fields.get_u64_le())
        };
        (0..self.elements).map(child).collect()
    }
}

/// A leaf's file offset and its key-value pairs.
pub type Leaf = (u64, Vec<(Bytes, Bytes)>);

/// Iterates over a bucket in key order, holding only one leaf and the branches above it.
pub struct Cursor {
    /// For each level, the pages still to visit, in reverse order.
    levels: Vec<Vec<u64>>,
    inline: Option<(Bytes, u64)>,
    last: Option<Bytes>,
}

impl Cursor {
    fn new(start: Start) -> Self {
        let (levels, inline) = match start {
            Start::Page(id) => (vec![vec![id]], None),
            Start::Inline { leaf, offset } => (Vec::new(), Some((leaf, offset))),
        };
        Self { levels, inline, last: None }
    }

    /// Returns the next leaf, which may be empty, or `None` at the end. `database` must be the one the bucket came
    /// from.
    ///
    /// # Errors
    /// [`ReadError`], including for nested buckets, which etcd never creates.
    pub fn next_leaf<S: Source>(&mut self, database: &Database<S>) -> Result<Option<Leaf>, ReadError> {
        let Some((offset, elements)) = self.next_elements(database)? else { return Ok(None) };
        if elements.iter().any(|element| element.flags & FLAG_BUCKET != 0) {
            return Err(corrupt(offset, "nested buckets are not supported"));
        }
        Ok(Some((offset, elements.into_iter().map(|element| (element.key, element.value)).collect())))
    }

    fn next_elements<S: Source>(&mut self, database: &Database<S>) -> Result<Option<(u64, Vec<Element>)>, ReadError> {
        if let Some((leaf, offset)) = self.inline.take() {
            let page = Page::parse(leaf, offset, None)?;
            return self.leaf(&page).map(Some);
        }
        while let Some(level) = self.levels.last_mut() {
            let Some(id) = level.pop() else {
                self.levels.pop();
                continue;
            };
            let page = database.page(id)?;
            match page.flags {
                FLAG_LEAF => return self.leaf(&page).map(Some),
                FLAG_BRANCH if self.levels.len() < DEPTH_MAX && page.elements > 0 => {
                    let mut children = page.branch()?;
                    children.reverse();
                    self.levels.push(children);
                }
                flags => {
                    return Err(corrupt(page.offset, format!("page {id} is not a valid tree page: flags {flags:#x}")));
                }
            }
        }
        Ok(None)
    }

    /// Validates a leaf. Requiring strictly ascending keys also detects cycles.
    fn leaf(&mut self, page: &Page) -> Result<(u64, Vec<Element>), ReadError> {
        if page.flags != FLAG_LEAF {
            return Err(corrupt(page.offset, format!("inline bucket has invalid flags {:#x}", page.flags)));
        }
        let elements = page.leaf()?;
        for element in &elements {
            if self.last.as_ref().is_some_and(|last| *last >= element.key) {
                return Err(corrupt(page.offset, "keys are out of order"));
            }
            self.last = Some(element.key.clone());
        }
        // Only an empty bucket's root may be empty. Other empty leaves would escape the cycle check above.
        if elements.is_empty() && (self.last.is_some() || self.levels.len() > 1) {
            return Err(corrupt(page.offset, "a leaf is empty"));
        }
        Ok((page.offset, elements))
    }
}
