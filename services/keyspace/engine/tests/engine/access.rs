//! What users may do.

use holdfast_keyspace_engine::Caller;
use holdfast_wire_etcd::pb::permission::Type;
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::{Error, pb};

use crate::keyspace::Keyspace;
use crate::requests;

/// Enables authentication, and returns the token of `alice`, whose role `tenant` has this one permission.
pub fn add_users(keyspace: &mut Keyspace, kind: Type, key: &str, end: &str) -> Caller {
    let password = keyspace.run(|store| {
        store.add_user("root", "hash of root".into())?;
        store.grant_role("root", "root")?;
        store.add_user("alice", "hash of alice".into())?;
        store.add_role("tenant")?;
        store.grant_permission(&requests::permission("tenant", kind, key, end))?;
        store.grant_role("alice", "tenant")?;
        store.enable_authentication()?;
        store.password("alice")
    });
    Caller::Token { user: "alice".into(), auth_revision: password.unwrap().auth_revision }
}

/// GHSA-xg4h-6gfc-h4m8.
#[test]
fn a_user_who_may_read_one_key_cannot_watch_the_keys_after_it() {
    let mut keyspace = Keyspace::new();
    let alice = add_users(&mut keyspace, Type::Read, "key", "");
    let mut watch = |key, end| keyspace.run_as(&alice, |store| store.watch(&requests::watch(key, end, 0))).map(drop);
    assert_eq!(watch("key", ""), Ok(()));
    for (key, end) in [("key", "\0"), ("key", "kez"), ("key", "key\0\0"), ("", "\0"), ("", ""), ("other", "")] {
        assert_eq!(watch(key, end), Err(Error::PermissionDenied), "[{key:?}, {end:?})");
    }
}

/// etcd#11651, etcd#14571.
#[test]
fn a_write_is_judged_by_the_roles_of_its_own_instant_on_every_holder() {
    let mut keyspace = Keyspace::new();
    let alice = add_users(&mut keyspace, Type::Write, "a", "b");
    let mut check = |change: &dyn Fn(&mut Keyspace) -> Result<pb::HeaderResponse, Error>,
                     expected: Result<(), Error>| {
        let before = keyspace.state();
        change(&mut keyspace).unwrap();
        let mut successor = Keyspace::open(keyspace.rows.clone());
        for holder in [&mut keyspace, &mut successor] {
            assert_eq!(holder.run_as(&alice, |store| store.put(&requests::put("a1", ""))).map(drop), expected);
            assert_eq!(holder.state().revision, before.revision + i64::from(expected.is_ok()));
            assert_eq!(holder.state().auth_revision, before.auth_revision + 1);
        }
    };
    let permit = |kind| {
        move |keyspace: &mut Keyspace| {
            keyspace.run(|store| store.grant_permission(&requests::permission("tenant", kind, "a", "b")))
        }
    };
    check(&|keyspace| keyspace.run(|store| store.add_role("unrelated")), Ok(()));
    check(&|keyspace| keyspace.run(|store| store.revoke_role("alice", "tenant")), Err(Error::PermissionDenied));
    check(&|keyspace| keyspace.run(|store| store.grant_role("alice", "tenant")), Ok(()));
    check(&permit(Type::Read), Err(Error::PermissionDenied));
    check(&permit(Type::Readwrite), Ok(()));
    check(&|keyspace| keyspace.run(|store| store.delete_role("tenant")), Err(Error::PermissionDenied));
    check(&|keyspace| keyspace.run(|store| store.change_password("alice", "new".into())), Err(Error::InvalidToken));
}

#[test]
fn a_transaction_needs_the_rights_for_all_that_it_names() {
    let mut keyspace = Keyspace::new();
    let alice = add_users(&mut keyspace, Type::Readwrite, "a", "b");
    let mut run = |txn: pb::TxnRequest| keyspace.run_as(&alice, |store| store.txn(&txn)).map(drop);
    for (key, expected) in [("a", Ok(())), ("b", Err(Error::PermissionDenied))] {
        let compare = vec![pb::Compare { key: key.into(), ..Default::default() }];
        assert_eq!(run(pb::TxnRequest { compare, ..Default::default() }), expected);
        for operation in [
            Request::RequestRange(requests::range(key, "")),
            Request::RequestPut(requests::put(key, "")),
            Request::RequestDeleteRange(requests::deletion(key, "")),
        ] {
            let nested = requests::txn([Request::RequestTxn(requests::txn([operation]))]);
            assert_eq!(run(pb::TxnRequest { failure: nested.success, ..Default::default() }), expected);
        }
    }
}

#[test]
fn a_lease_gives_no_access_to_the_keys_of_others() {
    let mut keyspace = Keyspace::new();
    let alice = add_users(&mut keyspace, Type::Readwrite, "a", "b");
    keyspace.grant(7, 10);
    keyspace.put("secret", "", 7);
    let (put, keys) =
        (pb::PutRequest { lease: 7, ..requests::put("a", "") }, pb::LeaseTimeToLiveRequest { id: 7, keys: true });
    let (memory, now) = (std::mem::take(&mut keyspace.memory), keyspace.now);
    let refusals = [
        keyspace.run_as(&alice, |store| store.revoke(7)).err(),
        keyspace.run_as(&alice, |store| store.renew(7)).err(),
        keyspace.run_as(&alice, |store| store.put(&put)).err(),
        keyspace.run_as(&alice, |store| store.time_to_live(&keys, &memory, now)).err(),
    ];
    assert_eq!(refusals, [const { Some(Error::PermissionDenied) }; 4]);
}
