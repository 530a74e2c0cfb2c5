//! Frames: the unit of transmission on a connection.
//!
//! ```text
//!  0        4      5       6        8          12
//!  ┌────────┬──────┬───────┬────────┬──────────┬───────── ─ ─ ─┐
//!  │ length │ kind │ flags │ check  │  CRC-32C │ body          │
//!  └────────┴──────┴───────┴────────┴──────────┴───────── ─ ─ ─┘
//!    u32      u8     u8      u16      u32         length bytes           little endian
//! ```
//!
//! Frames carry a CRC because TCP's 16-bit checksum misses about one corrupt segment in 65,536, and
//! network hardware may recompute it. The header has its own check, or a corrupt length would go
//! unnoticed until that many bytes had arrived.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::types::FIRST_FORMAT;

use crate::error::FrameError;

/// The oldest version of the wire format that this build speaks. The rolling upgrade of an
/// application needs that of the previous release.
pub const MIN_WIRE_VERSION: u16 = FIRST_FORMAT as u16;

/// The newest version of the wire format that this build speaks.
pub const MAX_WIRE_VERSION: u16 = MIN_WIRE_VERSION;

/// The length of a frame's header in bytes.
pub const FRAME_HEADER_BYTES: usize = 12;

/// A body smaller than `read_buffer_bytes / COPY_SHARE` is copied out of the read buffer: see
/// [`FrameReader`].
const COPY_SHARE: usize = 8;

/// If less than `read_buffer_bytes / SPARE_SHARE` is free in the read buffer, the reader reserves
/// more memory.
const SPARE_SHARE: usize = 4;

/// A message between two nodes. Its body is opaque to the transport.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The kind of the body. The caller defines the kinds.
    pub kind: u8,
    /// The encoded message.
    pub body: Bytes,
}

impl Frame {
    /// The size of the frame on the wire in bytes, header included.
    pub fn wire_len_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.body.len()
    }

    /// Appends the encoded frame.
    ///
    /// # Panics
    /// If the length of the body exceeds 32 bits; [`crate::Link::try_send`] rejects such a frame.
    pub fn encode(&self, into: &mut BytesMut) {
        into.reserve(self.wire_len_bytes());
        self.encode_header(into);
        into.put_slice(&self.body);
    }

    /// Appends only the header. On the wire, the body must follow it.
    pub(crate) fn encode_header(&self, into: &mut BytesMut) {
        let length = u32::try_from(self.body.len())
            .expect("the sender checks the limit, which fits 32 bits");
        let mut head = [0u8; 8];
        head[0..4].copy_from_slice(&length.to_le_bytes());
        head[4] = self.kind;
        let check = header_check(&head);
        head[6..8].copy_from_slice(&check.to_le_bytes());
        into.put_slice(&head);
        into.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&head), &self.body));
    }
}

/// Splits the bytes of one connection into frames.
///
/// The body of a frame is a slice of the read buffer, so a large message is never copied. A body
/// below an eighth of the read buffer is copied. Otherwise a small entry that stays in memory for
/// long would keep the whole buffer alive.
///
/// After an error the reader must not be used again, because the beginning of the next frame is
/// unknown.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    max_body_bytes: usize,
    read_buffer_bytes: usize,
    /// The size of the first frame in the buffer, in bytes; 0 while its header is not complete.
    wanted_bytes: usize,
}

impl FrameReader {
    /// Creates a reader that rejects bodies above `max_body_bytes` and reads up to
    /// `read_buffer_bytes` in one read.
    pub fn new(max_body_bytes: usize, read_buffer_bytes: usize) -> FrameReader {
        FrameReader { buffer: BytesMut::new(), max_body_bytes, read_buffer_bytes, wanted_bytes: 0 }
    }

    /// Returns the read buffer, with free capacity for the next read from the socket. The caller
    /// must only append to it.
    ///
    /// If the free capacity is low, reserves `read_buffer_bytes` or the missing bytes of the
    /// current frame, whichever is larger. A frame's length is used only after it was checked
    /// against the limit.
    pub fn space(&mut self) -> &mut BytesMut {
        let missing = self.wanted_bytes.saturating_sub(self.buffer.len());
        let spare = self.buffer.capacity() - self.buffer.len();
        if spare < missing.max(self.read_buffer_bytes / SPARE_SHARE).max(1) {
            self.buffer.reserve(missing.max(self.read_buffer_bytes));
        }
        &mut self.buffer
    }

    /// The next whole frame, or `None` when more bytes are needed.
    ///
    /// # Errors
    /// The bytes are not a valid frame.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(head) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let head = *head;
        let length = self.check_header(&head)?;
        let whole = FRAME_HEADER_BYTES + length;
        self.wanted_bytes = whole;
        if self.buffer.len() < whole {
            return Ok(None);
        }
        let body = &self.buffer[FRAME_HEADER_BYTES..whole];
        let found = u32::from_le_bytes([head[8], head[9], head[10], head[11]]);
        let computed = crc32c::crc32c_append(crc32c::crc32c(&head[0..8]), body);
        if found != computed {
            return Err(FrameError::Corrupt { found, computed });
        }
        let body = self.take_body(length);
        self.wanted_bytes = 0;
        Ok(Some(Frame { kind: head[4], body }))
    }

    /// Checks that no incomplete frame is left when the connection has ended.
    ///
    /// # Errors
    /// The connection ended in the middle of a frame.
    pub fn finish(&self) -> Result<(), FrameError> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(FrameError::Truncated { have_bytes: self.buffer.len() })
        }
    }

    /// How many bytes of memory the reader uses.
    pub fn capacity_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// The length of the body, after the header was checked.
    fn check_header(&self, head: &[u8; FRAME_HEADER_BYTES]) -> Result<usize, FrameError> {
        let found = u16::from_le_bytes([head[6], head[7]]);
        let computed = header_check(head);
        if found != computed {
            return Err(FrameError::HeaderCorrupt { found, computed });
        }
        if head[5] != 0 {
            return Err(FrameError::UnknownFlags { flags: head[5] });
        }
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
        let max = self.max_body_bytes;
        usize::try_from(length)
            .ok()
            .filter(|length| *length <= max)
            .ok_or(FrameError::TooLarge { len_bytes: u64::from(length), max_bytes: max as u64 })
    }

    fn take_body(&mut self, length: usize) -> Bytes {
        self.buffer.advance(FRAME_HEADER_BYTES);
        if length < self.read_buffer_bytes / COPY_SHARE {
            let body = Bytes::copy_from_slice(&self.buffer[..length]);
            self.buffer.advance(length);
            body
        } else {
            self.buffer.split_to(length).freeze()
        }
    }
}

/// The low 16 bits of the inverted CRC-32C of length, kind and flags. Inverting makes an all-zero
/// header invalid.
fn header_check(head: &[u8]) -> u16 {
    let [low, high, _, _] = (!crc32c::crc32c(&head[0..6])).to_le_bytes();
    u16::from_le_bytes([low, high])
}
