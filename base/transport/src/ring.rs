//! [`Rings`]: the frames of a connection within one host, as two streams of bytes in shared memory.
//!
//! Once both ends have mapped the regions of each other, each writes a last frame to the socket and continues in the ring
//! of its own region. From then on a byte on the socket only wakes the other end, and is sent only if that has asked for it.
//! So two processes that are awake exchange frames without a system call.
//!
//! The peer can write to both regions at any time. So each end keeps its own position to itself, checks that of the other
//! before each use, and copies bytes out of the ring before it parses them.
//!
//! No wake-up is lost: one end sets its flag and then reads the position, the other sets the position and then reads the flag,
//! all in one total order.

use std::io::IoSlice;
use std::sync::atomic::Ordering::SeqCst;

use crate::frame::{Class, FrameError, HEADER_BYTES, Header, KIND_RING};
use crate::memory::{RING_BYTES, Region};

/// Wake-ups that may stay unread in the socket. Each raises an event all the same, and a socket takes hundreds of them.
const UNREAD_WAKE_UPS_MAX: u32 = 16;

pub(crate) struct Rings {
    own: Region,
    peer: Region,
    output: Output,
    /// Bytes written to the ring of `own`, and read from that of `peer`; both wrap around.
    written: u32,
    /// `None` until the last frame of the peer has arrived on the socket.
    read: Option<u32>,
    /// The peer has asked to be woken, and no byte was written to the socket since.
    owes_wake_up: bool,
    unread_wake_ups: u32,
}

/// Where the next bytes of this end go.
#[derive(Clone, Copy)]
enum Output {
    Socket,
    /// So many bytes of the last frame are in the socket.
    LastFrame {
        written: usize,
    },
    Ring,
}

static LAST_FRAME: [u8; HEADER_BYTES] =
    Header { class: Class::Control, kind: KIND_RING, meta_length: 0, payload_length: 0, in_pieces: false }.encode();

impl Rings {
    /// `None` unless both regions have a ring, and the peer has mapped ours.
    pub fn new(own: &Region, peer: &Region) -> Option<Rings> {
        (own.has_ring() && peer.has_ring() && own.is_mapped()).then(|| Rings {
            own: own.clone(),
            peer: peer.clone(),
            output: Output::Socket,
            written: 0,
            read: None,
            owes_wake_up: false,
            unread_wake_ups: 0,
        })
    }

    pub fn carries_output(&self) -> bool {
        matches!(self.output, Output::Ring)
    }

    pub fn carries_input(&self) -> bool {
        self.read.is_some()
    }

    pub fn has_input(&self) -> bool {
        self.read.is_some_and(|read| read != self.peer.written().load(SeqCst))
    }

    pub fn owes_wake_up(&self) -> bool {
        self.owes_wake_up
    }

    /// What is left to write to the socket before the ring can be used; `None` while a frame has to be completed first.
    pub fn last_frame(&mut self, is_between_frames: bool) -> Option<&'static [u8]> {
        if is_between_frames && matches!(self.output, Output::Socket) {
            self.output = Output::LastFrame { written: 0 };
        }
        if let Output::LastFrame { written } = self.output { Some(&LAST_FRAME[written..]) } else { None }
    }

    /// So many bytes were written to the socket. Returns whether they were those of [`Rings::last_frame`].
    pub fn on_socket_written(&mut self, count: usize) -> bool {
        let Output::LastFrame { written } = self.output else { return false };
        let written = written + count;
        self.output = if written == HEADER_BYTES { Output::Ring } else { Output::LastFrame { written } };
        true
    }

    pub fn on_last_frame(&mut self) {
        self.read.get_or_insert(0);
    }

    /// Copies as much as fits, and returns the number of bytes. After 0, the peer wakes this end when there is space.
    pub fn write(&mut self, slices: &[IoSlice<'_>]) -> Result<usize, FrameError> {
        let mut space = self.space()?;
        if space == 0 {
            let is_new_request = self.own.writer_waits().swap(1, SeqCst) == 0;
            self.unread_wake_ups = self.unread_wake_ups.saturating_add(is_new_request.into());
            space = self.space()?;
        }
        let mut count = 0;
        for slice in slices {
            let part = &slice[..slice.len().min(space - count)];
            self.own.write_ring(self.written, part);
            self.written = self.written.wrapping_add(part.len() as u32);
            count += part.len();
        }
        if count > 0 {
            self.own.written().store(self.written, SeqCst);
            self.owes_wake_up |= self.own.reader_sleeps().swap(0, SeqCst) != 0;
        }
        Ok(count)
    }

    /// Passes what the ring has to `copy`, which must not read a byte twice. Returns whether there was anything.
    pub fn read(&mut self, mut copy: impl FnMut(&[u8])) -> Result<bool, FrameError> {
        let Some(read) = self.read else { return Ok(false) };
        let written = self.peer.written().load(SeqCst);
        let count = distance(read, written)?;
        if count == 0 {
            return Ok(false);
        }
        self.peer.read_ring(read, count).into_iter().for_each(&mut copy);
        self.read = Some(written);
        self.peer.read().store(written, SeqCst);
        self.owes_wake_up |= self.peer.writer_waits().swap(0, SeqCst) != 0;
        Ok(true)
    }

    /// Asks the peer for a wake-up with its next bytes. The caller then checks [`Rings::has_input`] before it sleeps.
    pub fn before_sleep(&mut self) {
        self.peer.reader_sleeps().store(1, SeqCst);
    }

    pub fn after_sleep(&mut self) {
        let has_woken = self.peer.reader_sleeps().swap(0, SeqCst) == 0;
        self.unread_wake_ups = self.unread_wake_ups.saturating_add(has_woken.into());
    }

    /// Whether a byte has to be written to the socket now.
    pub fn take_wake_up(&mut self) -> bool {
        self.carries_output() && std::mem::take(&mut self.owes_wake_up)
    }

    /// Whether the socket has to be read now, although nothing in it has a meaning.
    pub fn take_drain(&mut self) -> bool {
        let is_due = self.unread_wake_ups >= UNREAD_WAKE_UPS_MAX;
        self.unread_wake_ups = if is_due { 0 } else { self.unread_wake_ups };
        is_due
    }

    fn space(&self) -> Result<usize, FrameError> {
        Ok(RING_BYTES - distance(self.own.read().load(SeqCst), self.written)?)
    }
}

/// The bytes in a ring with these positions.
fn distance(read: u32, written: u32) -> Result<usize, FrameError> {
    Some(written.wrapping_sub(read) as usize).filter(|count| *count <= RING_BYTES).ok_or(FrameError::Malformed)
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_random::Prng;

    use super::*;

    /// Both ends, after their last frames, at this position of both rings.
    fn pair(position: u32) -> (Rings, Rings) {
        let [(one, of_one), (two, of_two)] = [(); 2].map(|()| Region::create(true).unwrap());
        let (one_mapped, two_mapped) = (Region::open(of_one).unwrap(), Region::open(of_two).unwrap());
        let end = |own: &Region, peer| {
            [own.written(), own.read()].into_iter().for_each(|counter| counter.store(position, SeqCst));
            Rings { output: Output::Ring, written: position, read: Some(position), ..Rings::new(own, peer).unwrap() }
        };
        (end(&one, &two_mapped), end(&two, &one_mapped))
    }

    fn write(rings: &mut Rings, bytes: &[u8]) -> usize {
        let (first, second) = bytes.split_at(bytes.len() / 3);
        rings.write(&[IoSlice::new(first), IoSlice::new(second)]).unwrap()
    }

    #[test]
    fn bytes_keep_their_order_where_the_ring_and_the_positions_wrap() {
        let (mut writer, mut reader) = pair(u32::MAX - 300_000);
        let mut random = Prng::new(1);
        let (sent, mut received) = (random.bytes(5 * RING_BYTES), Vec::new());
        let mut rest = &sent[..];
        while received.len() < sent.len() {
            let length = rest.len().min(random.below(100_000) as usize);
            rest = &rest[write(&mut writer, &rest[..length])..];
            if random.below(5) == 0 {
                reader.read(|bytes| received.extend_from_slice(bytes)).unwrap();
            }
        }
        assert!(received == sent);
    }

    #[test]
    fn only_an_end_that_has_asked_for_it_is_woken() {
        let (mut writer, mut reader) = pair(0);
        write(&mut writer, b"awake");
        assert!(!writer.take_wake_up());
        reader.before_sleep();
        assert_eq!(write(&mut writer, &[0; RING_BYTES]), RING_BYTES - 5);
        assert!(writer.take_wake_up());
        assert_eq!(write(&mut writer, b"full"), 0);
        assert!(!writer.take_wake_up());
        reader.read(|_| ()).unwrap();
        assert!(reader.take_wake_up());
        write(&mut writer, b"again");
        reader.read(|_| ()).unwrap();
        assert!(!reader.take_wake_up());
    }

    #[test]
    fn an_impossible_position_of_the_peer_is_refused() {
        for position in [RING_BYTES as u32 + 1, u32::MAX] {
            let (mut writer, mut reader) = pair(0);
            writer.own.written().store(position, SeqCst);
            assert_eq!(reader.read(|_| panic!("nothing is read")), Err(FrameError::Malformed));
            reader.peer.read().store(position.wrapping_neg(), SeqCst);
            assert_eq!(writer.write(&[IoSlice::new(b"frame")]), Err(FrameError::Malformed));
        }
    }
}
