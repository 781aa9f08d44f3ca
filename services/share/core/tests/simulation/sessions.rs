//! What only happens in a certain order: sessions that fall silent, interrupted calls, and a full disk.

use holdfast_attach_fuse::tree::{Answer, Operation};
use holdfast_share_core::SILENT_SECONDS_MAX;
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Change, NewAttributes, Node, Query, Usage};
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

#[test]
fn a_write_whose_answer_is_lost_does_not_undo_a_later_one_of_another_host() {
    for restarts in [false, true] {
        let (mut world, [(first, early), (second, late)]) = locked();
        world.deaf.insert(0);
        world.run(first.write(early, Some(0), "todo")).unwrap();
        world.run_until_idle();
        assert_eq!(world.run(second.read(late)).unwrap(), "todo");
        world.run(second.write(late, Some(0), "done")).unwrap();
        world.run(second.call(second.flushing(late))).unwrap();
        if restarts {
            world.cut_power();
        }
        world.disconnect(0);
        world.deaf.clear();
        world.run(first.close(early)).unwrap();
        assert_eq!(world.run(second.read(late)).unwrap(), "done");
    }
}

#[test]
fn a_refused_write_whose_answer_is_lost_fails_its_close() {
    let (mut world, [(process, handle), _]) = locked();
    world.deaf.insert(0);
    world.model.0.borrow_mut().is_full = true;
    world.run(process.write(handle, Some(0), "lost")).unwrap();
    world.run_until_idle();
    world.disconnect(0);
    world.deaf.clear();
    assert_eq!(world.run(process.close(handle)), Err(Errno::NOSPC));
}

#[test]
fn a_write_to_a_share_without_space_fails_itself() {
    let (mut world, [(process, handle), _]) = locked();
    world.model.0.borrow_mut().is_full = true;
    world.model.0.borrow_mut().usage = Some(Usage::default());
    world.pass_seconds(1);
    assert_eq!(world.run(process.write(handle, Some(0), "lost")), Err(Errno::NOSPC));
}

#[test]
fn after_a_take_over_only_the_locks_of_a_lost_host_wait_for_it() {
    let (mut world, [(first, _), (second, held)]) = locked();
    let [former, free] = [&first, &second].map(|process| world.run(process.open("g", false)));
    world.run(first.call(first.locking(former, LockKind::Write))).unwrap();
    world.run(first.close(former)).unwrap();
    world.pass_seconds(2);
    world.cut_off.insert(0);
    world.cut_power();
    let calls = [held, free].map(|handle| second.kernel.borrow_mut().submit(second.locking(handle, LockKind::Write)));
    world.pass_seconds(1);
    assert_eq!(calls.map(|call| second.kernel.borrow_mut().take_answer(call)), [None, Some(Answer::Done)]);
}

#[test]
fn a_close_fails_without_a_server_sooner_after_a_signal_and_its_data_still_arrives() {
    for (is_interrupted, seconds) in [(true, 30), (false, 300)] {
        let (mut world, [(first, handle), (second, other)]) = locked();
        world.cut_off.insert(0);
        world.disconnect(0);
        world.run(first.write(handle, Some(0), "late")).unwrap();
        let unique = first.kernel.borrow_mut().submit(first.flushing(handle));
        if is_interrupted {
            first.kernel.borrow_mut().submit(Operation::Interrupt { unique });
        }
        world.pass_seconds(seconds);
        assert_eq!(first.kernel.borrow_mut().take_answer(unique), None);
        world.pass_seconds(2);
        assert_eq!(first.kernel.borrow_mut().take_answer(unique), Some(Answer::Error(Errno::IO)));
        first.kernel.borrow_mut().submit(Operation::Release { handle });
        world.cut_off.clear();
        world.run_until_idle();
        world.run(second.call(second.locking(other, LockKind::Write))).unwrap();
        assert_eq!(world.run(second.read(other)).unwrap(), "late");
    }
}

#[test]
fn a_lock_that_is_granted_after_it_was_given_up_is_released_unless_its_owner_had_one_before() {
    for had_lock in [false, true] {
        let (mut world, [(first, handle), (second, other)]) = locked();
        let former = if had_lock { LockKind::Read } else { LockKind::Unlock };
        world.run(first.call(first.locking(handle, former))).unwrap();
        world.deaf.insert(0);
        let unique = first.kernel.borrow_mut().submit(first.locking(handle, LockKind::Write));
        world.run_until_idle();
        first.kernel.borrow_mut().submit(Operation::Interrupt { unique });
        world.pass_seconds(32);
        assert_eq!(first.kernel.borrow_mut().take_answer(unique), Some(Answer::Error(Errno::IO)));
        world.deaf.clear();
        let waiting = second.kernel.borrow_mut().submit(second.locking(other, LockKind::Write));
        world.pass_seconds(1);
        if had_lock {
            assert_eq!(second.kernel.borrow_mut().take_answer(waiting), None);
            world.run(first.close(handle)).unwrap();
            world.pass_seconds(1);
        }
        assert_eq!(second.kernel.borrow_mut().take_answer(waiting), Some(Answer::Done));
    }
}
