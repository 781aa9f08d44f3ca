//! Two transports that sleep in threads of their own, as those of two processes do. A lost wake-up makes a test hang.

use std::assert_matches;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use holdfast_testkit_random::Prng;
use holdfast_wire_transport::{
    Class, CloseReason, ConnectionId, Frame, Options, PeerRole, RINGS_FROM, SendError, SharedPayloads, Transport,
    TransportEvent, Versions,
};
use holdfast_wire_uring::Uring;
use mio::{Events, Poll};

use crate::sockets::{HANGS, KIND, authority, frame, options, who};

const NOW: Duration = Duration::from_secs(100);

struct End {
    poll: Poll,
    transport: Transport,
}

impl End {
    fn new(options: Options, with_uring: bool) -> End {
        let poll = Poll::new().expect("a poll");
        let mut transport = Transport::new(options, poll.registry(), 0..16).expect("a transport");
        // A test of the disk reports a kernel that forbids io_uring.
        if let Some(uring) = Uring::new(&[]).ok().filter(|uring| with_uring && uring.suits_sockets()) {
            transport.use_uring(uring);
        }
        End { poll, transport }
    }

    fn next(&mut self) -> TransportEvent {
        let mut events = Events::with_capacity(16);
        loop {
            self.transport.flush();
            if self.transport.deadline().is_some_and(|deadline| deadline <= NOW) {
                self.transport.on_deadline(NOW);
            }
            if let Some(event) = self.transport.poll() {
                return event;
            }
            self.transport.flush();
            let is_due = self.transport.deadline().is_some_and(|deadline| deadline <= NOW);
            let (timeout, started) = (if is_due { Duration::ZERO } else { HANGS }, Instant::now());
            let result = self.transport.sleep(&mut self.poll, &mut events, Some(timeout));
            // The end of an io_uring interrupts the thread that has made it.
            assert_matches!(result.map_err(|error| error.kind()), Ok(()) | Err(ErrorKind::Interrupted));
            assert!(started.elapsed() < HANGS, "nothing happens any more");
            events.iter().for_each(|event| self.transport.on_ready(event, NOW));
        }
    }

    fn connected(&mut self) -> ConnectionId {
        let TransportEvent::Connected { connection, .. } = self.next() else { panic!("a connection was expected") };
        connection
    }

    /// Sends every frame back, and returns why the connection has ended.
    fn echo(mut self) -> CloseReason {
        let connection = self.connected();
        loop {
            match self.next() {
                TransportEvent::Frame { frame, .. } => {
                    // The last frame may arrive together with the end.
                    assert_matches!(
                        self.transport.send(connection, Class::Data, frame),
                        Ok(()) | Err(SendError::Closed)
                    );
                }
                TransportEvent::Closed { reason, .. } => return reason,
                other => panic!("{other:?}"),
            }
        }
    }

    /// Sends single short frames, and bursts that are larger than a ring and than the buffers of a socket.
    fn converse(&mut self, connection: ConnectionId) {
        let mut random = Prng::new(1);
        let noise = random.bytes(1 << 20);
        for round in 0..600 {
            let (count, bytes_max) = [(200, 9000), (8, noise.len())].get(round % 100).copied().unwrap_or((1, 5000));
            let sent: Vec<Frame> = (0..count).map(|_| frame(KIND, &noise[..random.index(bytes_max)])).collect();
            for frame in &sent {
                self.transport.send(connection, Class::Data, frame.clone()).expect("space");
            }
            for expected in &sent {
                assert_matches!(self.next(), TransportEvent::Frame { frame, .. } if frame == *expected, "{round}");
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Socket {
    Tcp,
    Unix,
}

/// An agent of this version talks to a node, and then ends with or without closing the connection.
fn talk(socket: Socket, version: u16, with_uring: bool) {
    for closes in [true, false] {
        let authority = authority();
        let end = |role, max, shares| Options {
            versions: Versions { min: 1, max },
            shared_payloads: Some(shares),
            ..options(&authority, who(role, 1))
        };
        let mut agent = End::new(end(PeerRole::Agent, version, SharedPayloads::Borrowed), with_uring);
        let mut node = End::new(end(PeerRole::Node, RINGS_FROM, SharedPayloads::Copied), with_uring);
        let directory = tempfile::tempdir().expect("a directory");
        if socket == Socket::Unix {
            let path = directory.path().join("socket");
            node.transport.listen_unix(UnixListener::bind(&path).expect("a socket")).expect("listening");
            agent.transport.connect_unix(&path, None, NOW);
        } else {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = listener.local_addr().expect("an address");
            node.transport.listen(listener).expect("listening");
            agent.transport.connect(address, None, NOW);
        }
        let node = std::thread::spawn(move || node.echo());
        let connection = agent.connected();
        agent.converse(connection);
        if closes {
            // The farewell then waits behind a send that the kernel has not seen yet.
            agent.transport.send(connection, Class::Data, frame(KIND, b"last")).expect("space");
            agent.transport.flush();
            agent.transport.close(connection);
            agent.transport.send_now().expect("the kernel takes it");
        } else {
            drop(agent);
        }
        let reason = node.join().expect("the node ends");
        // The kernel resets a socket that is closed with unread bytes, such as wake-ups.
        assert_eq!(matches!(reason, CloseReason::Vanished | CloseReason::Lost { .. }), !closes, "{reason:?}");
    }
}

#[test]
fn frames_pass_through_rings_in_shared_memory() {
    talk(Socket::Unix, RINGS_FROM, false);
}

#[test]
fn an_agent_that_knows_no_rings_uses_the_socket() {
    talk(Socket::Unix, RINGS_FROM - 1, false);
}

#[test]
fn frames_pass_through_an_io_uring() {
    talk(Socket::Tcp, RINGS_FROM, true);
}

#[test]
fn rings_wake_a_thread_that_sleeps_in_an_io_uring() {
    talk(Socket::Unix, RINGS_FROM, true);
}
