//! What leases save and what they cost, in calls, commits and simulated time.

use holdfast_attach_fuse::tree::{Answer, Operation};
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Change, NewAttributes, Node};
use holdfast_wire_share::lease::TERM;

use crate::host::{Process, creation, name, renaming};
use crate::programs::EXCLUSIVE;
use crate::world::World;

/// Two hosts, of which the first has written the file `f`.
fn with_file() -> (World, [Process; 2]) {
    let mut world = World::new(1, 2);
    let [writer, reader] = [0, 1].map(|host| world.process(host));
    let handle = world.run(writer.open("f", false));
    world.run(writer.write(handle, Some(0), "text")).unwrap();
    world.run(writer.close(handle)).unwrap();
    (world, [writer, reader])
}

#[test]
fn one_call_renews_the_leases_of_all_files_and_missing_names() {
    let (mut world, [_, reader]) = with_file();
    for expected_calls in [21, 1] {
        world.pass_seconds(2);
        world.calls = 0;
        for number in 0..20 {
            assert_eq!(world.run(reader.status(&number.to_string())), Err(Errno::NOENT));
            world.run(async { reader.close(reader.open("f", false).await).await }).unwrap();
        }
        assert_eq!(world.calls, expected_calls);
    }
}

#[test]
fn a_silent_host_delays_a_removal_for_one_term_and_keeps_the_file_that_it_has_opened_under_its_lease() {
    let (mut world, [writer, reader]) = with_file();
    let began_at = world.now;
    let handle = world.run(reader.open("f", false));
    world.deaf.insert(1);
    world.run(writer.remove("f")).unwrap();
    assert!((TERM..TERM * 5 / 4).contains(&(world.now - began_at)));
    world.cut_off.insert(1);
    world.disconnect(1);
    world.pass_seconds(60);
    world.cut_off.clear();
    world.deaf.clear();
    assert_eq!(world.run(reader.status("f")), Err(Errno::NOENT));
    assert_eq!(world.run(reader.read(handle)).unwrap(), "text");
}

#[test]
fn a_missing_name_is_found_after_its_creation_also_by_a_host_that_was_idle() {
    let (mut world, [writer, reader]) = with_file();
    for seconds in [0, 15] {
        let name = format!("after-{seconds}");
        assert_eq!(world.run(reader.status(&name)), Err(Errno::NOENT));
        world.pass_seconds(seconds);
        for name in [&format!("{name}.other"), &name] {
            world.run(writer.call(Operation::Change(creation(name, false)))).unwrap();
        }
        world.run(reader.status("f")).unwrap();
        world.run(reader.status(&name)).unwrap();
    }
}

#[test]
fn only_the_queries_about_a_batch_wait_for_its_commit() {
    let (mut world, [writer, reader]) = with_file();
    world.run_until_idle();
    world.is_volume_stalled = true;
    writer.kernel.borrow_mut().submit(Operation::Change(creation("new", false)));
    world.run_until_idle();
    assert!(world.server.is_committing());
    assert_eq!(world.run(async { reader.read(reader.open("f", false).await).await }).unwrap(), "text");
}

#[test]
fn the_data_and_the_attributes_of_a_new_file_need_one_commit() {
    let (mut world, [writer, reader]) = with_file();
    let created = world.run(writer.call(Operation::Create { change: creation("new", true), flags: EXCLUSIVE }));
    let Ok(Answer::Created(shown, opened)) = created else { panic!("{created:?}") };
    world.model.0.borrow_mut().commits = 0;
    world.run(writer.write(opened.handle, Some(0), "text")).unwrap();
    for user in 1..=3 {
        let new = NewAttributes { user: Some(user), ..NewAttributes::default() };
        world.run(writer.call(Operation::Change(Change::SetAttributes { node: shown.attributes.node, new }))).unwrap();
    }
    world.run(writer.close(opened.handle)).unwrap();
    assert_eq!(world.model.0.borrow().commits, 1);
    world.cut_power();
    assert_eq!(world.run(reader.status("new")).map(|file| (file.size_bytes, file.user)), Ok((4, 3)));
}

#[test]
pub fn a_file_that_another_host_removes_in_the_batch_of_its_creation_is_not_leased() {
    let (mut world, [creator, remover]) = with_file();
    world.run_until_idle();
    world.is_volume_stalled = true;
    let removal = Change::Remove { parent: Node::ROOT, name: name("new"), is_directory: false };
    for (process, change) in
        [(&creator, creation("earlier", false)), (&creator, creation("new", false)), (&remover, removal)]
    {
        process.kernel.borrow_mut().submit(Operation::Change(change));
        world.run_until_idle();
    }
    world.is_volume_stalled = false;
    world.run_until_idle();
    assert_eq!(world.run(creator.status("new")), Err(Errno::NOENT));
}

#[test]
fn a_file_is_recalled_from_the_host_that_has_renamed_it() {
    let (mut world, [renamer, appender]) = with_file();
    let node = world.run(renamer.status("f")).unwrap().node;
    world.run(renamer.call(renaming("f", "g"))).unwrap();
    assert!(renamer.kernel.borrow().cached_file(node).is_some());
    let handle = world.run(appender.open("g", true));
    world.run(appender.write(handle, None, "more")).unwrap();
    world.run(appender.close(handle)).unwrap();
    assert_eq!(renamer.kernel.borrow().cached_file(node), None);
}
