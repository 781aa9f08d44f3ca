//! A second volume follows the backups of the first, in place.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use holdfast_backup_format::SLOT_BYTES;
use holdfast_backup_mover::{Error, Rewritable, Rewrite, Target};
use holdfast_backup_repository::BackupId;
use holdfast_testkit_random::Prng;

use crate::flip;
use crate::volume::{Backups, DAY_MS, LINE, SLOT, Volume};

#[derive(Default)]
struct Standby {
    volume: Mutex<Volume>,
    written_slots: AtomicU64,
}

impl Target for Standby {
    fn write(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        let mut volume = self.volume.lock().unwrap();
        assert!(offset + data.len() as u64 <= volume.size_bytes && data.len() <= 1 << 20);
        for (slot, data) in (offset / SLOT..).zip(data.chunks(SLOT_BYTES)) {
            volume.set(slot, Some(data.to_vec()));
            self.written_slots.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Rewritable for Standby {
    fn discard(&self, offset: u64, length: u64) -> std::io::Result<()> {
        let mut volume = self.volume.lock().unwrap();
        assert!(offset + length <= volume.size_bytes && length <= 64 << 20);
        (offset / SLOT..(offset + length).div_ceil(SLOT)).for_each(|slot| volume.set(slot, None));
        Ok(())
    }
}

impl Standby {
    fn snapshot(&self) -> Volume {
        self.volume.lock().unwrap().snapshot()
    }

    fn rewrite(self: &Arc<Standby>, base: Option<&Volume>) -> Rewrite<Volume, Standby> {
        let (before, target, base) = (Arc::new(self.snapshot()), Arc::clone(self), base.map(Volume::snapshot_id));
        Rewrite { target, size_bytes: before.size_bytes, before, base, done_bytes: Arc::default() }
    }

    /// Returns the number of slots that were written.
    async fn converge(
        self: &Arc<Standby>,
        backups: &Backups,
        goal: BackupId,
        base: Option<&(Volume, BackupId)>,
    ) -> Result<u64, Error> {
        let (store, goal) = (&backups.store, backups.store.manifest(LINE, goal).await?);
        let former = match base {
            Some((_, backup)) => store.manifest(LINE, *backup).await.ok(),
            None => None,
        };
        self.written_slots.store(0, Ordering::Relaxed);
        self.rewrite(base.map(|(snapshot, _)| snapshot)).converge(store, LINE, &goal, former.as_ref()).await?;
        Ok(self.written_slots.load(Ordering::Relaxed))
    }
}

/// Changes slots near the edges of pages and of the volume.
fn change(volume: &mut Volume, dice: &mut Prng) {
    for _ in 0..dice.below(5) {
        let last = (volume.size_bytes - 1) / SLOT;
        let first = (dice.pick(&[8, 1024, last]) + dice.below(16)).saturating_sub(8);
        for slot in (first..first + dice.between(1, 20)).filter(|slot| *slot <= last) {
            let data = [None, Some(vec![0; SLOT_BYTES]), Some(dice.bytes(SLOT_BYTES))];
            volume.set(slot, data[dice.index(5).min(2)].clone());
        }
    }
}

fn follow_with_changes_at_both_sites() {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        for seed in 0..4 {
            let (mut dice, backups, standby) = (Prng::new(seed), Backups::new().await, Arc::<Standby>::default());
            let (mut primary, mut base) = (Volume::new((66 << 20) + 4096), None::<(Volume, BackupId)>);
            for _ in 0..8 {
                change(&mut primary, &mut dice);
                primary.size_bytes += *dice.pick(&[0, 0, 4096, 64 << 20]);
                primary.unix_ms += dice.below(6 * DAY_MS);
                let (backup, _) = backups.create(&mut primary).await;
                standby.volume.lock().unwrap().size_bytes = primary.size_bytes + (8 << 20) * (seed % 2);
                change(&mut standby.volume.lock().unwrap(), &mut dice);
                if let Some((snapshot, _)) = base.as_ref().filter(|_| dice.percent(40)) {
                    standby.rewrite(Some(snapshot)).roll_back(snapshot, snapshot.size_bytes).await.unwrap();
                    assert!(standby.snapshot().content() == snapshot.content(), "seed {seed}");
                }
                if let Some((_, former)) = base.as_ref().filter(|_| dice.percent(25)) {
                    backups.store.delete(LINE, *former).await.unwrap();
                }
                let (before, goal) = (standby.snapshot().content(), primary.content());
                let differing = goal.iter().filter(|(slot, data)| before.get(slot) != Some(data)).count() as u64;
                assert_eq!(standby.converge(&backups, backup, base.as_ref()).await.unwrap(), differing, "seed {seed}");
                let snapshot = standby.snapshot();
                assert!(snapshot.content() == goal, "seed {seed}");
                base = Some((snapshot, backup));
            }
        }
    });
}

#[test]
fn exactly_the_slots_that_differ_are_fetched_whatever_was_written_or_deleted() {
    follow_with_changes_at_both_sites();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_disregard_of_local_changes_is_found() {
    holdfast_testkit_planted::must_find(
        holdfast_backup_mover::bugs::LOCAL_CHANGES_IGNORED,
        follow_with_changes_at_both_sites,
    );
}

#[tokio::test]
async fn a_damaged_pack_is_stored_again_by_the_next_backup_and_only_its_slots_are_fetched() {
    let (mut primary, backups, standby) = (Volume::new(4 << 20), Backups::new().await, Arc::<Standby>::default());
    standby.volume.lock().unwrap().size_bytes = primary.size_bytes;
    primary.write(0..40);
    let (first, _) = backups.create(&mut primary).await;
    standby.converge(&backups, first, None).await.unwrap();
    let (base, former_packs) = ((standby.snapshot(), first), backups.packs().len());
    primary.write(3..5);
    let (second, _) = backups.create(&mut primary).await;
    flip(&backups.packs()[former_packs], 100);
    assert!(standby.converge(&backups, second, Some(&base)).await.unwrap_err().is_damage());
    let (third, copied) = backups.create(&mut primary).await;
    assert!(copied.sent_bytes < 3 * SLOT, "{copied:?}");
    assert_eq!(standby.converge(&backups, third, Some(&base)).await.unwrap(), 2);
    assert!(standby.snapshot().content() == primary.content());
}
