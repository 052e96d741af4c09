//! Normalizes a client's frames where h2 is stricter than grpc-go: replaces invalid authorities and drops empty DATA
//! frames, of which h2 allows only 100 per connection. Everything else, including malformed frames, reaches h2
//! unchanged.

use super::authority::AuthorityRewriter;
use super::frame::{
    FLAG_END_HEADERS, FLAG_END_STREAM, FLAG_PADDED, FLAG_PRIORITY, Fragment, HEAD_BYTES, Head, PAYLOAD_BYTES_MAX,
    PREFACE, Splitter, TYPE_CONTINUATION, TYPE_DATA, TYPE_HEADERS,
};
use bytes::{Buf, BytesMut};
use std::borrow::Cow;
use tokio::io::ReadBuf;

/// A header block with more frames is passed on without inspection.
const BLOCK_FRAMES_MAX: usize = 8;
const PRIORITY_BYTES: usize = 5;

#[derive(Default)]
pub struct InboundFilter {
    preface_bytes: usize,
    splitter: Splitter,
    rewriter: AuthorityRewriter,
    output: BytesMut,
    /// An incomplete header block, which is withheld at the end of `output`.
    block: Option<Block>,
}

struct Block {
    head: Head,
    frames: usize,
    bytes: usize,
}

impl InboundFilter {
    /// Processes bytes from the client, and calls `on_frame` for each frame that ends in them.
    pub fn push(&mut self, input: &[u8], mut on_frame: impl FnMut(Head)) {
        self.output.reserve(input.len() + HEAD_BYTES);
        let (preface, mut input) = input.split_at(input.len().min(PREFACE.len() - self.preface_bytes));
        self.preface_bytes += preface.len();
        self.append(preface);
        while let Some(Fragment { head, bytes, is_first, is_last }) = self.splitter.split(&mut input) {
            if is_first {
                self.start_frame(head);
            }
            self.append(bytes);
            if is_last {
                on_frame(head);
                if let Some(block) = self.block.take_if(|_| head.has(FLAG_END_HEADERS)) {
                    self.finish_block(&block);
                }
            }
        }
    }

    /// The bytes of an incomplete header block.
    pub fn withheld_bytes(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.bytes)
    }

    /// Moves processed bytes to `buf` and returns their number.
    pub fn pop(&mut self, buf: &mut ReadBuf<'_>) -> usize {
        let length = buf.remaining().min(self.output.len() - self.withheld_bytes());
        buf.put_slice(&self.output[..length]);
        self.output.advance(length);
        if self.output.is_empty() {
            // Idle connections keep no buffer.
            self.output = BytesMut::new();
        }
        length
    }

    fn append(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
        if let Some(block) = &mut self.block {
            block.bytes += bytes.len();
        }
    }

    fn start_frame(&mut self, head: Head) {
        let fits = head.payload_bytes <= PAYLOAD_BYTES_MAX;
        match (&mut self.block, head.kind) {
            (None, TYPE_DATA) if head.payload_bytes == 0 && head.flags == 0 && head.stream != 0 => return,
            (None, TYPE_HEADERS) if fits => self.block = Some(Block { head, frames: 1, bytes: 0 }),
            (None, _) => {}
            (Some(block), TYPE_CONTINUATION)
                if fits && head.stream == block.head.stream && block.frames < BLOCK_FRAMES_MAX =>
            {
                block.frames += 1;
            }
            // The rewriter misses this block, so its view of the dynamic table is stale.
            (Some(_), _) => (self.block, self.rewriter) = (None, AuthorityRewriter::default()),
        }
        self.append(&head.encode());
    }

    fn finish_block(&mut self, block: &Block) {
        let start = self.output.len() - block.bytes;
        let Some(fields) = header_fields(&self.output[start..]).and_then(|fields| self.rewriter.rewrite(&fields))
        else {
            return;
        };
        self.output.truncate(start);
        let mut head = Head { flags: block.head.flags & FLAG_END_STREAM, ..block.head };
        let mut chunks = fields.chunks(PAYLOAD_BYTES_MAX).peekable();
        while let Some(chunk) = chunks.next() {
            head.payload_bytes = chunk.len();
            if chunks.peek().is_none() {
                head.flags |= FLAG_END_HEADERS;
            }
            self.append(&head.encode());
            self.append(chunk);
            head.kind = TYPE_CONTINUATION;
            head.flags = 0;
        }
    }
}

/// The HPACK data of a HEADERS frame and its CONTINUATION frames, or `None` if the padding or priority is malformed.
fn header_fields(mut frames: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut splitter = Splitter::default();
    let Fragment { head, mut bytes, .. } = splitter.split(&mut frames)?;
    if head.has(FLAG_PADDED) {
        let (&padding, rest) = bytes.split_first()?;
        bytes = &rest[..rest.len().checked_sub(padding.into())?];
    }
    if head.has(FLAG_PRIORITY) {
        bytes = bytes.get(PRIORITY_BYTES..)?;
    }
    let mut fields = Cow::Borrowed(bytes);
    while let Some(continuation) = splitter.split(&mut frames) {
        fields.to_mut().extend_from_slice(continuation.bytes);
    }
    Some(fields)
}
