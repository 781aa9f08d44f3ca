//! Sites that are set back or copied, full disks, and journals that are damaged or lost.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup_mirror::{Role, Stored, dissolve};
use holdfast_reasons::Reason;

use crate::directed::{force, mirrored_pair};
use crate::site::Simulated;
use crate::world::{Disk, PAIR, SLOTS, World};
use crate::{People, finish, obstacle, request, start, stop_pods};

/// Those of one random run.
pub struct Disasters {
    sets_back: bool,
    /// By site.
    copies: BTreeMap<usize, BTreeMap<String, Disk>>,
}

impl Disasters {
    pub fn new(world: &World, people: People) -> Disasters {
        Disasters { sets_back: people == People::Force && world.store.percent(50), copies: BTreeMap::new() }
    }

    /// Returns whether the process of the site has ended.
    pub fn strike(&mut self, world: &World, site: usize) -> bool {
        let disks = &world.places[site].disks;
        match world.below(4) {
            0 => damage_last_record(world),
            1 => {
                for disk in disks.borrow_mut().values_mut() {
                    disk.slots_max = world.store.percent(30).then(|| disk.stored_slots() + 1);
                }
            }
            _ if !self.sets_back => {}
            _ if !self.copies.contains_key(&site) && world.pair(site).is_some() && is_at_one_point(world, site) => {
                self.copies.insert(site, disks.borrow().clone());
            }
            // The part of a point that another site has does not count as a copy of the writes that are destroyed.
            _ if (0..world.places.len()).all(|other| other == site || is_at_one_point(world, other)) => {
                let Some(copy) = self.copies.remove(&site) else { return false };
                world.set_back(site, copy);
                return true;
            }
            _ => {}
        }
        false
    }
}

fn is_at_one_point(world: &World, site: usize) -> bool {
    let disks = world.places[site].disks.borrow();
    let own = |disk: &Disk| -> Vec<String> {
        disk.snapshots.iter().map(|(it, _)| it.name.clone()).filter(|name| name.starts_with("mirror-")).collect()
    };
    let names: BTreeSet<Vec<String>> = disks.values().map(own).collect();
    let whole = format!("-{}", disks.len());
    names.len() <= 1 && names.iter().all(|names| matches!(&names[..], [point] if point.ends_with(&whole)))
}

/// Only if it has its spare copy.
fn damage_last_record(world: &World) {
    let number = world.last_record().map_or(0, |record| record.number);
    let mut objects = world.store.objects.borrow_mut();
    if objects.contains_key(&format!("m/mirror/spare-{number:020}")) {
        objects.insert(format!("m/mirror/{number:020}"), "damaged".into());
    }
}

fn write_and_mirror(world: &World) {
    world.write(0, PAIR[0]);
    assert_eq!([0, 1].map(|site| obstacle(world, site)), [None, None]);
}

#[test]
pub fn a_primary_that_was_set_back_is_fenced_and_gets_its_last_point_again() {
    let world = &mirrored_pair();
    let copy = world.places[0].disks.borrow().clone();
    write_and_mirror(world);
    let content = world.pair(0);
    world.set_back(0, copy);
    world.write(0, PAIR[1]);
    assert_eq!([0, 1].map(|site| obstacle(world, site)), [Some(Reason::SiteSetBack), None]);
    assert_eq!(world.pair(0), None);
    assert!(request(world, 0, Role::Standby, false) && request(world, 0, Role::Primary, false));
    assert_eq!(world.pair(0), content);
}

#[test]
fn a_primary_that_was_set_back_to_before_its_mirror_does_not_wipe_the_standby() {
    let world = &mirrored_pair();
    world.set_back(0, PAIR.map(|name| (name.to_owned(), Disk::default())).into());
    assert_eq!([0, 1].map(|site| obstacle(world, site)), [None, Some(Reason::Diverged)]);
    world.check_no_write_is_lost();
}

#[test]
fn a_copy_of_the_primary_keeps_the_writes_of_a_point_that_it_could_not_commit() {
    let mut world = World::new(1, 2);
    world.places[1].id = world.places[0].id.clone();
    let world = &world;
    assert_eq!(obstacle(world, 0), None);
    let copy = &world.places[1];
    copy.disks.replace(world.places[0].disks.borrow().clone());
    world.write(1, PAIR[0]);
    copy.is_read_only.set(true);
    assert!(!request(world, 1, Role::Primary, false));
    copy.is_read_only.set(false);
    assert_eq!([0, 1].map(|site| obstacle(world, site)), [None, Some(Reason::SiteSetBack)]);
    assert!(world.has_diverged());
}

#[test]
pub fn a_standby_that_has_filled_up_during_a_point_takes_over_with_the_one_before() {
    let world = &mirrored_pair();
    let rewrite = || (0..10 * SLOTS).for_each(|_| world.write(0, PAIR[0]));
    rewrite();
    write_and_mirror(world);
    let content = world.pair(0);
    rewrite();
    world.places[1].disks.borrow_mut().get_mut(PAIR[0]).unwrap().slots_max = Some(2 * SLOTS - 1);
    assert_eq!([0, 1].map(|site| obstacle(world, site)), [None, Some(Reason::RestoreFailed)]);
    assert_eq!((force(world, 1), world.pair(1)), (None, content));
}

#[test]
fn a_full_standby_takes_over_although_one_of_its_volumes_has_the_whole_later_point() {
    let world = &mirrored_pair();
    let rewrite = || PAIR.iter().for_each(|name| (0..10 * SLOTS).for_each(|_| world.write(0, name)));
    rewrite();
    write_and_mirror(world);
    let content = world.pair(0);
    rewrite();
    for (name, slots_max) in PAIR.into_iter().zip([2 * SLOTS, 2 * SLOTS - 1]) {
        world.places[1].disks.borrow_mut().get_mut(name).unwrap().slots_max = Some(slots_max);
    }
    assert_eq!([0, 1].map(|site| obstacle(world, site)), [None, Some(Reason::RestoreFailed)]);
    assert_eq!((force(world, 1), world.pair(1)), (None, content));
}

#[test]
fn a_point_that_a_takeover_without_the_store_has_given_up_is_reported_and_stays() {
    let world = &mirrored_pair();
    world.write(0, PAIR[0]);
    assert_eq!(obstacle(world, 0), None);
    let state = world.last_record().unwrap().state;
    let stored = Stored { line: state.line(PAIR[0]), backup: state.point().unwrap().id.backup(PAIR[0]) };
    world.places[1].is_cut_off.set(true);
    assert_eq!(force(world, 1), Some(Reason::StoreFailing));
    world.places[1].is_cut_off.set(false);
    let warning = finish(world, start(world, 1)).0.fallback.unwrap();
    assert!(warning.contains(&stored.backup.to_string()), "{warning}");
    for _ in 0..5 {
        assert!(request(world, 0, Role::Standby, false) && request(world, 1, Role::Primary, false));
    }
    assert!(world.backup(stored).is_some());
}

#[test]
fn a_standby_is_forced_although_the_journal_is_lost_and_the_primary_keeps_its_writes() {
    let world = &mirrored_pair();
    let content = world.pair(0);
    world.write(0, PAIR[0]);
    world.store.objects.borrow_mut().clear();
    world.records.borrow_mut().clear();
    assert_eq!((obstacle(world, 1), world.pair(1)), (Some(Reason::OtherStore), None));
    assert_eq!((force(world, 1), world.pair(1)), (None, content));
    assert_eq!((obstacle(world, 0), world.last_record().unwrap().state.term), (Some(Reason::Diverged), 2));
}

#[test]
fn a_demotion_that_the_store_has_cut_off_is_undone_by_force() {
    let world = &mirrored_pair();
    world.write(0, PAIR[0]);
    let content = world.pair(0);
    stop_pods(world, 0);
    world.places[0].is_read_only.set(true);
    assert!(!request(world, 0, Role::Standby, false));
    world.places[0].is_cut_off.set(true);
    assert!(!request(world, 0, Role::Primary, false) && world.pair(0).is_none());
    assert_eq!((force(world, 0), world.pair(0)), (Some(Reason::StoreFailing), content));
}

#[test]
fn the_end_of_a_mirror_names_a_former_member_with_an_older_point() {
    let world = &mirrored_pair();
    world.places[0].disks.borrow_mut().remove(PAIR[1]);
    write_and_mirror(world);
    let intent = world.places[1].intent.get();
    let warnings = finish(world, dissolve(&Simulated { world, number: 1, intent })).unwrap().warnings;
    assert_matches!(&warnings[..], [warning] if warning.starts_with("b had left the mirror"), "{warnings:?}");
}
