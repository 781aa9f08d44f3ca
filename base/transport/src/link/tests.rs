use std::assert_matches;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use holdfast_testkit_random::Prng;
use proptest::prelude::*;

use super::*;
use crate::close::{CertificateRefusal, Refusal};
use crate::frame::Header;
use crate::identity::{PeerIdentity, PeerRole};
use crate::pki::{Authority, Roots, Validity};
use crate::tls::TlsConfigs;
use crate::versions::Versions;

fn configs(authority: &Authority, peer: PeerIdentity) -> TlsConfigs {
    let roots = Roots::from_pem(authority.certificate_pem()).expect("roots");
    TlsConfigs::new(&authority.issue(peer, valid()).expect("issued"), &roots).expect("a configuration")
}

/// Valid whenever the tests run: 2001 to 2286.
fn valid() -> Validity {
    let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
    Validity { not_before: at(1_000_000_000), not_after: at(10_000_000_000) }
}

const CLIENT: PeerIdentity = PeerIdentity { role: PeerRole::Agent, id: 1 };
const SERVER: PeerIdentity = PeerIdentity { role: PeerRole::Node, id: 2 };

fn hello(identity: PeerIdentity) -> Hello {
    let bearer = Bearer { peer: identity, holder: None };
    Hello { versions: Versions { min: 1, max: 1 }, bearer, cluster: None, boot: 5, accepts_pieces: true, side: None }
}

fn anyone() -> Demands {
    Demands { expected: None, agents_and_admins_only: false }
}

/// One end, with the bytes that it has written and the other end has not read.
struct End {
    link: Link,
    out: Outgoing,
    events: Vec<LinkEvent>,
    closed: Option<CloseReason>,
}

impl End {
    fn new(tls: TlsSession, identity: PeerIdentity) -> End {
        let link = Link::new(Some(tls), hello(identity), anyone(), QueueBytes::default(), None);
        End { link, out: Outgoing::default(), events: Vec::new(), closed: None }
    }

    fn close(&mut self, reason: CloseReason) {
        if self.closed.is_none() {
            self.link.abort(&reason);
            self.closed = Some(reason);
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let mut input = vec![0; (LEFTOVER_BYTES_MAX + 1).max(bytes.len() + LEFTOVER_BYTES_MAX)];
        let start = self.link.begin_read(&mut input);
        let end = start + bytes.len();
        input[start..end].copy_from_slice(bytes);
        let events = &mut self.events;
        let outcome = self.link.on_bytes(&mut input[..end], &mut self.out, &mut |event| events.push(event));
        if let Err(reason) = outcome {
            self.close(reason);
        }
    }

    /// The bytes that the link would write to its socket, at most `max`.
    fn written(&mut self, max: usize) -> Vec<u8> {
        if let Err(reason) = self.link.fill(&mut self.out) {
            self.close(reason);
        }
        let bytes = self.out.waiting()[..self.out.waiting().len().min(max)].to_vec();
        self.out.consume(bytes.len());
        bytes
    }
}

fn sessions() -> (TlsSession, TlsSession) {
    let authority = Authority::create("test", valid()).expect("an authority");
    let client = configs(&authority, CLIENT).connect().expect("a session");
    (client, configs(&authority, SERVER).accept().expect("a session"))
}

fn ends() -> (End, End) {
    let (client, server) = sessions();
    let (mut client, server) = (End::new(client, CLIENT), End::new(server, SERVER));
    client.link.start(&mut client.out).expect("a client begins");
    (client, server)
}

/// Carries bytes in pieces of at most `step` until neither end has any to send.
fn exchange(client: &mut End, server: &mut End, mut step: impl FnMut() -> usize) {
    loop {
        let (there, back) = (client.written(step()), server.written(step()));
        if there.is_empty() && back.is_empty() {
            return;
        }
        if !there.is_empty() {
            server.receive(&there);
        }
        if !back.is_empty() {
            client.receive(&back);
        }
    }
}

fn connected() -> (End, End) {
    let (mut client, mut server) = ends();
    exchange(&mut client, &mut server, || usize::MAX);
    let bearer = |peer| Bearer { peer, holder: None };
    let peer =
        |peer| LinkEvent::Connected(Peer { bearer: bearer(peer), version: 1, boot: 5, cluster: None, side: None });
    assert_eq!(std::mem::take(&mut client.events), [peer(SERVER)]);
    assert_eq!(std::mem::take(&mut server.events), [peer(CLIENT)]);
    (client, server)
}

fn frame(payload: Vec<u8>) -> Frame {
    Frame { kind: KIND_MIN, meta: Bytes::from_static(b"m"), payload: Bytes::from(payload) }
}

#[test]
fn bytes_may_arrive_one_by_one() {
    let (mut client, mut server) = ends();
    exchange(&mut client, &mut server, || 1);
    assert!(client.link.is_open() && server.link.is_open());
    client.link.send(Class::Data, frame(vec![1; 40_000])).expect("space");
    exchange(&mut client, &mut server, || 1);
    assert_eq!(server.events.pop(), Some(LinkEvent::Frame(frame(vec![1; 40_000]))));
}

#[test]
fn frames_survive_any_split_of_records() {
    let (mut client, mut server) = connected();
    for seed in 0..20 {
        let mut random = Prng::new(seed);
        let mut expected = Vec::new();
        for _ in 0..random.between(1, 20) {
            let length = random.index(60_000);
            let payload = random.bytes(length);
            client.link.send(Class::Data, frame(payload.clone())).expect("space");
            server.link.send(Class::Data, frame(payload.clone())).expect("space");
            expected.push(LinkEvent::Frame(frame(payload)));
        }
        exchange(&mut client, &mut server, || 1 + random.index(50_000));
        assert!(std::mem::take(&mut client.events) == expected, "seed {seed}: frames to the client");
        assert!(std::mem::take(&mut server.events) == expected, "seed {seed}: frames to the server");
        assert_eq!((&client.closed, &server.closed), (&None, &None));
    }
}

#[test]
fn a_long_frame_is_interrupted_only_for_a_peer_that_accepts_pieces() {
    for accepts_pieces in [false, true] {
        let (mut client, mut server) = ends();
        server.link.hello.accepts_pieces = accepts_pieces;
        exchange(&mut client, &mut server, || usize::MAX);
        client.link.set_burst_bytes(32 << 10);
        client.link.send(Class::Data, frame(vec![1; 200_000])).expect("space");
        server.receive(&client.written(usize::MAX));
        client.link.send(Class::Control, frame(vec![2])).expect("space");
        exchange(&mut client, &mut server, || usize::MAX);
        let mut expected = [vec![1; 200_000], vec![2]].map(|payload| LinkEvent::Frame(frame(payload)));
        if accepts_pieces {
            expected.reverse();
        }
        assert!(server.events[1..] == expected, "{accepts_pieces}");
    }
}

#[test]
fn the_reason_for_an_end_arrives_in_the_middle_of_a_frame_in_pieces() {
    let (mut client, mut server) = connected();
    client.link.set_burst_bytes(32 << 10);
    client.link.send(Class::Data, frame(vec![1; 200_000])).expect("space");
    server.receive(&client.written(usize::MAX));
    client.close(CloseReason::DuplicateIdentity);
    exchange(&mut client, &mut server, || usize::MAX);
    assert!(server.events.is_empty());
    assert_eq!(server.closed, Some(CloseReason::Refused(Refusal::DuplicateIdentity)));
}

#[test]
fn small_frames_share_a_record() {
    let (mut client, mut server) = connected();
    for _ in 0..100 {
        client.link.send(Class::Data, frame(vec![0; 50])).expect("space");
    }
    let bytes = client.written(usize::MAX);
    let wire = 100 * frame(vec![0; 50]).wire_bytes();
    assert_eq!(bytes.len(), wire + 22, "one header, one type and one tag");
    server.receive(&bytes);
    assert_eq!(server.events.len(), 100);
}

#[test]
fn damaged_ciphertext_ends_the_connection_with_a_reason() {
    for seed in 0..200 {
        let mut random = Prng::new(seed);
        let (mut client, mut server) = ends();
        // The damage can hit the handshake, the greeting or the frames after it.
        let mut intact = random.index(6_000);
        let mut frames = 3;
        loop {
            if client.link.is_open() && frames > 0 && client.closed.is_none() {
                frames -= 1;
                client.link.send(Class::Data, frame(vec![9; 1500])).expect("space");
            }
            let mut there = client.written(1 + random.index(3_000));
            let back = server.written(1 + random.index(3_000));
            if there.is_empty() && back.is_empty() {
                break;
            }
            if let Some(byte) = there.get_mut(intact) {
                *byte ^= random.between(1, 255) as u8;
                intact = usize::MAX;
            } else if intact != usize::MAX {
                intact -= there.len();
            }
            if !there.is_empty() {
                server.receive(&there);
            }
            if !back.is_empty() {
                client.receive(&back);
            }
        }
        let damaged = intact == usize::MAX;
        let received = server.events.iter().filter(|event| matches!(event, LinkEvent::Frame(_))).count();
        let genuine = |event: &LinkEvent| match event {
            LinkEvent::Frame(received) => *received == frame(vec![9; 1500]),
            LinkEvent::Connected(peer) => peer.bearer.peer == CLIENT,
        };
        assert!(server.events.iter().all(genuine), "seed {seed}");
        // A length that grew makes the server wait for the rest; the handshake timeout or missing heartbeats end that.
        let waits = server.closed.is_none() && !server.link.leftover.is_empty();
        // Before encryption the version in a record's header is neither used nor authenticated.
        let harmless = received == 3;
        let ended = server.closed.is_some() || client.closed.is_some();
        assert!(!damaged || ended || waits || harmless, "seed {seed}");
        assert!(damaged || harmless, "seed {seed}: {:?}", server.closed);
    }
}

/// A peer with a valid certificate that uses TLS, but can send anything inside it.
struct Hostile {
    tls: TlsSession,
    out: Outgoing,
    leftover: Vec<u8>,
    inbox: Inbox,
}

impl Hostile {
    fn secure() -> (Hostile, End) {
        let (client, server) = sessions();
        let (mut server, out) = (End::new(server, SERVER), Outgoing::default());
        let mut hostile = Hostile { tls: client, out, leftover: Vec::new(), inbox: Inbox::new(Limits::OPEN) };
        hostile.tls.decrypt(&mut [], &mut hostile.out, &mut |_| ()).expect("a client begins");
        while hostile.tls.is_handshaking() || !hostile.out.is_empty() {
            hostile.carry(&mut server);
        }
        (hostile, server)
    }

    fn carry(&mut self, server: &mut End) {
        let bytes = self.out.waiting().to_vec();
        self.out.consume(bytes.len());
        server.receive(&bytes);
        self.leftover.extend(server.written(usize::MAX));
        let mut plain = |bytes: &[u8]| self.inbox.extend(bytes);
        if let Ok(decrypted) = self.tls.decrypt(&mut self.leftover, &mut self.out, &mut plain) {
            self.leftover.drain(..decrypted.consumed);
        }
    }

    fn send_plaintext(&mut self, plaintext: &[u8], server: &mut End) {
        self.tls.encrypt(plaintext, &mut self.leftover, &mut self.out).expect("secure");
        self.carry(server);
    }

    /// The frames that the server sent.
    fn server_frames(&mut self) -> Vec<Frame> {
        std::iter::from_fn(|| self.inbox.next().expect("the server sends frames")).map(|(_, frame)| frame).collect()
    }
}

fn wire(frame: &Frame) -> Vec<u8> {
    [&Header::of(Class::Data, frame).encode()[..], &frame.meta, &frame.payload].concat()
}

#[test]
fn hostile_plaintext_inside_tls_is_refused_with_a_reason() {
    let early = frame(vec![1; 100]);
    let false_hello = hello(PeerIdentity { id: 77, ..CLIENT }).encode();
    let short_hello = Frame { meta: Bytes::from_static(b"short"), ..hello(CLIENT).encode() };
    let odd_kind = Frame { kind: 3, meta: Bytes::new(), payload: Bytes::new() };
    let claimed = PeerIdentity { id: 77, ..CLIENT };
    let cases: [(&[&[u8]], CloseReason, u16); 6] = [
        (&[b"GET / HTTP/1.1\r\n\r\n"], FrameError::Magic { found: *b"GE" }.into(), 5),
        (&[&wire(&early)], FrameError::PayloadTooLong { length: 100, max: 0 }.into(), 5),
        (&[&wire(&false_hello)], CloseReason::FalseIdentity { claimed, certified: CLIENT }, 3),
        (&[&wire(&short_hello)], FrameError::Malformed.into(), 5),
        (&[&wire(&odd_kind)], FrameError::UnexpectedKind { kind: 3 }.into(), 5),
        (
            &[&wire(&hello(CLIENT).encode()), &wire(&hello(CLIENT).encode())],
            FrameError::UnexpectedKind { kind: KIND_HELLO }.into(),
            5,
        ),
    ];
    for (messages, reason, code) in cases {
        let (mut hostile, mut server) = Hostile::secure();
        for plaintext in messages {
            hostile.send_plaintext(plaintext, &mut server);
        }
        assert_eq!(server.closed, Some(reason));
        let server_frames = hostile.server_frames();
        assert_eq!(
            server_frames.last().map(|frame| (frame.kind, close_code(&frame.meta))),
            Some((KIND_CLOSE, Ok(code)))
        );
    }
}

#[test]
fn noise_inside_tls_never_panics_and_is_never_a_frame() {
    for seed in 0..100 {
        let mut random = Prng::new(seed);
        let (mut hostile, mut server) = Hostile::secure();
        if seed % 2 == 0 {
            hostile.send_plaintext(&wire(&hello(CLIENT).encode()), &mut server);
        }
        let greeted = server.events.len();
        for _ in 0..4 {
            let length = 1 + random.index(5_000);
            hostile.send_plaintext(&random.bytes(length), &mut server);
        }
        assert_eq!(server.events.len(), greeted, "seed {seed}");
        assert_matches!(server.closed, Some(CloseReason::Frame(_)), "seed {seed}: {:?}", server.closed);
    }
}

#[test]
fn an_end_without_a_farewell_is_not_a_goodbye() {
    let (mut hostile, mut server) = Hostile::secure();
    hostile.send_plaintext(&wire(&hello(CLIENT).encode()), &mut server);
    hostile.tls.end(&mut hostile.leftover, &mut hostile.out).expect("secure");
    hostile.carry(&mut server);
    assert_eq!(server.closed, Some(CloseReason::Vanished));
}

#[test]
fn a_farewell_follows_the_queued_frames() {
    let (mut client, mut server) = connected();
    client.link.send(Class::Bulk, frame(vec![1; 300_000])).expect("space");
    client.link.finish();
    exchange(&mut client, &mut server, || usize::MAX);
    assert_eq!(server.events, [LinkEvent::Frame(frame(vec![1; 300_000]))]);
    assert_eq!(server.closed, Some(CloseReason::Goodbye));
    assert!(!client.link.has_output());
}

#[test]
fn an_aborted_link_still_finishes_the_frame_it_began() {
    let (mut client, mut server) = connected();
    client.link.send(Class::Data, frame(vec![1; 1 << 20])).expect("space");
    client.link.send(Class::Data, frame(vec![2; 1 << 20])).expect("space");
    server.receive(&client.written(100_000));
    client.close(CloseReason::RoleNotAllowed { role: PeerRole::Admin });
    exchange(&mut client, &mut server, || usize::MAX);
    assert_eq!(server.events.len(), 1);
    assert_eq!(server.closed, Some(CloseReason::Refused(Refusal::NotAllowed)));
}

#[test]
fn a_certificate_without_an_identity_is_refused() {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).expect("signed");
    let (ca_pem, ca_key) = (ca.pem(), key.serialize_pem());
    let issuer = Issuer::new(params, key);
    let own_key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(vec!["node-1.example".to_owned()]).expect("a name");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let nameless = params.signed_by(&own_key, &issuer).expect("signed");
    let provider = crate::crypto::provider();
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version")
        .with_no_client_auth()
        .with_single_cert(
            vec![nameless.der().clone()],
            rustls::pki_types::PrivateKeyDer::Pkcs8(own_key.serialize_der().into()),
        )
        .expect("a certificate");
    config.send_tls13_tickets = 0;
    let authority = Authority::from_pem(&ca_pem, &ca_key).expect("an authority");
    let client = configs(&authority, CLIENT).connect().expect("a session");
    let server = TlsSession::accept_with(std::sync::Arc::new(config)).expect("a session");
    let (mut client, mut server) = (End::new(client, CLIENT), End::new(server, SERVER));
    client.link.start(&mut client.out).expect("a client begins");
    exchange(&mut client, &mut server, || usize::MAX);
    assert_matches!(client.closed, Some(CloseReason::Certificate(CertificateRefusal::NoIdentity { .. })));
    // A server that requests no certificate gets none, and cannot identify its peer.
    assert_eq!(server.closed, Some(CloseReason::Certificate(CertificateRefusal::Missing)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_bytes_instead_of_a_handshake_never_panic(pieces in proptest::collection::vec(
        proptest::collection::vec(any::<u8>(), 0..400), 1..6), record: bool)
    {
        let (_, server) = sessions();
        let mut server = End::new(server, SERVER);
        if record {
            server.receive(&[22, 3, 1, 1, 0, 1, 0, 0, 0xfc, 3, 3]);
        }
        for piece in pieces {
            server.receive(&piece);
            server.written(usize::MAX);
        }
        prop_assert!(server.events.is_empty() && !server.link.is_open());
    }
}

/// What a link without TLS would write to its socket.
fn plain_output(link: &mut Link) -> Vec<u8> {
    let mut slices = [IoSlice::new(&[]); SLICES];
    let count = link.slices(&mut slices);
    let bytes: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.to_vec()).collect();
    link.on_written(bytes.len());
    bytes
}

#[test]
fn a_peer_cannot_name_more_payloads_at_once_than_it_has_slots() {
    let [mut sender, mut receiver] = [CLIENT, SERVER].map(|identity| {
        let hello = Hello { versions: Versions { min: 1, max: SHARED_MEMORY_FROM }, ..hello(identity) };
        Link::new(None, hello, anyone(), QueueBytes::default(), None).sharing_memory(Some(SharedPayloads::Copied))
    });
    let mut out = Outgoing::default();
    receiver.on_bytes(&mut plain_output(&mut sender), &mut out, &mut |_| ()).unwrap();
    sender.on_bytes(&mut plain_output(&mut receiver), &mut out, &mut |_| ()).unwrap();
    receiver.on_descriptor(sender.descriptor.take().unwrap());
    let frame = Frame { kind: KIND_MIN, meta: Bytes::new(), payload: vec![7; 64 << 10].into() };
    sender.send(Class::Control, frame.clone()).unwrap();
    let mut input = plain_output(&mut sender).repeat(10 * SLOTS);

    // The sender marks the same slot as used again as soon as it is free.
    let mut copies = 0;
    let outcome = receiver.on_bytes(&mut input, &mut out, &mut |_| {
        copies += 1;
        sender.own_region.as_ref().unwrap().put(&frame, |_| Ok::<(), ()>(()));
    });
    assert_eq!((copies, outcome), (SLOTS, Err(FrameError::Malformed.into())));
}
