//! A path that carries greetings and silently drops larger packets, as an overlay network with a wrong MTU does.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use holdfast_wire_transport::pki::{Authority, Roots, Validity};
use holdfast_wire_transport::{
    Class, Frame, Options, PROBES_FROM, PeerIdentity, PeerRole, Transport, TransportEvent, Versions,
};
use mio::{Events, Poll};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::gettid;

const KIND: u16 = 0x0100;
const HANGS: Duration = Duration::from_secs(60);
const AGAIN_AFTER: Duration = Duration::from_millis(50);
const SERVER: &str = "198.51.100.2";

fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().expect("iproute2 is installed");
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

/// One end, with its own network namespace and its own thread.
struct End {
    poll: Poll,
    transport: Transport,
    begun: Instant,
}

impl End {
    fn new(authority: &Authority, validity: Validity, id: u128) -> End {
        let identity = authority.issue(PeerIdentity { role: PeerRole::Node, id }, validity).expect("an identity");
        let roots = Roots::from_pem(authority.certificate_pem()).expect("roots");
        let versions = Versions { min: PROBES_FROM, max: PROBES_FROM };
        let options = Options { probes_from: Some(PROBES_FROM), ..Options::new(identity, roots, 7, versions) };
        let poll = Poll::new().expect("a poll");
        let transport = Transport::new(options, poll.registry(), 0..16).expect("a transport");
        End { poll, transport, begun: Instant::now() }
    }

    fn next(&mut self) -> TransportEvent {
        loop {
            self.transport.flush();
            if let Some(event) = self.transport.poll() {
                return event;
            }
            let now = self.begun.elapsed();
            assert!(now < HANGS, "nothing happens any more");
            let wait = self.transport.deadline().map_or(HANGS, |deadline| deadline.saturating_sub(now));
            let mut ready = Events::with_capacity(16);
            self.poll.poll(&mut ready, Some(wait)).expect("polling");
            let now = self.begun.elapsed();
            for event in &ready {
                self.transport.on_ready(event, now);
            }
            self.transport.on_deadline(now);
        }
    }
}

/// Sends what it receives back, after the other end has created the link.
fn serve(mut end: End, linked: &Receiver<()>, listens: impl FnOnce(SocketAddr)) {
    linked.recv().expect("the other end creates the link");
    ip("link set near-b mtu 1300 up");
    ip(&format!("address add {SERVER}/24 dev near-b"));
    // The route promises packets of the usual size, which this end of the link does not accept.
    ip(&format!("route replace 198.51.100.0/24 dev near-b src {SERVER} advmss 1460"));
    let listener = TcpListener::bind((SERVER, 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    end.transport.listen(listener).expect("listening");
    listens(address);
    loop {
        if let TransportEvent::Frame { connection, frame } = end.next() {
            end.transport.send(connection, Class::Data, frame).expect("space");
            // Waits until the other end has received it and closes.
            while !matches!(end.next(), TransportEvent::Closed { .. }) {}
            return;
        }
    }
}

#[test]
fn small_packets_are_sent_where_larger_ones_get_lost_needs_root() {
    let now = SystemTime::now();
    let hour = Duration::from_secs(3600);
    let validity = Validity { not_before: now - hour, not_after: now + hour };
    let authority = Authority::create("test", validity).expect("an authority");
    let (server, mut client) = (End::new(&authority, validity, 2), End::new(&authority, validity, 1));
    let ((send_thread, thread), (link, linked), (send_address, address)) = (channel(), channel(), channel());
    let serving = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("root can create network namespaces");
        send_thread.send(gettid()).expect("the receiver exists");
        serve(server, &linked, |address| send_address.send(address).expect("the receiver exists"));
    });
    unshare(CloneFlags::CLONE_NEWNET).expect("root can create network namespaces");
    ip("link add near-a type veth peer name near-b");
    ip(&format!("link set near-b netns {}", thread.recv().expect("the thread runs")));
    // One segment per packet, as on a physical network.
    ip("link set near-a gso_max_segs 1 up");
    ip("address add 198.51.100.1/24 dev near-a");
    link.send(()).expect("the receiver exists");
    let address = address.recv().expect("the server listens");

    let payload = Bytes::from(vec![7; 100_000]);
    let mut ends = 0;
    let echoed = loop {
        client.transport.connect(address, None, client.begun.elapsed());
        let frame = loop {
            match client.next() {
                TransportEvent::Connected { connection, is_narrow, .. } => {
                    assert_eq!(is_narrow, ends == 2, "after {ends} connections that ended");
                    let frame = Frame { kind: KIND, meta: Bytes::new(), payload: payload.clone() };
                    client.transport.send(connection, Class::Data, frame).expect("space");
                }
                TransportEvent::Frame { frame, connection } => {
                    client.transport.close(connection);
                    break Some(frame);
                }
                TransportEvent::Closed { .. } => break None,
                TransportEvent::Writable { .. } => {}
            }
        };
        if let Some(frame) = frame {
            break frame;
        }
        ends += 1;
        std::thread::sleep(AGAIN_AFTER);
    };
    assert!(echoed.payload == payload, "intact in both directions");
    client.transport.flush();
    drop(client);
    serving.join().expect("the server thread succeeds");
}
