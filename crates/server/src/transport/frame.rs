//! The layout of HTTP/2 frames (RFC 9113, section 4.1).

/// The first bytes from every HTTP/2 client.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const HEAD_BYTES: usize = 9;
/// The default maximum frame size, which this server does not raise.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 10;

pub const TYPE_DATA: u8 = 0;
pub const TYPE_HEADERS: u8 = 1;
pub const TYPE_PING: u8 = 6;
pub const TYPE_GOAWAY: u8 = 7;
pub const TYPE_CONTINUATION: u8 = 9;

pub const FLAG_ACK: u8 = 0x1;
pub const FLAG_END_STREAM: u8 = 0x1;
pub const FLAG_END_HEADERS: u8 = 0x4;
pub const FLAG_PADDED: u8 = 0x8;
pub const FLAG_PRIORITY: u8 = 0x20;

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub payload_bytes: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl Head {
    fn decode(bytes: [u8; HEAD_BYTES]) -> Self {
        let [high, middle, low, kind, flags, a, b, c, d] = bytes;
        // The first bit of the stream id is reserved.
        let stream = u32::from_be_bytes([a & 0x7f, b, c, d]);
        Self { payload_bytes: u32::from_be_bytes([0, high, middle, low]) as usize, kind, flags, stream }
    }

    pub fn encode(self) -> [u8; HEAD_BYTES] {
        let [.., high, middle, low] = self.payload_bytes.to_be_bytes();
        let [a, b, c, d] = self.stream.to_be_bytes();
        [high, middle, low, self.kind, self.flags, a, b, c, d]
    }

    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// A contiguous part of one frame's payload, possibly empty.
pub struct Fragment<'a> {
    pub head: Head,
    pub bytes: &'a [u8],
    pub is_first: bool,
    pub is_last: bool,
}

/// Finds frames in a byte stream that may be split anywhere.
#[derive(Default)]
pub struct Splitter {
    head: [u8; HEAD_BYTES],
    /// Bytes seen of the current frame, header included.
    offset: usize,
}

impl Splitter {
    /// Consumes the next fragment. `None` means that `input` is exhausted.
    pub fn split<'a>(&mut self, input: &mut &'a [u8]) -> Option<Fragment<'a>> {
        if input.is_empty() {
            return None;
        }
        let is_first = self.offset < HEAD_BYTES;
        if is_first {
            let start = self.offset;
            let bytes = self.take(input);
            self.head[start..self.offset].copy_from_slice(bytes);
            if self.offset < HEAD_BYTES {
                return None;
            }
        }
        let bytes = self.take(input);
        let is_last = self.missing_bytes() == 0;
        if is_last {
            self.offset = 0;
        }
        Some(Fragment { head: Head::decode(self.head), bytes, is_first, is_last })
    }

    fn take<'a>(&mut self, input: &mut &'a [u8]) -> &'a [u8] {
        let (bytes, rest) = input.split_at(input.len().min(self.missing_bytes()));
        *input = rest;
        self.offset += bytes.len();
        bytes
    }

    /// Bytes until the end of the current header or payload.
    pub fn missing_bytes(&self) -> usize {
        let payload_bytes = if self.offset < HEAD_BYTES { 0 } else { Head::decode(self.head).payload_bytes };
        HEAD_BYTES + payload_bytes - self.offset
    }

    pub fn is_between_frames(&self) -> bool {
        self.offset == 0
    }
}
