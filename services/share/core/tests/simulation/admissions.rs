//! Hosts that need an admission, as the nodes of Kubernetes do.

use holdfast_attach_fuse::tree::{Answer, Operation};
use holdfast_share_core::Server;
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{ACCESS_ACL, Change, Node};
use holdfast_wire_share::lock::LockKind;

use crate::world::World;

#[test]
fn a_revoked_host_loses_its_locks_at_once_and_its_writes_never_land() {
    for loses_power in [false, true] {
        let mut world = World::new(1, 2);
        let epochs = [0, 1].map(|host| world.admit(host, false));
        let [first, second] = [0, 1].map(|host| world.process(host));
        let [stale, handle] = [&first, &second].map(|process| world.run(process.open("f", false)));
        world.run(first.call(first.locking(stale, LockKind::Write))).unwrap();
        let waiting = second.kernel.borrow_mut().submit(second.locking(handle, LockKind::Write));
        world.cut_off.insert(0);
        world.disconnect(0);
        world.run(first.write(stale, Some(0), "late")).unwrap();
        world.run_until_idle();

        world.server.revoke(epochs[0]).unwrap();
        if loses_power {
            world.cut_power();
        }
        world.cut_off.clear();
        let syncing = first.kernel.borrow_mut().submit(Operation::Synchronize { handle: stale });
        world.run_until_idle();
        assert_eq!(second.kernel.borrow_mut().take_answer(waiting), Some(Answer::Done));
        // Its agent ends the mount, which fails the call.
        assert_eq!(first.kernel.borrow_mut().take_answer(syncing), None);
        assert_eq!(world.run(second.read(handle)).unwrap(), "");
    }
}

#[test]
fn no_epoch_is_used_twice_so_a_late_revocation_ends_nothing() {
    let mut world = World::new(1, 1);
    let former = world.admit(0, false);
    assert_eq!(world.admit(0, false), former);
    world.server.revoke(former).unwrap();
    world.cut_power();
    assert!(world.admit(0, false) > former);
    world.server.revoke(former).unwrap();
    world.cut_power();
    assert_eq!(world.server.admissions().len(), 1);
    assert_eq!(Server::start(world.model.clone(), 12345).unwrap().admissions(), [], "a clone has none");
}

#[test]
fn the_server_refuses_the_writes_of_a_reader() {
    let mut world = World::new(1, 2);
    world.admit(1, true);
    let [writer, reader] = [0, 1].map(|host| world.process(host));
    let own = world.run(writer.open("f", false));
    let handle = world.run(reader.open("f", false));
    world.run(reader.write(handle, Some(0), "not")).unwrap();
    assert_eq!(world.run(reader.close(handle)), Err(Errno::ROFS));
    assert_eq!(world.run(writer.read(own)).unwrap(), "");
}

#[test]
fn a_mount_whose_kernel_checks_no_acls_sets_none() {
    let mut world = World::new(1, 1);
    let process = world.process(0);
    let change = Change::SetXattr { node: Node::ROOT, name: ACCESS_ACL.into(), value: None, must_exist: None };
    assert_eq!(world.run(process.call(Operation::Change(change))), Err(Errno::OPNOTSUPP));
}
