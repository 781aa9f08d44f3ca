//! The state of all sites and of the store, and what must hold for it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup_mirror::{Intent, Lasting, Member, Names, Record, Role, Snapshot, Stored};
use holdfast_backup_repository::BackupId;
use holdfast_testkit_random::Prng;
use holdfast_types::id::VolumeId;

use crate::store::Model;

pub const SLOTS: usize = 3;
pub const POD: &str = "pod";
/// The members that the application needs.
pub const PAIR: [&str; 2] = ["a", "b"];
/// A member that may be added.
pub const THIRD: &str = "c";

/// Each slot has all writes to it that it descends from.
pub type Content = [Vec<u32>; SLOTS];

#[derive(Clone, Debug, Default)]
pub struct Image {
    pub content: Content,
    /// When each slot was last written.
    pub written_at: [u64; SLOTS],
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub image: Image,
    pub holder: String,
    pub epoch: u64,
    pub is_reserved: bool,
    pub lacks_quorum: bool,
    pub size_bytes: u64,
    pub snapshots: Vec<(Snapshot, Image)>,
    /// How many versions of slots a download may leave in the volume and its snapshots together.
    pub slots_max: Option<usize>,
}

/// A download. It goes on when its mover has forgotten it.
pub struct Job {
    pub site: usize,
    pub member: String,
    pub epoch: u64,
    pub writes: Vec<(usize, Vec<u32>)>,
    pub is_known: bool,
}

pub struct Place {
    pub id: String,
    pub disks: RefCell<BTreeMap<String, Disk>>,
    pub intent: Cell<Intent>,
    pub is_cut_off: Cell<bool>,
    /// The store refuses its records.
    pub is_read_only: Cell<bool>,
    pub clock_offset_ms: Cell<u64>,
    pub known_record: Cell<Option<u64>>,
}

pub struct World {
    pub store: Model,
    pub names: Names,
    pub places: Vec<Place>,
    /// `None`: deleted.
    pub backups: RefCell<BTreeMap<(VolumeId, BackupId), Option<Content>>>,
    pub jobs: RefCell<Vec<Job>>,
    /// Requests to attach a volume that were given up, and may still arrive: site, member and holder.
    pub late_holds: RefCell<Vec<(usize, String, String)>>,
    /// The records that were the first with their numbers.
    pub records: RefCell<BTreeMap<u64, Record>>,
    /// What each member had at each point, by the name of its snapshot.
    pub points: RefCell<BTreeMap<(String, String), Content>>,
    /// The states of [`PAIR`] that users have seen.
    pub instants: RefCell<BTreeSet<[Content; 2]>>,
    /// Member, slot and number.
    pub writes: RefCell<Vec<(String, usize, u32)>>,
    /// Volumes that a person has saved and deleted.
    pub saved: RefCell<BTreeMap<String, Disk>>,
    pub ticks: Cell<u64>,
}

impl Disk {
    pub fn attach(&mut self, holder: &str) -> u64 {
        if self.holder != holder {
            (self.holder, self.epoch) = (holder.to_owned(), self.epoch + 1);
        }
        self.epoch
    }

    pub fn is_usable(&self) -> bool {
        !self.is_reserved && !self.holder.starts_with("mirror/")
    }

    pub fn snapshot(&self, snapshot: &Snapshot) -> Option<&Image> {
        self.snapshots.iter().find(|(other, _)| other.id == snapshot.id).map(|(_, image)| image)
    }

    pub fn stored_slots(&self) -> usize {
        let mut versions = BTreeSet::new();
        for image in self.snapshots.iter().map(|(_, image)| image).chain([&self.image]) {
            versions
                .extend((0..SLOTS).filter(|slot| !image.content[*slot].is_empty()).map(|slot| image.written_at[slot]));
        }
        versions.len()
    }

    pub fn lacks_space_for(&self, job: &Job) -> bool {
        let needs_space = job.writes.last().is_some_and(|(_, content)| !content.is_empty());
        needs_space && self.slots_max.is_some_and(|slots_max| self.stored_slots() >= slots_max)
    }

    pub fn member(&self, name: &str) -> Member {
        Member { name: name.to_owned(), size_bytes: self.size_bytes, ..Member::default() }
    }
}

impl World {
    pub fn new(seed: u64, sites: usize) -> World {
        let place = |number| {
            let role = if number == 0 { Role::Primary } else { Role::Standby };
            let intent =
                Intent { role, take_over_after: None, resync_after: None, interval_ms: 0, lasting: Lasting::All }
                    .into();
            let (disks, is_cut_off, is_read_only, clock_offset_ms, known_record) = Default::default();
            Place {
                id: format!("site-{number}"),
                disks,
                intent,
                is_cut_off,
                is_read_only,
                clock_offset_ms,
                known_record,
            }
        };
        let (backups, jobs, late_holds, records, points, instants, writes, saved, ticks) = Default::default();
        let (store, names, places) =
            (Model::new(Prng::new(seed)), Names::new("shop/db"), (0..sites).map(place).collect());
        let world =
            World { store, names, places, backups, jobs, late_holds, records, points, instants, writes, saved, ticks };
        world.places[0].disks.borrow_mut().extend(PAIR.map(|name| (name.to_owned(), Disk::default())));
        world.instants.borrow_mut().insert(Default::default());
        world
    }

    pub fn below(&self, bound: usize) -> usize {
        self.store.dice.borrow_mut().index(bound)
    }

    pub fn tick(&self) -> u64 {
        self.ticks.update(|ticks| ticks + 1);
        self.ticks.get()
    }

    pub fn log(&self, site: usize, what: String) {
        self.store.log.borrow_mut().push(format!("{}: {what}", self.places[site].id));
    }

    pub fn last_record(&self) -> Option<Record> {
        self.note_records();
        self.records.borrow().values().next_back().cloned()
    }

    /// Is called after every step, so it sees each record before it can be deleted.
    pub fn note_records(&self) {
        let number = self.records.borrow().len() as u64 + 1;
        if let Some(content) = self.store.objects.borrow().get(&format!("m/mirror/{number:020}")) {
            self.records.borrow_mut().insert(number, serde_json::from_slice(content).unwrap());
        }
    }

    pub fn backup(&self, Stored { line, backup }: Stored) -> Option<Content> {
        self.backups.borrow().get(&(line, backup)).cloned().flatten()
    }

    pub fn pair(&self, site: usize) -> Option<[Content; 2]> {
        let disks = self.places[site].disks.borrow();
        let [a, b] =
            PAIR.map(|name| disks.get(name).filter(|disk| disk.is_usable()).map(|disk| disk.image.content.clone()));
        Some([a?, b?])
    }

    /// A write that is acknowledged.
    pub fn write(&self, site: usize, member: &str) {
        let (slot, number) = (self.below(SLOTS), self.writes.borrow().len() as u32);
        let mut disks = self.places[site].disks.borrow_mut();
        let disk = disks.get_mut(member).unwrap();
        disk.attach(POD);
        disk.image.content[slot].push(number);
        disk.image.written_at[slot] = self.tick();
        self.writes.borrow_mut().push((member.to_owned(), slot, number));
        self.log(site, format!("write {number} to {member}"));
    }

    /// Carries out one write of a download, unless it is fenced. Returns whether it was.
    pub fn step_job(&self, job: &mut Job) -> bool {
        let mut disks = self.places[job.site].disks.borrow_mut();
        let disk = disks.get_mut(&job.member).unwrap();
        let is_fenced = disk.epoch != job.epoch || disk.holder.is_empty();
        let can_write = !is_fenced && !disk.lacks_space_for(job);
        if let Some((slot, content)) = job.writes.pop_if(|_| can_write) {
            disk.image.content[slot] = content;
            disk.image.written_at[slot] = self.tick();
        }
        is_fenced
    }

    /// Each write is in a volume, in the point that a volume is going back to, or in a snapshot that is kept for a person.
    pub fn check_no_write_is_lost(&self) {
        let lost = self.missing_writes().first().map(|number| self.writes.borrow()[*number as usize].clone());
        assert_eq!(lost, None, "an acknowledged write is lost");
    }

    /// Replaces the volumes of a site by an older copy. The writes that only they had are not the mirror's loss.
    pub fn set_back(&self, site: usize, copy: BTreeMap<String, Disk>) {
        self.log(site, "is set back".into());
        self.places[site].disks.replace(copy);
        self.jobs.borrow_mut().retain(|job| job.site != site);
        let mut destroyed = Disk::default();
        destroyed.image.content[0] = self.missing_writes();
        self.saved.borrow_mut().insert(format!("destroyed at {}", self.tick()), destroyed);
    }

    fn missing_writes(&self) -> Vec<u32> {
        let mut is_present = vec![false; self.writes.borrow().len()];
        for disks in self.places.iter().map(|place| &place.disks).chain([&self.saved]) {
            for disk in disks.borrow().values() {
                let names = || disk.snapshots.iter().map(|(snapshot, _)| snapshot.name.as_str());
                let is_kept = |name: &str| {
                    name.starts_with("diverged-")
                        || names().filter_map(rollback_target).any(|id| name.contains(&format!("{id}-")))
                };
                let kept = disk.snapshots.iter().filter(|(snapshot, _)| is_kept(&snapshot.name));
                let images = kept.map(|(_, image)| image).chain([&disk.image]);
                let numbers = images.flat_map(|image| image.content.iter().flatten());
                numbers.for_each(|number| is_present[*number as usize] = true);
                assert!(names().filter(|name| name.starts_with("mirror-")).count() <= 12, "snapshots pile up");
            }
        }
        (0..).zip(is_present).filter(|(_, is_present)| !is_present).map(|(number, _)| number).collect()
    }

    pub fn has_diverged(&self) -> bool {
        let is_kept = |disk: &Disk| disk.snapshots.iter().any(|(snapshot, _)| snapshot.name.starts_with("diverged-"));
        self.places.iter().any(|place| place.disks.borrow().values().any(is_kept))
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("HOLDFAST_SEEDS").is_some() {
            let log = self.store.log.borrow();
            let changes = log.iter().filter(|line| !line.starts_with("get") && !line.starts_with("list"));
            changes.for_each(|line| eprintln!("{line}"));
        }
    }
}

fn rollback_target(snapshot: &str) -> Option<&str> {
    let purpose = snapshot.get("mirror-0123456789abcdef-".len()..)?;
    Some(purpose.strip_prefix("clear-").or(purpose.strip_prefix("rollback-"))?.split_once('-')?.1)
}
