//! Transports over real sockets of this host, all on one poll in one thread; time is a number that the tests choose.

mod siblings;

use std::assert_matches;
use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use holdfast_testkit_random::Prng;
use holdfast_types::id::ClusterId;
use holdfast_wire_transport::pki::{Authority, Identity, Roots, Validity};
use holdfast_wire_transport::{
    CertificateRefusal, Class, CloseReason, ConnectionId, Frame, FrameError, META_BYTES_MAX, Options,
    PAYLOAD_BYTES_MAX, PeerIdentity, PeerRole, Refusal, SHARED_MEMORY_FROM, SendError, SharedPayloads, Transport,
    TransportEvent, Versions,
};
use mio::{Events, Poll};

const TOKENS_EACH: usize = 16;
pub const KIND: u16 = 0x0100;
/// Nothing waits this long unless a test hangs.
pub const HANGS: Duration = Duration::from_secs(20);

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// Valid whenever the tests run: 2001 to 2286.
fn valid() -> Validity {
    Validity { not_before: at(1_000_000_000), not_after: at(10_000_000_000) }
}

pub fn who(role: PeerRole, id: u128) -> PeerIdentity {
    PeerIdentity { role, id }
}

pub fn authority() -> Authority {
    Authority::create("test", valid()).expect("an authority")
}

fn roots(authorities: &[&Authority]) -> Roots {
    let pem: String = authorities.iter().map(|authority| authority.certificate_pem()).collect();
    Roots::from_pem(&pem).expect("roots")
}

fn options_of(identity: Identity, roots: Roots) -> Options {
    Options::new(identity, roots, 7, Versions { min: 1, max: 2 })
}

pub fn options(authority: &Authority, peer: PeerIdentity) -> Options {
    options_of(authority.issue(peer, valid()).expect("an identity"), roots(&[authority]))
}

pub fn frame(kind: u16, payload: &[u8]) -> Frame {
    Frame { kind, meta: Bytes::from_static(b"meta"), payload: Bytes::copy_from_slice(payload) }
}

pub struct Net {
    poll: Poll,
    pub transports: Vec<Transport>,
    pub events: Vec<VecDeque<TransportEvent>>,
    pub now: Duration,
}

impl Net {
    fn new(options: Vec<Options>) -> Net {
        let poll = Poll::new().expect("a poll");
        let transports: Vec<Transport> = options
            .into_iter()
            .enumerate()
            .map(|(at, options)| {
                let first = at * TOKENS_EACH;
                Transport::new(options, poll.registry(), first..first + TOKENS_EACH).expect("a transport")
            })
            .collect();
        let events = transports.iter().map(|_| VecDeque::new()).collect();
        Net { poll, transports, events, now: Duration::from_secs(100) }
    }

    pub fn listen(&mut self, at: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        self.transports[at].listen(listener).expect("listening");
        address
    }

    pub fn connect(&mut self, at: usize, address: SocketAddr, expected: Option<PeerIdentity>) -> ConnectionId {
        self.transports[at].connect(address, expected, self.now)
    }

    /// Does the work that needs no waiting.
    fn work(&mut self) {
        for (transport, events) in self.transports.iter_mut().zip(&mut self.events) {
            transport.flush();
            events.extend(std::iter::from_fn(|| transport.poll()));
            while transport.deadline().is_some_and(|deadline| deadline <= self.now) {
                transport.on_deadline(self.now);
                events.extend(std::iter::from_fn(|| transport.poll()));
            }
        }
    }

    pub fn turn(&mut self, timeout: Duration) -> bool {
        self.work();
        let mut ready = Events::with_capacity(64);
        self.poll.poll(&mut ready, Some(timeout)).expect("polling");
        for event in &ready {
            for transport in &mut self.transports {
                if transport.owns(event.token()) {
                    transport.on_ready(event, self.now);
                }
            }
        }
        self.work();
        !ready.is_empty()
    }

    fn run_until(&mut self, mut done: impl FnMut(&mut Net) -> bool) {
        self.work();
        while !done(self) {
            assert!(self.turn(HANGS), "nothing happens any more; events: {:?}", self.events);
        }
    }

    fn next(&mut self, at: usize) -> TransportEvent {
        self.run_until(|net| !net.events[at].is_empty());
        self.events[at].pop_front().expect("an event")
    }

    fn next_frame(&mut self, at: usize) -> Frame {
        match self.next(at) {
            TransportEvent::Frame { frame, .. } => frame,
            other => panic!("a frame was expected: {other:?}"),
        }
    }

    pub fn next_connected(&mut self, at: usize) -> ConnectionId {
        match self.next(at) {
            TransportEvent::Connected { connection, .. } => connection,
            other => panic!("a connection was expected: {other:?}"),
        }
    }

    fn next_closed(&mut self, at: usize) -> CloseReason {
        match self.next(at) {
            TransportEvent::Closed { reason, .. } => reason,
            other => panic!("an end was expected: {other:?}"),
        }
    }

    /// Transport 0 connects to transport 1.
    fn pair(&mut self) -> (ConnectionId, ConnectionId) {
        let address = self.listen(1);
        let client = self.connect(0, address, None);
        assert_eq!(self.next_connected(0), client);
        (client, self.next_connected(1))
    }
}

pub fn two_nodes() -> Net {
    let authority = authority();
    Net::new(vec![options(&authority, who(PeerRole::Node, 1)), options(&authority, who(PeerRole::Node, 2))])
}

/// The reasons at both ends when the first transport fails to connect to the second.
fn reasons(client: Options, server: Options, expected: Option<PeerIdentity>) -> (CloseReason, CloseReason) {
    let mut net = Net::new(vec![client, server]);
    let address = net.listen(1);
    net.connect(0, address, expected);
    (net.next_closed(0), net.next_closed(1))
}

#[test]
fn both_ends_learn_who_the_other_is() {
    let authority = authority();
    let cluster = ClusterId::from_bytes([9; 16]);
    let (one, two) = (who(PeerRole::Agent, 1), who(PeerRole::Node, 2));
    let client = Options { boot: 11, versions: Versions { min: 2, max: 9 }, ..options(&authority, one) };
    let server = Options { boot: 22, cluster, versions: Versions { min: 1, max: 5 }, ..options(&authority, two) };
    let mut net = Net::new(vec![client, server]);
    let address = net.listen(1);
    let connection = net.connect(0, address, Some(two));
    let at_client = TransportEvent::Connected {
        connection,
        identity: two,
        holder: None,
        version: 5,
        boot: 22,
        cluster,
        is_narrow: false,
        side: None,
    };
    assert_eq!(net.next(0), at_client);
    let TransportEvent::Connected { connection, identity, version, boot, cluster, .. } = net.next(1) else {
        panic!("a connection was expected")
    };
    assert_eq!((identity, version, boot, cluster), (one, 5, 11, None));
    net.transports[1].send(connection, Class::Data, frame(KIND, b"welcome")).expect("space");
    assert_eq!(net.next_frame(0), frame(KIND, b"welcome"));
    let deadline = net.transports[0].deadline().expect("the peer's certificate expires");
    assert!(deadline > Duration::from_secs(600), "an open connection needs no time before that: {deadline:?}");
}

#[test]
fn frames_of_all_lengths_arrive_whole_and_in_order() {
    let mut net = two_nodes();
    let (client, server) = net.pair();
    let mut random = Prng::new(1);
    let mut sent: Vec<Frame> = [0, 1, 4096, 16_384, 16_385, 1 << 20, PAYLOAD_BYTES_MAX]
        .into_iter()
        .map(|length| frame(KIND, &random.bytes(length)))
        .collect();
    sent.push(Frame { kind: u16::MAX, meta: Bytes::from(vec![3; META_BYTES_MAX]), payload: Bytes::new() });
    sent.push(Frame { kind: KIND, meta: Bytes::new(), payload: Bytes::new() });
    for frame in &sent {
        net.transports[0].send(client, Class::Data, frame.clone()).expect("space");
        net.transports[1].send(server, Class::Data, frame.clone()).expect("space");
    }
    for frame in &sent {
        assert!(net.next_frame(0) == *frame && net.next_frame(1) == *frame, "a frame was altered");
    }
    let too_long = Frame { kind: KIND, meta: Bytes::from(vec![0; META_BYTES_MAX + 1]), payload: Bytes::new() };
    assert_eq!(net.transports[0].send(client, Class::Data, too_long), Err(SendError::TooLong));
}

#[test]
fn an_unknown_authority_is_refused_and_reported() {
    // Another authority may well have the same name.
    for name in ["test", "other"] {
        let (ours, other) = (authority(), Authority::create(name, valid()).expect("an authority"));
        refused_by_both(&ours, &other);
    }
}

fn refused_by_both(ours: &Authority, other: &Authority) {
    let node = who(PeerRole::Node, 2);
    let agent = who(PeerRole::Agent, 1);
    let distrusts_client = options_of(ours.issue(node, valid()).expect("issued"), roots(&[other]));
    let (client, server) = reasons(options(ours, agent), distrusts_client, None);
    assert_eq!(client, CloseReason::Refused(Refusal::UnknownAuthority));
    assert_eq!(server, CloseReason::Certificate(CertificateRefusal::UnknownAuthority));
    let distrusts_server = options_of(ours.issue(agent, valid()).expect("issued"), roots(&[other]));
    let (client, server) = reasons(distrusts_server, options(ours, node), None);
    assert_eq!(client, CloseReason::Certificate(CertificateRefusal::UnknownAuthority));
    assert_eq!(server, CloseReason::Refused(Refusal::UnknownAuthority));
}

#[test]
fn certificates_outside_their_validity_are_refused_and_reported() {
    let authority = authority();
    let (agent, node) = (who(PeerRole::Agent, 1), who(PeerRole::Node, 2));
    let expired = Validity { not_before: at(1_000_000_000), not_after: at(1_000_000_060) };
    let early = Validity { not_before: at(9_000_000_000), not_after: at(9_999_999_999) };
    for (validity, refusal) in [(expired, CertificateRefusal::Expired), (early, CertificateRefusal::NotYetValid)] {
        let with = |peer| options_of(authority.issue(peer, validity).expect("issued"), roots(&[&authority]));
        let (client, server) = reasons(with(agent), options(&authority, node), None);
        assert_eq!(server, CloseReason::Certificate(refusal.clone()));
        assert_eq!(client, CloseReason::Refused(Refusal::CertificateExpired));
        let (client, server) = reasons(options(&authority, agent), with(node), None);
        assert_eq!(client, CloseReason::Certificate(refusal));
        assert_eq!(server, CloseReason::Refused(Refusal::CertificateExpired));
    }
}

#[test]
fn only_nodes_may_accept() {
    let authority = authority();
    let (one, two) = (who(PeerRole::Node, 1), who(PeerRole::Agent, 2));
    let (client, server) = reasons(options(&authority, one), options(&authority, two), Some(two));
    assert_eq!(client, CloseReason::Certificate(CertificateRefusal::WrongPurpose));
    assert_eq!(server, CloseReason::Refused(Refusal::CertificateRefused));
}

#[test]
fn an_unexpected_peer_is_refused_and_notified() {
    let authority = authority();
    let (one, two, three) = (who(PeerRole::Node, 1), who(PeerRole::Node, 2), who(PeerRole::Node, 3));
    let (client, server) = reasons(options(&authority, one), options(&authority, two), Some(three));
    assert_eq!(client, CloseReason::WrongIdentity { expected: three, found: two });
    assert_eq!(server, CloseReason::Refused(Refusal::WrongIdentity));
}

#[test]
fn other_versions_and_clusters_are_refused_by_both_ends() {
    let authority = authority();
    let (one, two) = (who(PeerRole::Node, 1), who(PeerRole::Node, 2));
    let (old, new) = (Versions { min: 1, max: 2 }, Versions { min: 3, max: 4 });
    let older = Options { versions: old, ..options(&authority, one) };
    let newer = Options { versions: new, ..options(&authority, two) };
    let (client, server) = reasons(older, newer, None);
    assert_eq!(client, CloseReason::NoCommonVersion { ours: old, theirs: new });
    assert_eq!(server, CloseReason::NoCommonVersion { ours: new, theirs: old });

    let [first, second] = [1, 2].map(|byte| ClusterId::from_bytes([byte; 16]).expect("not zero"));
    let ours = Options { cluster: Some(first), ..options(&authority, one) };
    let foreign = Options { cluster: Some(second), ..options(&authority, two) };
    let (client, server) = reasons(ours, foreign, None);
    assert_eq!(client, CloseReason::WrongCluster { ours: first, theirs: second });
    assert_eq!(server, CloseReason::WrongCluster { ours: second, theirs: first });
}

#[test]
fn hostile_bytes_before_tls_end_that_connection_only() {
    let mut net = two_nodes();
    let (client, server) = net.pair();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    net.transports[1].listen(listener).expect("listening");
    for seed in 0..40 {
        let mut random = Prng::new(seed);
        let length = 1 + random.index(3000);
        let mut noise = random.bytes(length);
        match seed % 4 {
            // The beginning of a handshake record, then noise.
            0 => noise.splice(0..0, [22, 3, 1, 0, 200, 1, 0, 0, 196, 3, 3]).count(),
            1 => noise.splice(0..0, *b"GET / HTTP/1.1\r\n\r\n").count(),
            2 => noise.splice(0..0, [22, 3, 3, 0xff, 0xff]).count(),
            _ => 0,
        };
        let mut raw = TcpStream::connect(address).expect("the kernel accepts");
        raw.write_all(&noise).expect("the kernel accepts it");
        raw.shutdown(std::net::Shutdown::Write).expect("connected");
        let reason = net.next_closed(1);
        assert_matches!(reason, CloseReason::Tls { .. } | CloseReason::Vanished, "seed {seed}: {reason:?}");
    }
    net.transports[0].send(client, Class::Data, frame(KIND, b"still here")).expect("open");
    assert_eq!(net.next_frame(1), frame(KIND, b"still here"));
    net.transports[1].send(server, Class::Data, frame(KIND, b"so am I")).expect("open");
    assert_eq!(net.next_frame(0), frame(KIND, b"so am I"));
}

#[test]
fn an_unfinished_handshake_times_out() {
    let authority = authority();
    let mut net = Net::new(vec![options(&authority, who(PeerRole::Node, 1))]);
    let address = net.listen(0);
    let mut raw = TcpStream::connect(address).expect("the kernel accepts");
    net.run_until(|net| net.transports[0].deadline().is_some());
    let deadline = net.transports[0].deadline().expect("a handshake has an end");
    assert_eq!(deadline, net.now + Duration::from_secs(3));
    net.now = deadline - Duration::from_nanos(1);
    net.work();
    assert!(net.events[0].is_empty());
    net.now = deadline;
    assert_eq!(net.next_closed(0), CloseReason::HandshakeTimeout);
    assert_eq!(raw.read(&mut [0; 16]).expect("an end, not an error"), 0);
    assert_eq!(net.transports[0].deadline(), None);
}

#[test]
fn silent_strangers_do_not_block_peers() {
    let mut net = two_nodes();
    let address = net.listen(1);
    // One token belongs to the listener.
    let strangers: Vec<TcpStream> =
        (0..TOKENS_EACH).map(|_| TcpStream::connect(address).expect("the kernel accepts")).collect();
    assert_eq!(net.next_closed(1), CloseReason::Crowded);
    net.connect(0, address, None);
    assert_eq!(net.next_closed(1), CloseReason::Crowded);
    net.next_connected(0);
    net.next_connected(1);
    // They do not prevent this end from connecting either.
    let other = net.listen(0);
    net.connect(1, other, None);
    assert_eq!(net.next_closed(1), CloseReason::Crowded);
    net.next_connected(1);
    drop(strangers);
}

#[test]
fn a_failed_attempt_is_reported_with_its_reason() {
    let mut net = two_nodes();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    // An open connection keeps the port bound without a listener, so the kernel gives it to no other test.
    let _client_end = TcpStream::connect(address).expect("the kernel accepts");
    let _server_end = listener.accept().expect("a connection");
    drop(listener);
    net.connect(0, address, None);
    assert_eq!(net.next_closed(0), CloseReason::ConnectFailed { kind: std::io::ErrorKind::ConnectionRefused });
    // An attempt that has raised no event before it times out.
    let address = net.listen(1);
    let connection = net.transports[0].connect(address, None, net.now);
    net.now += Duration::from_secs(1);
    net.transports[0].on_deadline(net.now);
    let closed = TransportEvent::Closed { connection, address: Some(address), reason: CloseReason::ConnectTimeout };
    assert_eq!(net.transports[0].poll(), Some(closed));
}

#[test]
fn urgent_frames_arrive_first() {
    let mut net = two_nodes();
    let (client, _) = net.pair();
    for (kind, class) in [
        (KIND + 1, Class::Bulk),
        (KIND + 2, Class::Bulk),
        (KIND + 3, Class::Data),
        (KIND + 4, Class::Control),
        (KIND + 5, Class::Data),
    ] {
        net.transports[0].send(client, class, frame(kind, &[0; 20_000])).expect("space");
    }
    let kinds: Vec<u16> = (0..5).map(|_| net.next_frame(1).kind - KIND).collect();
    assert_eq!(kinds, [4, 3, 1, 5, 2], "after the first data, bulk gets its share");
}

#[test]
fn a_full_queue_refuses_and_reports_when_it_has_space() {
    let mut net = two_nodes();
    let (client, _) = net.pair();
    let payload = vec![5; 1 << 20];
    // The peer does not read while only this end works: the sockets fill, then the queue.
    let mut sent = 0;
    loop {
        match net.transports[0].send(client, Class::Data, frame(KIND, &payload)) {
            Ok(()) => sent += 1,
            Err(error) => {
                assert_eq!(error, SendError::Full);
                break;
            }
        }
        net.transports[0].flush();
        assert!(sent < 1000, "the queue has no bound");
    }
    assert!(net.transports[0].poll().is_none());
    net.transports[0].send(client, Class::Control, frame(KIND + 1, b"urgent")).expect("another class has space");
    let mut overtaken = None;
    for received in 0..=sent {
        if net.next_frame(1).kind == KIND + 1 {
            overtaken = Some(sent - received);
        }
    }
    assert!(overtaken.is_some_and(|frames| frames > 8), "the urgent frame overtook {overtaken:?} others");
    assert_eq!(net.next(0), TransportEvent::Writable { connection: client });
    net.transports[0].send(client, Class::Data, frame(KIND, &payload)).expect("space");
    assert_eq!(net.next_frame(1).payload.len(), payload.len());
    assert!(net.events[0].is_empty(), "reported once");
}

#[test]
fn an_owner_with_events_to_poll_does_not_sleep() {
    let authority = authority();
    let mut small = options(&authority, who(PeerRole::Node, 1));
    small.queue_bytes.data = 1000;
    let mut net = Net::new(vec![small, options(&authority, who(PeerRole::Node, 2))]);
    let (client, _) = net.pair();
    let transport = &mut net.transports[0];
    transport.send(client, Class::Data, frame(KIND, &[0; 600])).expect("space");
    assert_eq!(transport.send(client, Class::Data, frame(KIND, &[0; 600])), Err(SendError::Full));
    assert!(transport.deadline() > Some(Duration::from_secs(1000)), "there is no work");
    // The socket accepts everything immediately: no event of the poll will follow.
    transport.flush();
    assert_eq!(transport.deadline(), Some(Duration::ZERO));
    assert_eq!(transport.poll(), Some(TransportEvent::Writable { connection: client }));
    assert!(transport.deadline() > Some(Duration::from_secs(1000)), "there is no work");
}

#[test]
fn frames_sent_before_a_close_still_arrive() {
    let mut net = two_nodes();
    let (client, server) = net.pair();
    net.transports[1].send(server, Class::Data, frame(KIND, b"never polled")).expect("open");
    for _ in 0..8 {
        net.transports[0].send(client, Class::Data, frame(KIND, &[1; 1 << 20])).expect("space");
    }
    net.transports[0].close(client);
    assert_eq!(net.transports[0].send(client, Class::Data, frame(KIND, b"")), Err(SendError::Closed));
    for _ in 0..8 {
        assert_eq!(net.next_frame(1).payload.len(), 1 << 20);
    }
    assert_eq!(net.next_closed(1), CloseReason::Goodbye);
    net.run_until(|net| net.transports[0].deadline().is_none());
    assert!(net.events[0].is_empty(), "no event follows close: {:?}", net.events[0]);
}

#[test]
fn a_peer_that_dies_is_noticed() {
    let mut net = two_nodes();
    let (client, _) = net.pair();
    let dead = net.transports.pop().expect("two transports");
    drop(dead);
    net.events.pop();
    let TransportEvent::Closed { connection, reason, .. } = net.next(0) else { panic!("an end was expected") };
    assert_eq!(connection, client);
    assert_matches!(reason, CloseReason::Vanished | CloseReason::Lost { .. });
    assert_eq!(net.transports[0].send(client, Class::Data, frame(KIND, b"")), Err(SendError::Closed));
    assert_eq!(net.transports[0].deadline(), None);
}

#[test]
fn lingering_ends_if_the_peer_does_not_read() {
    let mut net = two_nodes();
    let (client, _) = net.pair();
    for _ in 0..16 {
        let _ = net.transports[0].send(client, Class::Data, frame(KIND, &[1; 1 << 20]));
    }
    net.transports[0].flush();
    net.transports[0].close(client);
    let deadline = net.transports[0].deadline().expect("lingering has an end");
    assert_eq!(deadline, net.now + Duration::from_secs(2));
    net.transports[0].on_deadline(deadline);
    assert_eq!(net.transports[0].deadline(), None);
    // The slot is free: as many connections as there are tokens can be opened again.
    let address = net.listen(1);
    for _ in 0..TOKENS_EACH {
        net.connect(0, address, None);
    }
    assert!(net.transports[0].poll().is_none());
    net.connect(0, address, None);
    let TransportEvent::Closed { reason, .. } = net.transports[0].poll().expect("an event") else {
        panic!("an end was expected")
    };
    assert_eq!(reason, CloseReason::Exhausted);
}

#[test]
fn certificates_are_replaced_without_a_restart() {
    let (old, new) = (authority(), authority());
    let (one, two) = (who(PeerRole::Node, 1), who(PeerRole::Node, 2));
    let mut net = Net::new(vec![options(&old, one), options(&old, two)]);
    let address = net.listen(1);
    let before = net.connect(0, address, Some(two));
    assert_eq!(net.next_connected(0), before);
    net.next_connected(1);
    // Both trust both authorities, then each changes its certificate, then the old authority is removed.
    let both = || roots(&[&old, &new]);
    for (at, peer) in [(0, one), (1, two)] {
        net.transports[at].set_identity(old.issue(peer, valid()).expect("issued"), both()).expect("set");
    }
    for (at, peer) in [(1, two), (0, one)] {
        net.transports[at].set_identity(new.issue(peer, valid()).expect("issued"), both()).expect("set");
        net.connect(0, address, Some(two));
        net.next_connected(0);
        net.next_connected(1);
    }
    net.transports[0].send(before, Class::Data, frame(KIND, b"as before")).expect("open");
    assert_eq!(net.next_frame(1), frame(KIND, b"as before"));
    let last = net.connect(0, address, Some(two));
    net.next_connected(0);
    net.next_connected(1);
    // The first two connections were made with the old certificate of the first node.
    net.transports[1].set_identity(new.issue(two, valid()).expect("issued"), roots(&[&new])).expect("set");
    for _ in 0..2 {
        assert_eq!(net.next_closed(1), CloseReason::Certificate(CertificateRefusal::UnknownAuthority));
        net.next_closed(0);
    }
    net.transports[0].set_identity(old.issue(one, valid()).expect("issued"), both()).expect("set");
    net.connect(0, address, Some(two));
    assert_eq!(net.next_closed(0), CloseReason::Refused(Refusal::UnknownAuthority));
    assert_eq!(net.next_closed(1), CloseReason::Certificate(CertificateRefusal::UnknownAuthority));
    net.transports[0].send(last, Class::Data, frame(KIND, b"as before")).expect("open");
    assert_eq!(net.next_frame(1), frame(KIND, b"as before"));
}

#[test]
fn agents_of_the_same_host_need_no_tls() {
    let authority = authority();
    let (one, two) = (who(PeerRole::Agent, 1), who(PeerRole::Node, 2));
    let mut net = Net::new(vec![options(&authority, one), options(&authority, two)]);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("socket");
    let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
    net.transports[1].listen_unix(listener).expect("listening");
    let client = net.transports[0].connect_unix(&path, Some(two), net.now);
    assert_eq!(net.next_connected(0), client);
    let server = net.next_connected(1);
    let payload = vec![6; 3 << 20];
    for _ in 0..4 {
        net.transports[0].send(client, Class::Data, frame(KIND, &payload)).expect("space");
        net.transports[1].send(server, Class::Data, frame(KIND, &payload)).expect("space");
    }
    for _ in 0..4 {
        assert!(net.next_frame(0) == frame(KIND, &payload) && net.next_frame(1) == frame(KIND, &payload));
    }
    net.transports[1].close(server);
    assert_eq!(net.next_closed(0), CloseReason::Goodbye);
    net.transports[0].connect_unix(&directory.path().join("nowhere"), None, net.now);
    assert_eq!(net.next_closed(0), CloseReason::ConnectFailed { kind: std::io::ErrorKind::NotFound });
}

/// Whether the address is in a region that two transports share.
fn is_shared(address: *const u8) -> bool {
    let maps = std::fs::read_to_string("/proc/self/maps").expect("the mappings of this process");
    maps.lines().filter(|line| line.contains("holdfast-payloads")).any(|line| {
        let mut bounds = line.split(['-', ' ']).map(|bound| usize::from_str_radix(bound, 16).expect("an address"));
        bounds.next() <= Some(address as usize) && Some(address as usize) < bounds.next()
    })
}

#[test]
fn long_payloads_pass_through_shared_memory_while_it_has_space() {
    for (version, shared) in [(SHARED_MEMORY_FROM, 16), (SHARED_MEMORY_FROM - 1, 0)] {
        let authority = authority();
        let end = |role, max, shares| Options {
            versions: Versions { min: 1, max },
            shared_payloads: Some(shares),
            ..options(&authority, who(role, 1))
        };
        let agent = end(PeerRole::Agent, version, SharedPayloads::Borrowed);
        let mut net = Net::new(vec![agent, end(PeerRole::Node, SHARED_MEMORY_FROM, SharedPayloads::Copied)]);
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("socket");
        let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
        net.transports[1].listen_unix(listener).expect("listening");
        net.transports[0].connect_unix(&path, None, net.now);
        let connections = [net.next_connected(0), net.next_connected(1)];
        for (from, to, shared) in [(0, 1, 0), (1, 0, shared)] {
            // Two writes that one event announces: the first has the descriptor, at which a read ends.
            for text in [b"one", b"two"] {
                net.transports[from].send(connections[from], Class::Data, frame(KIND, text)).expect("space");
                net.transports[from].flush();
            }
            assert_eq!([net.next_frame(to), net.next_frame(to)], [frame(KIND, b"one"), frame(KIND, b"two")]);
            let sent: Vec<Frame> = (0..20).map(|fill| frame(KIND + u16::from(fill), &vec![fill; 1 << 19])).collect();
            for frame in &sent {
                net.transports[from].send(connections[from], Class::Data, frame.clone()).expect("space");
            }
            let received: Vec<Frame> = sent.iter().map(|_| net.next_frame(to)).collect();
            assert!(received == sent);
            assert_eq!(received.iter().filter(|frame| is_shared(frame.payload.as_ptr())).count(), shared);
        }
    }
}

#[test]
fn a_connection_ends_with_the_certificate_of_its_peer() {
    let authority = authority();
    let hour = Duration::from_secs(3600);
    let now = SystemTime::now();
    let validity = Validity { not_before: now - hour, not_after: now + hour };
    let short = authority.issue(who(PeerRole::Node, 1), validity).expect("an identity");
    let mut net = Net::new(vec![options_of(short, roots(&[&authority])), options(&authority, who(PeerRole::Node, 2))]);
    let (client, _) = net.pair();
    net.now += hour / 2;
    net.transports[0].send(client, Class::Data, frame(KIND, b"still here")).expect("space");
    assert_eq!(net.next_frame(1), frame(KIND, b"still here"));
    net.now += hour;
    assert_eq!(net.next_closed(1), CloseReason::CertificateExpired);
    assert_eq!(net.next_closed(0), CloseReason::Vanished);
}

#[test]
fn a_node_cannot_connect_over_a_unix_socket() {
    let authority = authority();
    let (one, two) = (who(PeerRole::Node, 1), who(PeerRole::Node, 2));
    let mut net = Net::new(vec![options(&authority, one), options(&authority, two)]);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("socket");
    let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
    net.transports[1].listen_unix(listener).expect("listening");
    net.transports[0].connect_unix(&path, Some(two), net.now);
    assert_eq!(net.next_closed(1), CloseReason::RoleNotAllowed { role: PeerRole::Node });
    // The node's hello arrived before its refusal.
    net.next_connected(0);
    assert_eq!(net.next_closed(0), CloseReason::Refused(Refusal::NotAllowed));
}

#[test]
fn hostile_bytes_on_a_unix_socket_are_refused() {
    let authority = authority();
    let mut net = Net::new(vec![options(&authority, who(PeerRole::Node, 1))]);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("socket");
    let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
    net.transports[0].listen_unix(listener).expect("listening");
    for seed in 0..40 {
        let mut random = Prng::new(seed);
        let length = 16 + random.index(3000);
        let mut noise = random.bytes(length);
        // A header that announces more than a greeting may have, or noise from the first byte.
        if seed % 2 == 0 {
            noise.splice(0..0, [b'H', b'F', 1, 0, 1, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0]);
        }
        let mut raw = std::os::unix::net::UnixStream::connect(&path).expect("the kernel accepts");
        raw.write_all(&noise).expect("the kernel accepts it");
        let reason = net.next_closed(0);
        match seed % 2 {
            0 => assert_matches!(reason, CloseReason::Frame(FrameError::MetaTooLong { .. })),
            _ => assert_matches!(reason, CloseReason::Frame(_)),
        }
        // The peer gets the hello and the reason, then the end.
        let mut reply = Vec::new();
        raw.read_to_end(&mut reply).expect("an end, not an error");
        assert_eq!(reply[reply.len() - 18..], [b'H', b'F', 1, 0, 2, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0]);
    }
}
