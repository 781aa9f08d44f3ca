//! A site in memory. Every operation waits for the scheduler, and may fail before or after it takes effect.

use holdfast_backup_mirror::{
    Download, Hint, Intent, Journal, Member, Names, PointId, Record, Seal, Site, Snapshot, State, Stored, Upload,
    Volume,
};
use holdfast_reasons::{Obstacle, Reason};

use crate::store::{Failed, Model, pause};
use crate::world::{Disk, Job, POD, Place, SLOTS, World};

pub struct Simulated<'a> {
    pub world: &'a World,
    pub number: usize,
    pub intent: Intent,
}

pub struct Json;

impl Seal for Json {
    type Error = Failed;

    fn seal(&self, _: &str, record: &Record) -> Vec<u8> {
        serde_json::to_vec(record).unwrap()
    }

    fn open(&self, _: &str, content: &[u8]) -> Result<Record, Failed> {
        serde_json::from_slice(content).map_err(|_| Failed)
    }
}

fn away<E>(_: E) -> Obstacle {
    Obstacle::new(Reason::StoreFailing, "the store does not answer")
}

fn gone() -> Obstacle {
    Obstacle::new(Reason::BackupGone, "the backup was deleted")
}

impl Simulated<'_> {
    fn place(&self) -> &Place {
        &self.world.places[self.number]
    }

    fn journal(&self) -> Result<Journal<'_, Model, Json>, Obstacle> {
        let journal = Journal { store: &self.world.store, directory: "m/mirror".into(), seal: &Json };
        if self.place().is_cut_off.get() { Err(away(())) } else { Ok(journal) }
    }

    async fn call<T>(&self, what: String, effect: impl FnOnce() -> Result<T, Obstacle>) -> Result<T, Obstacle> {
        pause().await;
        let fails = || self.world.store.percent(self.world.store.failure_percent.get());
        let failed = || Obstacle::new(Reason::SourceNotReady, "the cluster does not answer");
        if fails() {
            return Err(failed());
        }
        if !what.is_empty() {
            self.world.log(self.number, what);
        }
        let result = effect()?;
        if fails() { Err(failed()) } else { Ok(result) }
    }

    fn disk<T>(&self, volume: &Volume, access: impl FnOnce(&mut Disk) -> T) -> T {
        access(self.place().disks.borrow_mut().get_mut(&volume.id).unwrap())
    }

    /// The writes that make the volume equal its goal, found as a mover finds them.
    fn plan(&self, job: &Download<'_>) -> Result<Vec<(usize, Vec<u32>)>, Obstacle> {
        let image =
            |snapshot| self.disk(job.volume, |disk| disk.snapshot(snapshot).cloned()).expect("the snapshot exists");
        let (before, base) = (image(job.before), job.base.map(image));
        if let Some(base) = base.as_ref().filter(|_| job.is_clearing) {
            let changed = (0..SLOTS).filter(|slot| base.written_at[*slot] != before.written_at[*slot]);
            return Ok(changed.map(|slot| (slot, Vec::new())).collect());
        }
        let (goal, known) = match job.from {
            Some(from) => {
                self.journal()?;
                let known = job.base_backup.and_then(|backup| self.world.backup(Stored { backup, ..from }));
                (self.world.backup(from).ok_or_else(gone)?, known)
            }
            None => base.clone().map(|base| (base.content.clone(), Some(base.content))).unwrap(),
        };
        let present = |slot: usize| match base.as_ref().zip(known.as_ref()) {
            Some((base, known)) if base.written_at[slot] == before.written_at[slot] => &known[slot],
            _ => &before.content[slot],
        };
        Ok((0..SLOTS).filter(|slot| *present(*slot) != goal[*slot]).map(|slot| (slot, goal[slot].clone())).collect())
    }

    fn known_job(&self, volume: &Volume, epoch: u64) -> Option<usize> {
        let is_it = |job: &Job| job.is_known && (job.site, &job.member, job.epoch) == (self.number, &volume.id, epoch);
        self.world.jobs.borrow().iter().position(is_it)
    }
}

impl Site for Simulated<'_> {
    fn id(&self) -> &str {
        &self.place().id
    }

    fn names(&self) -> &Names {
        &self.world.names
    }

    fn unix_ms(&self) -> u64 {
        self.world.tick() + self.place().clock_offset_ms.get()
    }

    fn random(&self) -> u64 {
        self.world.store.dice.borrow_mut().next_u64()
    }

    async fn volumes(&self) -> Result<Vec<Result<Volume, Obstacle>>, Obstacle> {
        let (names, mut volumes): (Vec<String>, _) =
            (self.place().disks.borrow().keys().cloned().collect(), Vec::new());
        for name in names {
            let describe = |disk: &Disk| Volume {
                id: name.clone(),
                member: Member { volume_id: format!("{name} at {}", self.id()), ..disk.member(&name) },
                is_selected: true,
                is_reserved: disk.is_reserved,
                is_new: disk.epoch == 0,
                holder: disk.holder.clone(),
                epoch: disk.epoch,
                snapshots: {
                    // A cluster orders them by the clocks that have taken them.
                    let mut snapshots: Vec<Snapshot> =
                        disk.snapshots.iter().map(|(snapshot, _)| snapshot.clone()).collect();
                    self.world.store.dice.borrow_mut().shuffle(&mut snapshots);
                    snapshots
                },
            };
            let observe = || match &self.place().disks.borrow()[&name] {
                disk if disk.lacks_quorum => Err(Obstacle::new(Reason::SourceNotReady, "the volume has no quorum")),
                disk => Ok(describe(disk)),
            };
            volumes.push(self.call(String::new(), observe).await);
        }
        Ok(volumes)
    }

    async fn provide(&self, member: &Member, _: Option<&Volume>) -> Result<(), Obstacle> {
        let provide = || {
            let mut disks = self.place().disks.borrow_mut();
            let disk = disks.entry(member.name.clone()).or_insert(Disk { is_reserved: true, ..Disk::default() });
            disk.size_bytes = disk.size_bytes.max(member.size_bytes);
            Ok(())
        };
        self.call(format!("provide {}", member.name), provide).await
    }

    async fn users(&self, volume: &Volume) -> Result<Vec<String>, Obstacle> {
        Ok((volume.holder == POD).then(|| POD.to_owned()).into_iter().collect())
    }

    async fn hold(&self, volume: &Volume, holder: &str) -> Result<u64, Obstacle> {
        let hold = |disk: &mut Disk| {
            disk.is_reserved = false;
            disk.attach(holder)
        };
        let held = self.call(format!("attach {} to {holder}", volume.id), || Ok(self.disk(volume, hold))).await;
        let late = held.is_err().then(|| (self.number, volume.id.clone(), holder.to_owned()));
        self.world.late_holds.borrow_mut().extend(late);
        held
    }

    async fn release(&self, volume: &Volume, epoch: Option<u64>) -> Result<(), Obstacle> {
        let release = |disk: &mut Disk| {
            disk.is_reserved = false;
            if epoch == Some(disk.epoch) {
                disk.holder.clear();
            }
            Ok(())
        };
        self.call(format!("release {}", volume.id), || self.disk(volume, release)).await
    }

    async fn snapshot(&self, volumes: &[&Volume], name: &str) -> Result<Vec<Snapshot>, Obstacle> {
        let take = |volume: &Volume, disk: &mut Disk| {
            if let Some((snapshot, _)) = disk.snapshots.iter().find(|(snapshot, _)| snapshot.name == name) {
                return snapshot.clone();
            }
            let is_point = name.starts_with("mirror-")
                && ["work", "clear", "rollback", "probe"].iter().all(|kind| !name.contains(kind));
            // A user may have taken the volume from a standby before this request, which the site then finds out.
            if is_point && (volumes.len() > 1 || self.world.names.has_traces(&disk.holder, std::iter::empty())) {
                let mut points = self.world.points.borrow_mut();
                let first = points.entry((name.to_owned(), volume.id.clone())).or_insert(disk.image.content.clone());
                assert_eq!(*first, disk.image.content, "{name} differs between sites");
            }
            let (id, size_bytes) = (self.world.tick().to_string(), disk.size_bytes);
            disk.snapshots.push((Snapshot { id, name: name.to_owned(), size_bytes, unix_ms: 0 }, disk.image.clone()));
            disk.snapshots[disk.snapshots.len() - 1].0.clone()
        };
        let take_all = || Ok(volumes.iter().map(|volume| self.disk(volume, |disk| take(volume, disk))).collect());
        let members: Vec<&str> = volumes.iter().map(|volume| volume.id.as_str()).collect();
        self.call(format!("snapshot {name} of {members:?}"), take_all).await
    }

    async fn delete_snapshot(&self, volume: &Volume, snapshot: &Snapshot) -> Result<(), Obstacle> {
        let delete = |disk: &mut Disk| {
            disk.snapshots.retain(|(other, _)| other.id != snapshot.id);
            Ok(())
        };
        self.call(format!("delete {}@{}", volume.id, snapshot.name), || self.disk(volume, delete)).await
    }

    async fn changed_bytes(&self, volume: &Volume, base: Option<&Snapshot>, to: &Snapshot) -> Result<u64, Obstacle> {
        let count = |disk: &mut Disk| {
            let written_at = |snapshot| disk.snapshot(snapshot).expect("the snapshot exists").written_at;
            let (base, to) = (base.map(written_at).unwrap_or_default(), written_at(to));
            assert!(base.iter().zip(to).all(|(base, to)| *base <= to), "a base is older");
            base.iter().zip(to).filter(|(base, to)| *base != to).count() as u64
        };
        self.call(String::new(), || Ok(self.disk(volume, count))).await
    }

    async fn last_record(&self) -> Result<Option<Record>, Obstacle> {
        let at_start = self.world.last_record().map(|record| record.number);
        let record = self.journal()?.last(self.place().known_record.get()).await.map_err(away)?;
        let number = record.as_ref().map(|record| record.number);
        self.world.note_records();
        assert!(number >= at_start, "the record {number:?} is read after {at_start:?} was written");
        assert_eq!(
            record.as_ref(),
            number.and_then(|number| self.world.records.borrow().get(&number).cloned()).as_ref()
        );
        self.place().known_record.set(number);
        Ok(record)
    }

    async fn append(&self, last: Option<&Record>, state: State) -> Result<(), Obstacle> {
        if let Some(Record { state: last, .. }) =
            last.filter(|last| last.state.owner != self.id() || last.state.is_released)
        {
            assert!(
                last.is_released || self.intent.take_over_after == Some(last.term),
                "nobody has asked for this takeover"
            );
            assert_eq!(state.term, last.term + 1);
        }
        if self.place().is_read_only.get() {
            return Err(away(()));
        }
        self.world.log(
            self.number,
            format!("append term {} {:?}, released: {}", state.term, state.lineage, state.is_released),
        );
        self.journal()?.append(last, state).await.map_err(away)
    }

    async fn hints(&self) -> Result<Vec<Hint>, Obstacle> {
        self.journal()?.hints().await.map_err(away)
    }

    async fn set_hints(&self, points: &[PointId]) -> Result<(), Obstacle> {
        self.journal()?.set_hints(self.id(), points).await.map_err(away)
    }

    async fn delete_backup(&self, Stored { line, backup }: Stored) -> Result<(), Obstacle> {
        let delete = || self.journal().map(|_| _ = self.world.backups.borrow_mut().insert((line, backup), None));
        self.call(format!("delete the backup {backup}"), delete).await
    }

    async fn upload(&self, job: Upload<'_>) -> Result<(), Obstacle> {
        let upload = || {
            self.journal()?;
            assert!(job.parent < Some(job.to.backup), "a parent sorts before its child");
            let image =
                |snapshot| self.disk(job.volume, |disk| disk.snapshot(snapshot).cloned()).expect("the snapshot exists");
            let parent = job.parent.and_then(|backup| self.world.backup(Stored { backup, ..job.to }));
            if let Some((parent, base)) = parent.zip(job.base) {
                assert_eq!(image(base).content, parent, "the base differs from the parent");
            }
            if self.world.store.percent(3 * self.world.store.failure_percent.get()) {
                return Err(Obstacle::new(Reason::Copying, "the upload goes on"));
            }
            let (content, mut backups) = (image(job.snapshot).content, self.world.backups.borrow_mut());
            let stored = backups.entry((job.to.line, job.to.backup)).or_insert(Some(content.clone()));
            assert_eq!(*stored.as_ref().ok_or_else(gone)?, content, "two snapshots have one backup");
            Ok(())
        };
        self.call(format!("upload {}@{}", job.volume.id, job.snapshot.name), upload).await
    }

    async fn download(&self, job: Download<'_>) -> Result<(), Obstacle> {
        let start = || {
            if self.known_job(job.volume, job.epoch).is_none() {
                let (site, member, writes) = (self.number, job.volume.id.clone(), self.plan(&job)?);
                self.world.jobs.borrow_mut().push(Job { site, member, epoch: job.epoch, writes, is_known: true });
            }
            Ok(())
        };
        self.call(format!("download {:?} to {}", job.from.map(|from| from.backup), job.volume.id), start).await?;
        let goes_on = || Obstacle::new(Reason::Copying, "the download goes on");
        loop {
            pause().await;
            let place = self.known_job(job.volume, job.epoch).ok_or_else(goes_on)?;
            let running = &mut self.world.jobs.borrow_mut()[place];
            if running.writes.is_empty() {
                return Ok(());
            }
            if self.disk(job.volume, |disk| disk.lacks_space_for(running)) {
                return Err(Obstacle::new(Reason::RestoreFailed, "the cluster has no space left"));
            }
            if self.world.step_job(running) || self.world.store.percent(5 * self.world.store.failure_percent.get()) {
                return Err(goes_on());
            }
        }
    }

    async fn is_downloading(&self, volume: &Volume) -> Result<bool, Obstacle> {
        self.call(String::new(), || Ok(self.known_job(volume, volume.epoch).is_some())).await
    }
}
