use std::assert_matches;
use std::fs::File;
use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::keeper::{Keeper, PublishedKeeperView};
use crate::shared_keeper::SharedKeeper;

fn link(socket: &Path) -> KeeperLink {
    KeeperLink::new(KeeperConfig {
        socket: socket.to_owned(),
        program: None,
        keeps_requests: false,
        prefers_nbd: false,
    })
}

fn volume() -> VolumeId {
    VolumeId::from_bytes([1; 16]).unwrap()
}

#[test]
fn an_externally_managed_keeper_is_connected_to_and_never_started() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("keeper.sock");
    let mut first = link(&socket);
    assert_matches!(first.ensure(), Err(KeeperLinkError::Connect { .. }));
    assert!(!socket.exists() && first.child.is_none());
    assert!(
        first.take_left(false).unwrap().is_empty(),
        "if no device can be left, the agent does not wait for a keeper"
    );
    let (path, found) = (socket.clone(), std::sync::mpsc::channel());
    // The keeper may start later than the agent, which waits for it if devices may be left.
    let successor = std::thread::spawn(move || found.0.send(link(&path).take_left(true).map(|left| left.len())));
    let path = socket.clone();
    std::thread::spawn(move || Keeper::run(&path, false, &PublishedKeeperView::default()));
    assert_eq!(found.1.recv().unwrap().unwrap(), 0);
    successor.join().unwrap().unwrap();
    assert!(first.ensure().unwrap());
    let file = File::create_new(directory.path().join("file")).unwrap();
    first.put(volume(), json!({ "epoch": 3 }), &[file.as_fd()]).unwrap();
    drop(first);
    let left = link(&socket).take_left(true).unwrap();
    assert_eq!((left.len(), left[0].volume, &left[0].note), (1, volume(), &json!({ "epoch": 3 })));
}

#[test]
fn a_connection_that_cannot_be_watched_is_reported_as_such() {
    let directory = tempfile::tempdir().unwrap();
    let poll = mio::Poll::new().unwrap();
    let waker = Arc::new(mio::Waker::new(poll.registry(), mio::Token(0)).unwrap());
    let mut keeper = link(&directory.path().join("keeper.sock"));
    // epoll refuses regular files.
    keeper.socket = Some(File::create_new(directory.path().join("file")).unwrap().into());
    let error = SharedKeeper::new(keeper, poll.registry().try_clone().unwrap(), waker).ensure().unwrap_err();
    assert_eq!(error.to_string(), "cannot watch the connection to the keeper");
}

#[test]
fn a_keeper_that_answers_late_or_ends_meanwhile_needs_the_devices_again() {
    for answers in [true, false] {
        let (own, keeper) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        set_socket_timeout(&own, Timeout::Recv, Some(Duration::from_millis(1))).unwrap();
        let mut link = link(Path::new("keeper.sock"));
        link.connected(own);
        let file = tempfile::tempfile().unwrap();
        assert!(link.put(volume(), json!({}), &[file.as_fd()]).is_err());
        link.drop_entry(volume()).unwrap();
        assert!(!link.state.has_keeper() && link.state.deadline().is_none());
        let received =
            || packet::receive::<Request>(&keeper, RecvFlags::DONTWAIT).ok().flatten().map(|packet| packet.0);
        assert_matches!((received(), received()), (Some(Request::Put { .. }), None));
        if answers {
            // The late answer, and the one to the request that had to wait for it.
            (0..2).for_each(|_| packet::send(&keeper, &Reply::Done, &[], SendFlags::empty()).unwrap());
            link.on_ready();
            assert_matches!(received(), Some(Request::Drop { .. }));
        } else {
            drop(keeper);
            link.on_ready();
        }
        assert!(link.state.deadline().is_some() && !link.state.is_late());
        assert_eq!(link.socket().is_some(), answers);
    }
}
