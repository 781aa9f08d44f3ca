//! Two transports with a relay between them, whose rate is fixed because the time advances with the bytes that it passes.

use std::assert_matches;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use holdfast_wire_transport::{Class, CloseReason, ConnectionId, TransportEvent};

use crate::sockets::{HANGS, KIND, Net, frame, two_nodes};

/// What the relay passes at a time, and the buffer of its socket.
const STEP_BYTES: usize = 16 << 10;
const LONG_FRAMES: usize = 6;

struct SlowLink {
    net: Net,
    connection: ConnectionId,
    to_sender: TcpStream,
    to_receiver: TcpStream,
    megabits: u64,
    /// From the sender to the receiver.
    passed_bytes: usize,
}

impl SlowLink {
    /// The sender has [`LONG_FRAMES`] frames of 1 MiB in its queue.
    fn full(megabits: u64) -> SlowLink {
        let mut net = two_nodes();
        let relay = TcpListener::bind("127.0.0.1:0").expect("a port");
        rustix::net::sockopt::set_socket_recv_buffer_size(&relay, STEP_BYTES).expect("a socket");
        let connection = net.connect(0, relay.local_addr().expect("an address"), None);
        let (to_sender, _) = relay.accept().expect("the sender connects");
        let to_receiver = TcpStream::connect(net.listen(1)).expect("the receiver listens");
        for stream in [&to_sender, &to_receiver] {
            stream.set_nonblocking(true).expect("a socket");
            stream.set_nodelay(true).expect("a socket");
        }
        let mut link = SlowLink { net, connection, to_sender, to_receiver, megabits, passed_bytes: 0 };
        link.run_until(|link| link.net.events.iter().all(|events| !events.is_empty()));
        link.net.next_connected(0);
        link.net.next_connected(1);
        for _ in 0..LONG_FRAMES {
            link.net.transports[0].send(connection, Class::Data, frame(KIND, &vec![7; 1 << 20])).expect("space");
        }
        link
    }

    fn has_received(&self, kind: u16) -> bool {
        self.net.events[1]
            .iter()
            .any(|event| matches!(event, TransportEvent::Frame { frame, .. } if frame.kind == kind))
    }

    fn run_until(&mut self, is_done: impl Fn(&SlowLink) -> bool) {
        let mut passed_at = Instant::now();
        while !is_done(self) {
            assert!(passed_at.elapsed() < HANGS, "nothing happens any more");
            pass(&self.to_receiver, &self.to_sender);
            let count = pass(&self.to_sender, &self.to_receiver);
            if count > 0 {
                passed_at = Instant::now();
            }
            self.passed_bytes += count;
            self.net.now += Duration::from_nanos(count as u64 * 8000 / self.megabits);
            self.net.turn(Duration::from_millis(1));
        }
    }
}

/// Returns the number of bytes.
fn pass(mut from: &TcpStream, mut to: &TcpStream) -> usize {
    let mut bytes = [0; STEP_BYTES];
    match from.read(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
        Ok(0) | Err(_) => {
            // It fails if the other end has closed already.
            let _ = to.shutdown(Shutdown::Write);
            0
        }
        Ok(count) => {
            to.write_all(&bytes[..count]).expect("the other end reads at once");
            count
        }
    }
}

/// Half of a link of 100 Mbit/s, which a leader has for each follower.
fn check_bytes_ahead() {
    let mut link = SlowLink::full(50);
    for number in 1..=8 {
        link.run_until(|link| link.passed_bytes >= usize::from(number) * 600_000);
        let before = link.passed_bytes;
        link.net.transports[0].send(link.connection, Class::Control, frame(KIND + number, b"")).expect("space");
        link.run_until(|link| link.has_received(KIND + number));
        let ahead = link.passed_bytes - before;
        println!("{ahead} bytes were ahead of a control frame");
        assert!(ahead < 400_000, "{ahead} bytes take more than 64 ms");
    }
}

/// The frames take 5 s, which is more than twice the time to linger.
fn check_lingering() {
    let mut link = SlowLink::full(10);
    link.net.transports[0].close(link.connection);
    link.run_until(|link| matches!(link.net.events[1].back(), Some(TransportEvent::Closed { .. })));
    assert_eq!(link.net.events[1].len(), LONG_FRAMES + 1);
    assert_matches!(link.net.events[1][LONG_FRAMES], TransportEvent::Closed { reason: CloseReason::Goodbye, .. });
}

#[test]
fn few_bytes_are_ahead_of_a_control_frame_on_a_full_link() {
    check_bytes_ahead();
}

#[test]
fn a_closed_connection_delivers_its_frames_as_long_as_it_makes_progress() {
    check_lingering();
}

#[cfg(debug_assertions)]
#[test]
fn planted_delays_and_timeouts_are_found() {
    use holdfast_testkit_planted::must_find;
    use holdfast_wire_transport::bugs;

    must_find(bugs::UNSENT_BYTES_UNLIMITED, check_bytes_ahead);
    must_find(bugs::FRAMES_ALWAYS_WHOLE, check_bytes_ahead);
    must_find(bugs::LINGER_IGNORES_PROGRESS, check_lingering);
}
