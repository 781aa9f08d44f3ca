//! Histories that the random runs do not have, or whose outcome their checks leave open.

use holdfast_backup_mirror::{Intent, Role, Site as _, Snapshot, Standing, WRITER, inspect};
use holdfast_reasons::Reason;

use crate::site::Simulated;
use crate::world::{Disk, PAIR, THIRD, World};
use crate::{People, finish, follow, obstacle, poll, request, start, stop_pods, use_volumes};

/// Site 0 is primary, and site 1 has its point, with a write in each member. Nobody has asked for a resync.
pub fn mirrored_pair() -> World {
    let world = World::new(1, 2);
    PAIR.iter().for_each(|member| world.write(0, member));
    assert_eq!([0, 1].map(|site| obstacle(&world, site)), [None, None]);
    world
}

pub fn force(world: &World, site: usize) -> Option<Reason> {
    world.places[site].intent.update(|intent| Intent { role: Role::Primary, take_over_after: Some(1), ..intent });
    obstacle(world, site)
}

fn create_first_member_again(world: &World) {
    world.places[0].disks.borrow_mut().insert(PAIR[0].into(), Disk::default());
    assert_eq!(obstacle(world, 0), None);
}

#[test]
fn a_member_that_is_created_again_during_a_download_does_not_wipe_the_standby() {
    for follows_first in [true, false] {
        let world = mirrored_pair();
        let content = world.pair(0);
        world.write(0, PAIR[0]);
        assert_eq!(obstacle(&world, 0), None);
        let mut download = start(&world, 1);
        while world.places[1].disks.borrow()[PAIR[0]].holder != WRITER {
            assert!(poll(download.as_mut()).is_pending());
        }
        drop(download);
        world.backups.borrow_mut().values_mut().for_each(|content| *content = None);
        create_first_member_again(&world);
        if follows_first {
            assert_eq!(obstacle(&world, 1), Some(Reason::Diverged));
        }
        assert_eq!((force(&world, 1), world.pair(1)), (None, content));
    }
}

#[test]
fn a_site_whose_members_are_of_different_points_is_not_forced_before_a_resync() {
    let world = mirrored_pair();
    let deleted = world.places[0].disks.borrow_mut().remove(PAIR[0]).unwrap();
    assert_eq!([0, 1].map(|site| obstacle(&world, site)), [None, None]);
    create_first_member_again(&world);
    assert_eq!((force(&world, 1), world.last_record().unwrap().state.term), (Some(Reason::NoPoint), 1));
    assert_eq!(world.places[1].disks.borrow()[PAIR[0]].image.content, deleted.image.content);
    assert!(request(&world, 1, Role::Standby, false));
    assert_eq!((force(&world, 1), world.pair(1)), (None, world.pair(0)));
}

/// Few random runs let a site sleep for so many records.
#[test]
pub fn a_primary_that_wakes_after_its_records_were_deleted_commits_nothing() {
    let world = mirrored_pair();
    let outdated = world.last_record().unwrap();
    (0..10).for_each(|_| assert_eq!(force(&world, 1), None));
    let site = Simulated { world: &world, number: 0, intent: world.places[0].intent.get() };
    finish(&world, site.append(Some(&outdated), outdated.state.clone())).unwrap();
    assert_eq!(obstacle(&world, 0), Some(Reason::OtherPrimary));
}

#[test]
fn a_standby_is_forced_while_the_store_refuses_its_records() {
    let world = mirrored_pair();
    let content = world.pair(0);
    world.write(0, PAIR[0]);
    assert_eq!(obstacle(&world, 0), None);
    world.places[1].is_read_only.set(true);
    world.places[1].intent.update(|intent| Intent { role: Role::Primary, take_over_after: Some(1), ..intent });
    let (report, result) = finish(&world, start(&world, 1));
    assert_eq!((result.unwrap_err().reason, world.pair(1)), (Reason::StoreFailing, content));
    assert!(report.fallback.is_some(), "nothing says that the store has a later point");
    world.places[1].is_read_only.set(false);
    assert_eq!([1, 0].map(|site| obstacle(&world, site)), [None, Some(Reason::Diverged)]);
}

#[test]
fn a_fenced_primary_that_has_deleted_a_member_continues_with_the_others() {
    let world = mirrored_pair();
    world.places[0].disks.borrow_mut().insert(THIRD.into(), Disk::default());
    assert_eq!([obstacle(&world, 0), force(&world, 1)], [None, None]);
    world.places[0].disks.borrow_mut().remove(THIRD);
    world.write(0, PAIR[0]);
    let content = world.pair(0);
    assert_eq!(obstacle(&world, 0), Some(Reason::Diverged));
    assert!(request(&world, 0, Role::Primary, true));
    assert_eq!(world.pair(0), content);
}

#[test]
fn a_rollback_to_a_point_that_was_never_committed_keeps_the_committed_one() {
    let world = mirrored_pair();
    let former = &world.places[0];
    PAIR.iter().for_each(|member| world.write(0, member));
    former.is_read_only.set(true);
    assert_eq!([obstacle(&world, 0), force(&world, 1)], [Some(Reason::StoreFailing), None]);
    former.is_read_only.set(false);
    former.intent.update(|intent| Intent { role: Role::Standby, resync_after: Some(2), ..intent });
    let mut resync = start(&world, 0);
    let is_parked = |disk: &Disk| disk.holder == format!("mirror/shop/db/{}", disk.epoch);
    while !former.disks.borrow().values().all(is_parked) {
        assert!(poll(resync.as_mut()).is_pending());
    }
    drop(resync);
    former.is_cut_off.set(true);
    assert!(force(&world, 0).is_some() && world.pair(0).is_some());
    let points = |disk: &Disk| disk.snapshots.iter().filter(|(of, _)| of.name.starts_with("mirror-")).count();
    assert_eq!(former.disks.borrow().values().map(points).collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn a_former_primary_is_fenced_although_one_member_has_no_quorum() {
    let world = mirrored_pair();
    let is_usable = || world.places[0].disks.borrow()[PAIR[1]].is_usable();
    world.places[0].disks.borrow_mut().get_mut(PAIR[0]).unwrap().lacks_quorum = true;
    assert_eq!((obstacle(&world, 0), is_usable()), (Some(Reason::SourceNotReady), true));
    assert_eq!(force(&world, 1), None);
    assert_eq!((obstacle(&world, 0), is_usable()), (Some(Reason::SourceNotReady), false));
}

#[test]
fn a_member_that_is_created_again_at_the_primary_does_not_wipe_the_standby() {
    let world = World::new(1, 2);
    use_volumes(&world, 0, People::Plan);
    world.write(0, PAIR[0]);
    assert!(request(&world, 0, Role::Primary, false) && request(&world, 1, Role::Standby, false));
    let content = world.pair(0);
    world.places[0].disks.borrow_mut().insert(PAIR[0].into(), Disk::default());
    world.places[1].intent.update(|intent| Intent { resync_after: None, ..intent });
    finish(&world, start(&world, 0)).1.unwrap();
    let (report, result) = finish(&world, start(&world, 1));
    assert_eq!((result.unwrap_err().reason, report.kept.len()), (Reason::Diverged, 1));
    assert!(request(&world, 1, Role::Primary, true));
    assert_eq!(world.pair(1), content);
}

#[test]
fn a_volume_that_was_in_no_point_of_a_former_primary_is_not_overwritten() {
    let world = mirrored_pair();
    assert_eq!(force(&world, 1), None);
    for site in [0, 1] {
        world.places[site].disks.borrow_mut().insert(THIRD.into(), Disk::default());
        world.write(site, THIRD);
    }
    assert_eq!(obstacle(&world, 1), None);
    assert!(!request(&world, 0, Role::Standby, false));
    assert!(follow(&world, 0));
}

#[test]
fn a_forced_site_is_no_primary_before_it_has_the_data() {
    let world = World::new(1, 2);
    assert!(request(&world, 0, Role::Primary, false));
    world.backups.borrow_mut().values_mut().for_each(|content| *content = None);
    assert!(!request(&world, 1, Role::Primary, true));
    world.places[1].disks.borrow_mut().clear();
    let site = Simulated { world: &world, number: 1, intent: world.places[1].intent.get() };
    assert_eq!(finish(&world, inspect(&site, site.intent)).0.standing, Some(Standing::Standby));
}

#[test]
fn a_primary_commits_points_while_its_users_delay_a_handover() {
    let world = mirrored_pair();
    world.places[0].intent.update(|intent| Intent { role: Role::Standby, ..intent });
    world.write(0, PAIR[0]);
    assert_eq!(obstacle(&world, 0), Some(Reason::MembersInUse));
    assert_eq!((force(&world, 1), world.pair(1)), (None, world.pair(0)));
}

#[test]
fn handovers_that_the_store_refuses_do_not_pile_up_snapshots() {
    let world = mirrored_pair();
    world.places[0].is_read_only.set(true);
    for _ in 0..10 {
        stop_pods(&world, 0);
        assert!(!request(&world, 0, Role::Standby, false) && !request(&world, 0, Role::Primary, false));
    }
    assert_eq!(world.places[0].disks.borrow()[PAIR[0]].snapshots.len(), 3);
}

#[test]
fn a_takeover_that_gives_up_the_last_point_says_why_and_what_is_missing() {
    let world = mirrored_pair();
    world.places[0].disks.borrow_mut().insert(THIRD.into(), Disk::default());
    assert_eq!(obstacle(&world, 0), None);
    world.backups.borrow_mut().values_mut().for_each(|content| *content = None);
    world.places[1].intent.update(|intent| Intent { role: Role::Primary, take_over_after: Some(1), ..intent });
    let fallback = finish(&world, start(&world, 1)).0.fallback.unwrap();
    assert!(fallback.contains("older than the last one and lacks c, because: "), "{fallback}");
    assert_eq!(finish(&world, start(&world, 1)).0.fallback, None);
}

#[test]
fn a_volume_of_another_mirror_is_refused_and_stays_with_its_mover_while_the_others_are_fenced() {
    let world = mirrored_pair();
    {
        let mut disks = world.places[0].disks.borrow_mut();
        let disk = disks.get_mut(PAIR[0]).unwrap();
        let name = format!("mirror-{:016x}-work-{}-1-{:024x}", 7, disk.attach(WRITER), 7);
        disk.snapshots.push((Snapshot { name, ..Snapshot::default() }, disk.image.clone()));
    }
    let is_usable = || world.places[0].disks.borrow()[PAIR[1]].is_usable();
    assert_eq!((obstacle(&world, 0), is_usable()), (Some(Reason::InvalidMirror), true));
    assert_eq!(force(&world, 1), None);
    assert_eq!((obstacle(&world, 0), is_usable()), (Some(Reason::InvalidMirror), false));
    assert_eq!(world.places[0].disks.borrow()[PAIR[0]].holder, WRITER);
}
