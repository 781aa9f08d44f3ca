use proptest::prelude::*;

use crate::file::{Change, Node, Query};
use crate::lock::{FileLocks, Lock, LockKind, Owner};
use crate::message::{Answer, Call, Reply, Request, Ticket};
use crate::{Data, Errno, Name, decode, encode};

fn name(bytes: &[u8]) -> Result<Name, Errno> {
    Name::try_from(Data::from(bytes))
}

#[test]
fn messages_keep_their_bytes() {
    let change = Change::Remove { parent: Node::ROOT, name: name(b"ab").unwrap(), is_directory: true };
    let request = Request::Call { id: 300, call: Call::Change { ticket: Ticket { slot: 7, sequence: 9 }, change } };
    assert_eq!(hex::encode(encode(&request)), "04ac02030709020102616201");
    assert_eq!(decode(&encode(&request)), Ok(request));
    let reply = Reply::Answer { id: 1, result: Ok(Answer::Data(Data::from(&b"xy"[..]))) };
    assert_eq!(hex::encode(encode(&reply)), "04010002027879");
}

#[test]
fn a_name_is_one_component_in_any_encoding() {
    assert!(name(&[0xff; 255]).is_ok() && name(b"...").is_ok());
    assert_eq!(name(&[b'a'; 256]), Err(Errno::NAMETOOLONG));
    let valid = encode(&Query::Lookup { parent: Node::ROOT, name: name(b"ab").unwrap() });
    for special in [b"..", b"a/", b"a\0"] {
        assert!(decode::<Query>(&[&valid[..valid.len() - 2], special].concat()).is_err());
    }
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(bytes in prop::collection::vec(prop_oneof![0..9u8, any::<u8>()], 0..64)) {
        let _ = (decode::<Request>(&bytes), decode::<Reply>(&bytes));
    }

    /// The oracle has the kind of lock that each owner has on each byte.
    #[test]
    fn locks_are_those_of_their_bytes(steps in prop::collection::vec((0..2usize, 0..3usize, 0..12u64, 0..6u64), 1..30)) {
        let (mut locks, mut oracle) = (FileLocks::default(), [[LockKind::Unlock; 18]; 2]);
        for (session, kind, first, length) in steps {
            let kind = [LockKind::Read, LockKind::Write, LockKind::Unlock][kind];
            let lock = Lock { owner: Owner { id: 1, is_flock: false }, kind, first, last: first + length };
            let range = first as usize..=lock.last as usize;
            let excludes = |held: &LockKind| *held == LockKind::Write || *held == LockKind::Read && kind == LockKind::Write;
            prop_assert_eq!(locks.conflict(session, &lock).is_some(), oracle[1 - session][range.clone()].iter().any(excludes));
            locks.set(session, lock);
            oracle[session][range].fill(kind);
            let runs = oracle.iter().flat_map(|bytes| bytes.chunk_by(|a, b| a == b)).filter(|run| run[0] != LockKind::Unlock);
            prop_assert_eq!(locks.all().len(), runs.count());
        }
    }
}
