//! One connection without its socket: handshake, greeting, frames in both directions, farewell.
//!
//! Driven by `Transport` with bytes from a socket, and by the tests with bytes from another link.
//!
//! Stages only advance: `Handshake` (TLS) -> `Greeting` (our hello is queued) -> `Open` -> `Finishing` (input is
//! ignored, the rest of the queue and the farewell are sent).

use std::io::IoSlice;
use std::num::NonZeroU8;
use std::os::fd::OwnedFd;
use std::time::SystemTime;

use holdfast_types::id::ClusterId;

use crate::bugs;
use crate::close::{CODE_GOODBYE, CloseReason};
use crate::frame::{
    Class, Frame, FrameError, KIND_CLOSE, KIND_HELLO, KIND_MIN, KIND_PROBE, KIND_RING, KIND_SHARED, Limits,
};
use crate::hello::{Demands, Hello, close_code, close_frame, probe_frame};
use crate::identity::Bearer;
use crate::inbox::Inbox;
use crate::memory::{RINGS_FROM, Region, SHARED_MEMORY_FROM, SLOTS, SharedPayloads};
use crate::outbox::{Full, Outbox, QueueBytes};
use crate::outgoing::Outgoing;
use crate::ring::Rings;
use crate::tls::{RECORD_BYTES, TlsSession};

/// Most input that is kept because its record or handshake message is incomplete. The longest of either has 64 KiB.
const LEFTOVER_BYTES_MAX: usize = 80 << 10;
/// Pieces of frames that are written at a time.
pub(crate) const SLICES: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LinkEvent {
    Connected(Peer),
    Frame(Frame),
}

/// What the greeting established about the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub bearer: Bearer,
    pub version: u16,
    pub boot: u64,
    pub cluster: Option<ClusterId>,
    pub side: Option<NonZeroU8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Handshake,
    Greeting,
    Open,
    Finishing,
}

pub(crate) struct Link {
    /// `None` on a Unix socket.
    tls: Option<TlsSession>,
    stage: Stage,
    hello: Hello,
    demands: Demands,
    inbox: Inbox,
    outbox: Outbox,
    /// The beginning of a TLS record whose end has not arrived yet.
    leftover: Vec<u8>,
    /// The lowest protocol version with which both ends send a probe.
    probes_from: Option<u16>,
    /// The peer's probe has not arrived yet.
    lacks_probe: bool,
    /// The peer can receive frames in pieces.
    sends_pieces: bool,
    /// See [`Link::set_burst_bytes`].
    burst_bytes: usize,
    /// `None`: this end shares no memory.
    shares: Option<SharedPayloads>,
    /// For the long payloads of this end, and for those of the peer.
    own_region: Option<Region>,
    peer_region: Option<Region>,
    /// Once both regions are mapped, if they have rings.
    pub rings: Option<Rings>,
    /// The descriptor of `own_region`, until the socket has taken it with the next bytes.
    pub descriptor: Option<OwnedFd>,
    /// Nothing more is sent: TLS was closed, or the peer cannot be notified.
    ended: bool,
    /// TLS has failed: its alert is already in the output, and it must not be used again.
    broken: bool,
}

impl Link {
    /// `probes_from`: see [`Options`](crate::Options).
    pub fn new(
        tls: Option<TlsSession>,
        hello: Hello,
        demands: Demands,
        queue_bytes: QueueBytes,
        probes_from: Option<u16>,
    ) -> Link {
        let mut link = Link {
            // Packets do not get lost within a host.
            probes_from: probes_from.filter(|_| tls.is_some()),
            lacks_probe: false,
            sends_pieces: false,
            burst_bytes: usize::MAX,
            shares: None,
            own_region: None,
            peer_region: None,
            rings: None,
            descriptor: None,
            stage: Stage::Handshake,
            hello,
            demands,
            inbox: Inbox::new(Limits::GREETING),
            outbox: Outbox::new(queue_bytes),
            leftover: Vec::new(),
            ended: false,
            broken: false,
            tls,
        };
        if link.tls.is_none() {
            link.greet();
        }
        link
    }

    /// Has an effect without TLS only.
    pub fn sharing_memory(self, shares: Option<SharedPayloads>) -> Link {
        Link { shares: shares.filter(|_| self.is_plain()), ..self }
    }

    /// The socket has delivered a descriptor. If it is of no use, the peer's payloads take the socket.
    pub fn on_descriptor(&mut self, descriptor: OwnedFd) {
        if self.shares.is_some() && self.peer_region.is_none() {
            self.peer_region = Region::open(descriptor).ok();
        }
    }

    pub fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// The connection is open, and the peer's probe has not arrived: this lasts only where large packets get lost.
    pub fn lacks_probe(&self) -> bool {
        self.lacks_probe
    }

    /// Whether the peer has shown a certificate that these authorities have not issued.
    pub fn is_peer_foreign(&self, roots: &crate::pki::Roots) -> bool {
        self.tls.as_ref().and_then(TlsSession::certificate).is_some_and(|certificate| roots.is_foreign(certificate))
    }

    /// When the peer's certificate expires.
    pub fn peer_expires_at(&self) -> Option<SystemTime> {
        self.tls.as_ref().and_then(TlsSession::peer_expires_at)
    }

    /// Starts TLS; the client sends first.
    pub fn start(&mut self, out: &mut Outgoing) -> Result<(), CloseReason> {
        match &mut self.tls {
            Some(tls) => tls.decrypt(&mut [], out, &mut |_| ()).map(|_| ()).inspect_err(|_| self.broken = true),
            None => Ok(()),
        }
    }

    /// Copies the rest of earlier input to the front of `buffer` and returns its length. New input is read after it,
    /// and all of it is then passed to [`Link::on_bytes`].
    ///
    /// # Panics
    /// If `buffer` is not longer than [`LEFTOVER_BYTES_MAX`].
    pub fn begin_read(&mut self, buffer: &mut [u8]) -> usize {
        assert!(buffer.len() > LEFTOVER_BYTES_MAX, "there must be space for new input");
        buffer[..self.leftover.len()].copy_from_slice(&self.leftover);
        self.leftover.len()
    }

    /// What [`Link::begin_read`] copies.
    pub fn leftover(&self) -> &[u8] {
        &self.leftover
    }

    /// Processes all input that `begin_read` and the socket put into `input`.
    pub fn on_bytes(
        &mut self,
        input: &mut [u8],
        out: &mut Outgoing,
        on_event: &mut dyn FnMut(LinkEvent),
    ) -> Result<(), CloseReason> {
        self.leftover.clear();
        if self.stage == Stage::Finishing || self.reads_ring() {
            return Ok(());
        }
        let mut ended = false;
        let mut outcome = Ok(());
        match &mut self.tls {
            None => self.inbox.extend(input),
            Some(tls) => match tls.decrypt(input, out, &mut |bytes| self.inbox.extend(bytes)) {
                Ok(decrypted) => {
                    let leftover = &input[decrypted.consumed..];
                    if leftover.len() > LEFTOVER_BYTES_MAX {
                        return Err(CloseReason::Tls {
                            detail: "a handshake message is split into too many pieces".into(),
                        });
                    }
                    self.leftover.extend_from_slice(leftover);
                    ended = decrypted.ended;
                }
                Err(reason) => {
                    self.broken = true;
                    outcome = Err(reason);
                }
            },
        }
        if outcome.is_ok() {
            self.greet_if_secure()?;
        }
        // Frames that arrived before a failure are processed: they often contain the reason why the peer gave up.
        self.process_frames(on_event)?;
        outcome?;
        if ended { Err(CloseReason::Vanished) } else { Ok(()) }
    }

    /// While a long payload arrives without TLS: the memory into which its next bytes can be read directly. Then call
    /// [`Link::on_payload`].
    pub fn payload(&mut self) -> Option<&mut Vec<u8>> {
        if self.is_plain() && self.stage == Stage::Open && !self.reads_ring() { self.inbox.long() } else { None }
    }

    pub fn on_payload(&mut self, on_event: &mut dyn FnMut(LinkEvent)) -> Result<(), CloseReason> {
        self.inbox.on_long_read();
        self.process_frames(on_event)
    }

    /// Whether the socket carries only wake-ups to this end.
    pub fn reads_ring(&self) -> bool {
        self.rings.as_ref().is_some_and(Rings::carries_input)
    }

    /// Whether the socket carries only wake-ups from this end.
    pub fn writes_ring(&self) -> bool {
        self.rings.as_ref().is_some_and(Rings::carries_output)
    }

    /// Processes what the peer has written to its ring. Returns whether there was anything.
    pub fn read_ring(&mut self, on_event: &mut dyn FnMut(LinkEvent)) -> Result<bool, CloseReason> {
        let Some(rings) = self.rings.as_mut().filter(|rings| rings.carries_input()) else { return Ok(false) };
        if self.stage == Stage::Finishing {
            return Ok(rings.read(|_| ())?);
        }
        let had_input = rings.read(|bytes| self.inbox.extend(bytes))?;
        self.process_frames(on_event)?;
        Ok(had_input)
    }

    fn maybe_open_rings(&mut self) {
        if let (None, Some(own), Some(peer)) = (&self.rings, &self.own_region, &self.peer_region) {
            self.rings = Rings::new(own, peer);
        }
    }

    fn process_frames(&mut self, on_event: &mut dyn FnMut(LinkEvent)) -> Result<(), CloseReason> {
        // These frames were all sent before any of their slots is freed, so each has a slot of its own. A peer that names
        // more could have gigabytes copied for a few bytes of input.
        let mut shared = 0;
        while let Some((_, frame)) = self.inbox.next()? {
            shared += usize::from(frame.kind == KIND_SHARED);
            if shared > SLOTS {
                return Err(FrameError::Malformed.into());
            }
            self.on_frame(frame, on_event)?;
        }
        Ok(())
    }

    /// Whether the connection works without TLS.
    pub fn is_plain(&self) -> bool {
        self.tls.is_none()
    }

    /// The number of a side connection. The end that has accepted it knows that after the greeting.
    pub fn side(&self) -> Option<NonZeroU8> {
        self.hello.side
    }

    /// Only before the greeting.
    pub fn set_side(&mut self, side: Option<NonZeroU8>) {
        self.hello.side = side;
    }

    /// Sends our hello once TLS is established. A peer that is not the expected one gets none: it must not believe that
    /// we are connected.
    fn greet_if_secure(&mut self) -> Result<(), CloseReason> {
        let Some(tls) = self.tls.as_ref().filter(|tls| self.stage == Stage::Handshake && !tls.is_handshaking()) else {
            return Ok(());
        };
        let found = tls.peer();
        self.stage = Stage::Greeting;
        let found = found?.peer;
        if let Some(expected) = self.demands.expected.filter(|expected| *expected != found) {
            return Err(CloseReason::WrongIdentity { expected, found });
        }
        self.greet();
        Ok(())
    }

    fn greet(&mut self) {
        self.stage = Stage::Greeting;
        self.outbox.push(Class::Control, self.hello.encode()).expect("an empty queue accepts any frame");
    }

    fn on_frame(&mut self, frame: Frame, on_event: &mut dyn FnMut(LinkEvent)) -> Result<(), CloseReason> {
        match (self.stage, frame.kind) {
            (_, KIND_CLOSE) => Err(CloseReason::from_code(close_code(&frame.meta)?)),
            (Stage::Greeting, KIND_HELLO) => {
                let theirs = Hello::decode(&frame.meta)?;
                let certified = self.tls.as_ref().map(TlsSession::peer);
                let version = self.demands.judge(&self.hello, &theirs, certified)?;
                self.stage = Stage::Open;
                self.inbox.set_limits(Limits::OPEN);
                self.sends_pieces = theirs.accepts_pieces && !bugs::FRAMES_ALWAYS_WHOLE.is_planted();
                if self.probes_from.is_some_and(|from| version >= from) {
                    self.lacks_probe = true;
                    self.outbox.push(Class::Control, probe_frame()).expect("a queue with one hello has space");
                }
                if self.shares.is_some() && version >= SHARED_MEMORY_FROM {
                    (self.own_region, self.descriptor) = Region::create(version >= RINGS_FROM).ok().unzip();
                }
                self.hello.side = self.hello.side.or(theirs.side);
                let Hello { bearer, boot, cluster, .. } = theirs;
                on_event(LinkEvent::Connected(Peer { bearer, version, boot, cluster, side: self.side() }));
                Ok(())
            }
            (Stage::Open, KIND_PROBE) => {
                self.lacks_probe = false;
                Ok(())
            }
            (Stage::Open, KIND_SHARED) => {
                let (region, how) = self.peer_region.as_ref().zip(self.shares).ok_or(FrameError::Malformed)?;
                on_event(LinkEvent::Frame(region.take(frame, how)?));
                Ok(())
            }
            (Stage::Open, KIND_RING) if !self.reads_ring() => {
                self.maybe_open_rings();
                self.rings.as_mut().ok_or(FrameError::Malformed)?.on_last_frame();
                // What has followed on the socket are wake-ups.
                self.inbox = Inbox::new(Limits::OPEN);
                Ok(())
            }
            (Stage::Open, KIND_MIN..) => {
                on_event(LinkEvent::Frame(frame));
                Ok(())
            }
            (_, kind) => Err(FrameError::UnexpectedKind { kind }.into()),
        }
    }

    /// Queues a frame. Only while open, and only for frames within the limits.
    pub fn send(&mut self, class: Class, frame: Frame) -> Result<(), Full> {
        assert!(self.is_open(), "frames are queued only once the greeting is over");
        let shared =
            self.own_region.as_ref().and_then(|region| region.put(&frame, |place| self.outbox.push(class, place)));
        shared.unwrap_or_else(|| self.outbox.push(class, frame))
    }

    /// With TLS: limits the length of a piece, and what [`Link::fill`] encrypts at a time. Returns whether that is a change.
    pub fn set_burst_bytes(&mut self, bytes: usize) -> bool {
        if self.sends_pieces {
            self.outbox.set_piece_bytes(bytes);
        }
        std::mem::replace(&mut self.burst_bytes, bytes) != bytes
    }

    pub fn queued_bytes(&self, class: Class) -> usize {
        self.outbox.queued_bytes(class)
    }

    pub fn take_writable(&mut self) -> bool {
        self.stage == Stage::Open && self.outbox.take_writable()
    }

    /// Sends the queue, then a goodbye; further input is ignored.
    pub fn finish(&mut self) {
        self.close_with(CODE_GOODBYE);
    }

    /// Drops the queue and notifies the peer of the reason, if there is a code for it.
    pub fn abort(&mut self, reason: &CloseReason) {
        // Before that the queue contains our hello at most, from which the peer may detect what is wrong.
        if self.stage == Stage::Open {
            self.outbox.forget();
        }
        match reason.refusal_for_peer().and_then(|refusal| refusal.code()) {
            Some(code) => self.close_with(code),
            None => {
                self.stage = Stage::Finishing;
                self.ended = true;
            }
        }
    }

    fn close_with(&mut self, code: u16) {
        if matches!(self.stage, Stage::Greeting | Stage::Open) {
            self.outbox.push_last(close_frame(code));
        }
        self.ended |= self.stage == Stage::Handshake;
        self.stage = Stage::Finishing;
    }

    /// Whether [`Link::fill`], or [`Link::slices`], has something to write.
    pub fn has_output(&self) -> bool {
        let owes_wake_up = self.rings.as_ref().is_some_and(Rings::owes_wake_up);
        !self.broken && (!self.outbox.is_empty() || owes_wake_up || (self.stage == Stage::Finishing && !self.ended))
    }

    /// Without TLS: fills `slices` with the next bytes to write, without a copy; returns the number of slices.
    pub fn slices<'a>(&'a mut self, slices: &mut [IoSlice<'a>]) -> usize {
        self.maybe_open_rings();
        match self.rings.as_mut().and_then(|rings| rings.last_frame(self.outbox.is_between_frames())) {
            Some(last_frame) => {
                slices[0] = IoSlice::new(last_frame);
                1
            }
            None => self.outbox.slices(slices),
        }
    }

    /// The first `count` bytes of [`Link::slices`] were written.
    pub fn on_written(&mut self, count: usize) {
        if !self.rings.as_mut().is_some_and(|rings| rings.on_socket_written(count)) {
            self.outbox.advance(count);
        }
        self.ended |= self.stage == Stage::Finishing && self.outbox.is_empty();
    }

    /// Moves queued frames to the ring while it has space, and adds a wake-up to `out` if the peer has asked for one.
    fn fill_ring(&mut self, out: &mut Outgoing) -> Result<(), CloseReason> {
        let Some(rings) = self.rings.as_mut().filter(|rings| rings.carries_output()) else { return Ok(()) };
        while !self.outbox.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let filled = self.outbox.slices(&mut slices);
            match rings.write(&slices[..filled])? {
                0 => break,
                count => self.outbox.advance(count),
            }
        }
        if rings.take_wake_up() {
            out.spare(1)[0] = 0;
            out.filled(1);
        }
        self.ended |= self.stage == Stage::Finishing && self.outbox.is_empty();
        Ok(())
    }

    /// With TLS: moves queued frames to `out` while it has space; many small ones share a record. With a ring: moves them there.
    pub fn fill(&mut self, out: &mut Outgoing) -> Result<(), CloseReason> {
        self.fill_ring(out)?;
        let Some(tls) = self.tls.as_mut().filter(|tls| !self.broken && !tls.is_handshaking()) else { return Ok(()) };
        fill_encrypted(tls, &mut self.outbox, &mut self.leftover, out, self.burst_bytes)?;
        if self.stage == Stage::Finishing && !self.ended && self.outbox.is_empty() {
            self.ended = true;
            tls.end(&mut self.leftover, out)?;
        }
        Ok(())
    }
}

fn fill_encrypted(
    tls: &mut TlsSession,
    outbox: &mut Outbox,
    leftover: &mut [u8],
    out: &mut Outgoing,
    burst_bytes: usize,
) -> Result<(), CloseReason> {
    let mut staging = std::mem::take(&mut out.staging);
    let mut outcome = Ok(());
    while outcome.is_ok()
        && out.has_space()
        && out.waiting().len() < burst_bytes
        && let Some(piece) = outbox.front()
    {
        // A short record for the headers costs less than to fill it with a copy from a long payload.
        if !staging.is_empty() && piece.len() >= 2 * RECORD_BYTES {
            outcome = tls.encrypt(&staging, leftover, out);
            staging.clear();
            continue;
        }
        // Long pieces are encrypted in place, short ones are collected until a record is full.
        let count = if staging.is_empty() && piece.len() >= RECORD_BYTES {
            outcome = tls.encrypt(&piece[..RECORD_BYTES], leftover, out);
            RECORD_BYTES
        } else {
            let count = piece.len().min(RECORD_BYTES - staging.len());
            staging.extend_from_slice(&piece[..count]);
            if staging.len() == RECORD_BYTES {
                outcome = tls.encrypt(&staging, leftover, out);
                staging.clear();
            }
            count
        };
        outbox.advance(count);
    }
    if outcome.is_ok() && !staging.is_empty() {
        outcome = tls.encrypt(&staging, leftover, out);
    }
    staging.clear();
    out.staging = staging;
    outcome
}

#[cfg(test)]
mod tests;
