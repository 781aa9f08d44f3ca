//! What passes and what waits while the disks below the share are full.

use holdfast_attach_fuse::tree::Operation;
use holdfast_share_core::SMALL_CHANGES_MAX;

use crate::host::{creation, renaming};
use crate::world::World;

#[test]
fn removals_and_reads_pass_a_write_that_waits_and_a_rename_of_its_file_does_not() {
    for offset in [Some(0), None] {
        let mut world = World::new(1, 2);
        let writer = world.process(0);
        let reader = world.process(1);
        world.run(writer.call(Operation::Change(creation("old", false)))).unwrap();
        world.server.set_disks_full(true);
        let written_file = world.run(writer.open("new", offset.is_none()));
        world.run(writer.write(written_file, offset, "text")).unwrap();
        let calls = [writer.flushing(written_file), renaming("new", "final")];
        let calls = calls.map(|call| writer.kernel.borrow_mut().submit(call));
        let are_answered = || calls.map(|call| writer.kernel.borrow_mut().take_answer(call).is_some());
        world.run_until_idle();
        world.run(reader.call(renaming("old", "older"))).unwrap();
        world.run(writer.remove("older")).unwrap();
        let read_file = world.run(reader.open("new", false));
        assert_eq!(world.run(reader.read(read_file)).unwrap(), "");
        assert_eq!(are_answered(), [false, false]);

        world.server.set_disks_full(false);
        world.run_until_idle();
        assert_eq!(are_answered(), [true, true]);
        assert_eq!(world.run(reader.read(read_file)).unwrap(), "text");
    }
}

#[test]
fn only_so_many_files_are_created_and_any_number_is_removed() {
    let mut world = World::new(1, 1);
    let process = world.process(0);
    world.server.set_disks_full(true);
    let create = |number: u32| Operation::Change(creation(&number.to_string(), false));
    for number in 0..SMALL_CHANGES_MAX {
        world.run(process.call(create(number))).unwrap();
    }
    let last = process.kernel.borrow_mut().submit(create(SMALL_CHANGES_MAX));
    for number in 0..SMALL_CHANGES_MAX {
        world.run(process.remove(&number.to_string())).unwrap();
    }
    assert_eq!(process.kernel.borrow_mut().take_answer(last), None);
    world.server.set_disks_full(false);
    world.run_until_idle();
    assert!(process.kernel.borrow_mut().take_answer(last).is_some());
}
