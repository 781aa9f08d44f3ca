//! Connections that move between the transports of several threads.

use std::num::NonZeroU8;

use super::*;

#[test]
fn a_side_connection_moves_to_a_sibling_with_its_queued_frames_and_its_certificate() {
    let authority = authority();
    let [one, two] = [1, 2].map(|id| who(PeerRole::Node, id));
    let mut net = Net::new(vec![options(&authority, one), options(&authority, two)]);
    net.transports.push(net.transports[1].sibling(net.poll.registry(), 2 * TOKENS_EACH..3 * TOKENS_EACH).unwrap());
    net.events.push(VecDeque::new());
    let address = net.listen(1);
    net.transports[0].connect_side(address, two, NonZeroU8::MAX, net.now);
    let [opened, accepted] = [0, 1].map(|end| match net.next(end) {
        TransportEvent::Connected { connection, side: Some(NonZeroU8::MAX), .. } => connection,
        other => panic!("a side connection was expected: {other:?}"),
    });
    net.transports[0].send(opened, Class::Data, frame(KIND, b"unread")).unwrap();
    net.transports[0].flush();
    net.transports[1].send(accepted, Class::Data, frame(KIND, b"unsent")).unwrap();
    let moved = net.transports[1].take_out(accepted).unwrap();
    net.transports[2].take_in(moved);
    assert_eq!([2, 0].map(|end| net.next_frame(end)), [frame(KIND, b"unread"), frame(KIND, b"unsent")]);
    assert_eq!(net.transports[1].deadline(), None);
    net.transports[2].on_deadline(Duration::from_secs(10_000_000_000));
    assert_eq!(net.next_closed(2), CloseReason::CertificateExpired);
}
