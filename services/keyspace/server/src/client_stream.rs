//! [`ClientStream`]: a connection whose version of HTTP is known, and whose headers `:authority` h2 accepts.
//!
//! Clients on gRPC's C core and the Go client 3.5.0 send their whole list of endpoints there, and h2 refuses a call with
//! anything but one host. The server never uses that header, so its value is overwritten as it arrives. Its entry in the table
//! of HPACK does not grow by that, so the server keeps at least the entries that the client expects.
//! Sources: RFC 9113, 4.1 and 6.2; RFC 7541, 5, 6 and B.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Buf as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// Of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;
/// Only the other pseudo-headers come before it.
const KEPT_BYTES_MAX: usize = 256;
/// `~+` and `X` in Huffman code. The first two have longer codes than the characters of any address have on average.
const HUFFMAN_PAIR: [u8; 3] = [0xff, 0xef, 0xfb];
const HUFFMAN_LETTER: u8 = 0xfc;

pub(crate) struct ClientStream<'a, S> {
    stream: S,
    sent_bytes: &'a AtomicUsize,
    /// What was read to find the version.
    unread: Vec<u8>,
    /// `None` in HTTP/1.1.
    frames: Option<Frames>,
}

/// Follows the frames of the client. Pure.
#[derive(Default)]
struct Frames {
    /// The first bytes of the present frame.
    kept: Vec<u8>,
    passed_bytes: usize,
}

/// The value of `:authority` in a frame.
struct Authority {
    positions: Range<usize>,
    is_huffman: bool,
}

impl<S: AsyncRead + Unpin> ClientStream<'_, S> {
    pub async fn open(mut stream: S, sent_bytes: &AtomicUsize) -> io::Result<ClientStream<'_, S>> {
        let mut unread = Vec::new();
        while unread.len() < PREFACE.len() && PREFACE.starts_with(&unread) {
            if (&mut stream).take((PREFACE.len() - unread.len()) as u64).read_buf(&mut unread).await? == 0 {
                break;
            }
        }
        Ok(ClientStream { stream, sent_bytes, frames: (unread == PREFACE).then(Frames::default), unread })
    }

    pub fn is_http2(&self) -> bool {
        self.frames.is_some()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let length = self.unread.len().min(buffer.remaining());
            buffer.put_slice(self.unread.drain(..length).as_slice());
            return Poll::Ready(Ok(()));
        }
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(frames) = &mut self.frames {
            frames.pass(&mut buffer.filled_mut()[start..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<'_, S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts))?;
        self.sent_bytes.fetch_add(length, Ordering::Relaxed);
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Frames {
    fn pass(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let length = bytes.len().min(self.frame_bytes() - self.passed_bytes);
            let part = bytes.split_off_mut(..length).expect("it is no longer than the bytes");
            self.kept.extend_from_slice(&part[..length.min(KEPT_BYTES_MAX - self.kept.len())]);
            if let Some(authority) = authority_in(&self.kept) {
                let Range { start, end } = authority.positions;
                for position in start.max(self.passed_bytes)..end.min(self.passed_bytes + length) {
                    part[position - self.passed_bytes] = authority.replacement(position - start);
                }
            }
            self.passed_bytes += length;
            if self.passed_bytes == self.frame_bytes() {
                self.kept.clear();
                self.passed_bytes = 0;
            }
        }
    }

    /// Until its length has arrived, that of its head.
    fn frame_bytes(&self) -> usize {
        FRAME_HEAD_BYTES + self.kept.as_slice().try_get_uint(3).unwrap_or(0) as usize
    }
}

impl Authority {
    fn replacement(&self, index: usize) -> u8 {
        let has_whole_pair = index / HUFFMAN_PAIR.len() < self.positions.len() / HUFFMAN_PAIR.len();
        match (self.is_huffman, has_whole_pair) {
            (false, _) => b'x',
            (true, true) => HUFFMAN_PAIR[index % HUFFMAN_PAIR.len()],
            (true, false) => HUFFMAN_LETTER,
        }
    }
}

/// That of a frame that begins with these bytes.
fn authority_in(frame: &[u8]) -> Option<Authority> {
    let [_, _, _, HEADERS, flags, ..] = *frame else { return None };
    let mut rest =
        frame.get(FRAME_HEAD_BYTES + usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0)..)?;
    loop {
        let name_index = match rest.first()?.leading_zeros() {
            // A field from a table, or a new size of the table.
            zeros @ (0 | 2) => {
                take_integer(&mut rest, 7 - zeros)?;
                continue;
            }
            1 => take_integer(&mut rest, 6)?,
            _ => take_integer(&mut rest, 4)?,
        };
        let name_length = if name_index == 0 { take_integer(&mut rest, 7)? } else { 0 };
        let is_authority = rest.split_off(..name_length)? == b":authority" || name_index == AUTHORITY_INDEX;
        let is_huffman = *rest.first()? >= 0x80;
        let length = take_integer(&mut rest, 7)?;
        if is_authority {
            let start = frame.len() - rest.len();
            return Some(Authority { positions: start..start + length, is_huffman });
        }
        rest.split_off(..length)?;
    }
}

/// The bytes after a full prefix are a varint as in protobuf.
fn take_integer(bytes: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let full = (1 << prefix_bits) - 1;
    let prefix = usize::from(bytes.try_get_u8().ok()?) & full;
    let further = if prefix == full { prost::encoding::decode_varint(bytes).ok()? } else { 0 };
    Some(prefix + usize::from(u16::try_from(further).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_of_an_authority_is_overwritten_however_the_bytes_arrive() {
        let frame = |kind, flags, content: &[u8]| {
            [&(content.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], content].concat()
        };
        let frames = |value: &[u8; 300], coded: &[u8; 4]| {
            let by_name =
                [b"\x3f\x01\x83\x40\x05:path\x01/\x40\x0a:authority\x7f\xad\x01", &value[..], b"\x86"].concat();
            let by_index = [b"\x01\0\0\0\0\0\x01\x03", &value[..3], b"\0"].concat();
            let untouched = [frame(4, 1, b""), frame(0, 0, b"\x41\x01,")].concat();
            let in_huffman = frame(HEADERS, 4, &[b"\x41\x84", &coded[..]].concat());
            [frame(HEADERS, 4, &by_name), untouched, in_huffman, frame(HEADERS, PADDED | PRIORITY, &by_index)].concat()
        };
        for length in 1..400 {
            let mut bytes = frames(&[b','; 300], b"1234");
            let mut follower = Frames::default();
            bytes.chunks_mut(length).for_each(|part| follower.pass(part));
            assert_eq!(bytes, frames(&[b'x'; 300], b"\xff\xef\xfb\xfc"));
        }
    }
}
