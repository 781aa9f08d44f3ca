use std::assert_matches;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;

use rustix::net::SendFlags;
use serde_json::json;

use super::*;

const SOON: Duration = Duration::from_secs(20);

struct Peer(OwnedFd);

impl Peer {
    fn connect(path: &Path) -> Peer {
        let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None);
        let socket = socket.unwrap();
        rustix::net::connect(&socket, &SocketAddrUnix::new(path).unwrap()).unwrap();
        Peer(socket)
    }

    fn send(&self, request: &Request, file: Option<&File>) {
        let descriptors: Vec<_> = file.into_iter().map(AsFd::as_fd).collect();
        packet::send(&self.0, request, &descriptors, SendFlags::empty()).unwrap();
    }

    fn reply(&self) -> (Reply, Option<OwnedFd>) {
        let received = packet::receive(&self.0, RecvFlags::DONTWAIT).unwrap();
        let (reply, descriptors) = received.expect("the connection should be open");
        (reply, descriptors.into_iter().next())
    }

    fn has_ended(&self) -> bool {
        match packet::receive::<Reply>(&self.0, RecvFlags::DONTWAIT) {
            Ok(None) => true,
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => true,
            _ => false,
        }
    }
}

fn keeper() -> (tempfile::TempDir, Keeper, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keeper.sock");
    (directory, Keeper::bind(&path).unwrap(), path)
}

fn id(n: u128) -> VolumeId {
    VolumeId::from_bytes(n.to_be_bytes()).unwrap()
}

fn put(volume: VolumeId) -> Request {
    Request::Put { version: KEEPER_VERSION, volume, note: json!({ "epoch": 7 }) }
}

const TAKE: Request = Request::Take { version: KEEPER_VERSION };

/// Sends one request and returns its reply; the keeper's turn ends once it has answered.
fn ask(keeper: &mut Keeper, peer: &Peer, request: &Request, file: Option<&File>) -> (Reply, Option<OwnedFd>) {
    keeper.turn(Duration::ZERO).unwrap();
    peer.send(request, file);
    keeper.turn(SOON).unwrap();
    peer.reply()
}

#[test]
fn a_successor_gets_a_descriptor_only_after_its_owner_disconnected() {
    let (directory, mut keeper, path) = keeper();
    let file_path = directory.path().join("file");
    let mut file = File::create_new(&file_path).unwrap();
    let first = Peer::connect(&path);
    assert_eq!(ask(&mut keeper, &first, &put(id(1)), Some(&file)).0, Reply::Done);
    let second = Peer::connect(&path);
    assert_eq!(ask(&mut keeper, &second, &TAKE, None).0, Reply::Busy);
    assert_eq!(ask(&mut keeper, &second, &put(id(1)), Some(&file)).0, Reply::Busy);
    let drop_request = Request::Drop { version: KEEPER_VERSION, volume: id(1) };
    assert_eq!(ask(&mut keeper, &second, &drop_request, None).0, Reply::Busy);
    drop(first);
    let (reply, taken) = ask(&mut keeper, &second, &TAKE, None);
    assert_eq!(reply, Reply::Taken { volume: id(1), note: json!({ "epoch": 7 }) });
    // The same open file description, not another one.
    file.write_all(b"written through the first").unwrap();
    let taken = File::from(taken.expect("the reply has a descriptor attached"));
    assert_ne!(taken.as_raw_fd(), file.as_raw_fd());
    assert_eq!(rustix::fs::seek(&taken, rustix::fs::SeekFrom::Current(0)).unwrap(), 25);
    assert_eq!(ask(&mut keeper, &second, &TAKE, None).0, Reply::Nothing);
    assert_eq!(ask(&mut keeper, &second, &drop_request, None).0, Reply::Done);
    assert!(keeper.entries.is_empty());
}

#[test]
fn an_invalid_request_closes_the_connection_and_loses_no_device() {
    let (directory, mut keeper, path) = keeper();
    let file = File::create_new(directory.path().join("file")).unwrap();
    let owner = Peer::connect(&path);
    assert_eq!(ask(&mut keeper, &owner, &put(id(1)), Some(&file)).0, Reply::Done);
    let long = vec![b' '; 20 << 10];
    for bytes in [&b"{"[..], b"[]", br#"{"request":"put"}"#, br#"{"request":"take","version":1,"more":2}"#, &long] {
        let hostile = Peer::connect(&path);
        keeper.turn(SOON).unwrap();
        rustix::net::send(&hostile.0, bytes, SendFlags::empty()).unwrap();
        keeper.turn(SOON).unwrap();
        assert!(hostile.has_ended(), "{}", String::from_utf8_lossy(&bytes[..bytes.len().min(40)]));
    }
    assert_eq!(keeper.connections.len(), 1);
    assert_eq!(keeper.entries.len(), 1);
    let (reply, _) = ask(&mut keeper, &owner, &Request::Take { version: KEEPER_VERSION + 1 }, None);
    assert_matches!(reply, Reply::Refused { .. });
    let (reply, _) = ask(&mut keeper, &owner, &put(id(2)), None);
    assert_matches!(reply, Reply::Refused { .. });
}

#[test]
fn connections_and_keepers_are_limited() {
    let (_directory, mut keeper, path) = keeper();
    let mut peers = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        peers.push(Peer::connect(&path));
        keeper.turn(SOON).unwrap();
    }
    let one_more = Peer::connect(&path);
    keeper.turn(SOON).unwrap();
    assert!(one_more.has_ended());
    assert!(peers.iter().all(|peer| !peer.has_ended()));
    assert!(matches!(Keeper::bind(&path), Err(KeeperError::Running(_))));
}

#[test]
fn a_descriptor_in_error_is_kept_for_its_owner_only() {
    let (_directory, mut keeper, path) = keeper();
    let owner = Peer::connect(&path);
    // The write end of a pipe without a reader is in the error state, as the descriptor of an ended file system is.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let writer = File::from(OwnedFd::from(writer));
    assert_eq!(ask(&mut keeper, &owner, &put(id(1)), Some(&writer)).0, Reply::Done);
    keeper.turn(Duration::ZERO).unwrap();
    assert_eq!(keeper.entries.len(), 1, "a file system that is not created yet is in that state, too");
    drop(owner);
    keeper.turn(SOON).unwrap();
    assert!(keeper.entries.is_empty());
}

#[test]
fn the_state_counts_devices_and_served_devices() {
    let (_directory, mut keeper, path) = keeper();
    let agent = Peer::connect(&path);
    let count = |keeper: &Keeper| (keeper.view().devices, keeper.view().served);
    assert_eq!(count(&keeper), (0, 0));
    // Any descriptor without an error state is good enough for the keeper.
    let (fuse, _other) = std::io::pipe().unwrap();
    let fuse = File::from(OwnedFd::from(fuse));
    ask(&mut keeper, &agent, &put(id(1)), Some(&fuse));
    assert_eq!(count(&keeper), (1, 1));
    drop(agent);
    keeper.turn(SOON).unwrap();
    assert_eq!(count(&keeper), (1, 0));
}

#[test]
fn requests_kept_in_memory_are_handed_out_only_to_an_agent_that_knows_them() {
    let (directory, mut keeper, path) = keeper();
    let files = ["fuse", "requests"].map(|name| File::create_new(directory.path().join(name)).unwrap());
    let owner = Peer::connect(&path);
    keeper.turn(SOON).unwrap();
    packet::send(&owner.0, &put(id(1)), &[files[0].as_fd(), files[1].as_fd()], SendFlags::empty()).unwrap();
    keeper.turn(SOON).unwrap();
    assert_eq!(owner.reply().0, Reply::Done);
    drop(owner);
    let released = Peer::connect(&path);
    let (reply, _) = ask(&mut keeper, &released, &Request::Take { version: 1 }, None);
    assert_matches!(reply, Reply::Refused { .. });
    let next = Peer::connect(&path);
    keeper.turn(SOON).unwrap();
    next.send(&TAKE, None);
    keeper.turn(SOON).unwrap();
    let (reply, descriptors) = packet::receive::<Reply>(&next.0, RecvFlags::DONTWAIT).unwrap().expect("connected");
    assert_matches!(reply, Reply::Taken { .. });
    assert_eq!(descriptors.len(), 2);
}
