//! What only happens in a certain order: sessions that fall silent, interrupted calls, and a full disk.

use holdfast_attach_fuse::tree::{Answer, Operation};
use holdfast_share_core::SILENT_SECONDS_MAX;
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Change, NewAttributes, Node, Query};
use holdfast_wire_share::lock::LockKind;

use crate::host::{Process, name};
use crate::world::World;

/// Two hosts have a file open, and the first has locked it.
fn locked() -> (World, [(Process, u64); 2]) {
    let mut world = World::new(1, 2);
    let [first, second] =
        [0, 1].map(|host| world.process(host)).map(|process| (process.clone(), world.run(process.open("f", false))));
    world.run(first.0.call(first.0.locking(first.1, LockKind::Write))).unwrap();
    (world, [first, second])
}

#[test]
fn a_host_that_is_cut_off_loses_its_lock_and_its_writes_never_land() {
    for restarts in [false, true] {
        let (mut world, [(first, stale), (second, handle)]) = locked();
        world.cut_off.insert(0);
        world.disconnect(0);
        world.run(first.write(stale, Some(0), "late")).unwrap();
        let new = NewAttributes { size_bytes: Some(0), ..NewAttributes::default() };
        let query = Query::Lookup { parent: Node::ROOT, name: name("f") };
        let Ok(Answer::Entry(shown)) = world.run(second.call(Operation::Query { query, size_max: None })) else {
            panic!()
        };
        let change = Change::SetAttributes { node: shown.attributes.node, new };
        let truncating = Operation::ChangeOpenFile { handle: stale, change };
        let late_truncation = first.kernel.borrow_mut().submit(truncating.clone());
        if restarts {
            world.cut_power();
        }
        let unique = second.kernel.borrow_mut().submit(second.locking(handle, LockKind::Write));
        world.run_until_idle();
        world.pass_seconds(SILENT_SECONDS_MAX - 1);
        assert_eq!(second.kernel.borrow_mut().take_answer(unique), None);
        world.pass_seconds(2);
        assert_eq!(second.kernel.borrow_mut().take_answer(unique), Some(Answer::Done));
        world.run(second.write(handle, Some(0), "next")).unwrap();
        world.run(second.close(handle)).unwrap();
        world.cut_power();
        world.cut_off.clear();
        assert_eq!(world.run(first.call(Operation::Synchronize { handle: stale })), Err(Errno::IO));
        assert_eq!(world.run(first.write(stale, Some(0), "late")), Err(Errno::IO));
        assert_eq!(first.kernel.borrow_mut().take_answer(late_truncation), Some(Answer::Error(Errno::IO)));
        assert_eq!(world.run(first.call(truncating)), Err(Errno::IO));
        assert_eq!(world.run(first.close(stale)), Err(Errno::IO));
        assert_eq!(world.run(async { first.read(first.open("f", false).await).await }).unwrap(), "next");
    }
}

#[test]
fn a_silent_host_for_which_nobody_waits_keeps_its_session() {
    let (mut world, [(first, handle), _]) = locked();
    world.cut_off.insert(0);
    world.disconnect(0);
    world.run(first.write(handle, Some(0), "late")).unwrap();
    world.pass_seconds(3 * SILENT_SECONDS_MAX);
    world.cut_off.clear();
    assert_eq!(world.run(first.close(handle)), Ok(()));
}

#[test]
fn an_interrupted_wait_ends_also_without_a_server_and_takes_no_lock() {
    for is_cut_off in [false, true] {
        let (mut world, [(first, held), (second, handle)]) = locked();
        let unique = second.kernel.borrow_mut().submit(second.locking(handle, LockKind::Read));
        world.run_until_idle();
        if is_cut_off {
            world.cut_off.insert(1);
            world.disconnect(1);
        }
        second.kernel.borrow_mut().submit(Operation::Interrupt { unique });
        world.run_until_idle();
        assert_eq!(second.kernel.borrow_mut().take_answer(unique), Some(Answer::Error(Errno::INTR)));
        world.run(first.call(first.locking(held, LockKind::Unlock))).unwrap();
        world.cut_off.clear();
        world.run_until_idle();
        world.run(first.call(first.locking(held, LockKind::Write))).unwrap();
    }
}

#[test]
fn a_refused_write_fails_every_close_until_a_sync_has_reported_it() {
    let mut world = World::new(1, 1);
    let process = world.process(0);
    let handle = world.run(process.open("log", true));
    world.model.0.borrow_mut().is_full = true;
    world.run(process.write(handle, None, "lost")).unwrap();
    assert_eq!(world.run(process.read(handle)).unwrap(), "", "no part of an append stays");
    world.model.0.borrow_mut().is_full = false;
    assert_eq!(world.run(process.write(handle, None, "refused")), Err(Errno::NOSPC));
    world.run(process.write(handle, None, "kept")).unwrap();
    assert_eq!(world.run(process.call(process.flushing(handle))), Err(Errno::NOSPC));
    assert_eq!(world.run(process.call(Operation::Synchronize { handle })), Err(Errno::NOSPC));
    assert_eq!(world.run(process.read(handle)).unwrap(), "kept");
    assert_eq!(world.run(process.close(handle)), Ok(()));
}
