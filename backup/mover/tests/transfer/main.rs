//! Backups of a volume in memory, to a directory and back.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no words")]

mod converging;
mod stores;
mod volume;

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::atomic::Ordering;

use holdfast_backup_format::SLOT_BYTES;
use holdfast_backup_mover::{BackupStore, Depth, Error, Location, OnDamage, Options};
use holdfast_encryption_cipher::UserKey;
use holdfast_testkit_random::Prng;

use crate::volume::{Backups, DAY_MS, LINE, SLOT, Volume};

fn flip(file: &Path, at: usize) {
    let mut content = fs::read(file).unwrap();
    content[at] ^= 1;
    fs::write(file, content).unwrap();
}

#[tokio::test]
async fn a_backup_with_a_limit_reads_in_short_pieces() {
    for (limit_mib, slots) in [(0, 16), (20, 1), (100, 2), (10_000, 16)] {
        let (mut volume, mut backups) = (Volume::new(4 << 20), Backups::new().await);
        backups.read_limit = NonZeroU64::new(limit_mib << 20);
        volume.write(0..41);
        let (_, copied) = backups.create(&mut volume).await;
        let longest = volume.longest_read.load(Ordering::Relaxed);
        assert_eq!((longest, copied.read_bytes), (slots * SLOT, 41 * SLOT), "{limit_mib} MiB/s");
    }
}

#[tokio::test]
async fn every_backup_stays_whole_while_the_volume_changes_and_others_are_deleted() {
    for seed in 0..6 {
        let (mut dice, backups) = (Prng::new(seed), Backups::new().await);
        let (mut volume, mut kept) = (Volume::new((130 << 20) + 4096), BTreeMap::new());
        for _ in 0..12 {
            for _ in 0..dice.below(12) {
                // Near the edges of pages and of the volume.
                let last = (volume.size_bytes - 1) / SLOT;
                let first = (dice.pick(&[8, 1024, 2048, last]) + dice.below(16)).saturating_sub(8);
                for slot in (first..first + dice.between(1, 20)).filter(|slot| *slot <= last) {
                    match dice.below(6) {
                        0 | 1 => volume.set(slot, None),
                        2 => volume.set(slot, Some(vec![dice.below(2) as u8; SLOT_BYTES])),
                        _ => volume.write([slot]),
                    }
                }
            }
            volume.size_bytes += *dice.pick(&[0, 0, 4096, 64 << 20]);
            volume.unix_ms += dice.below(12 * DAY_MS);
            volume.has_no_base = dice.percent(15);
            let (backup, copied) = backups.create(&mut volume).await;
            assert!(!copied.found_unlisted_change, "seed {seed}");
            if dice.percent(60) && !kept.is_empty() {
                let deleted = *kept.keys().nth(dice.index(kept.len())).unwrap();
                backups.store.delete(LINE, deleted).await.unwrap();
                kept.remove(&deleted);
                backups.sweep().await;
            }
            kept.insert(backup, volume.content());
        }
        for (backup, content) in &kept {
            backups.check(*backup, content).await;
        }
        let verified = backups.verify(Depth::Data).await.unwrap();
        assert!(verified.damage.is_empty() && verified.backups == kept.len(), "seed {seed}: {verified:?}");
        assert_eq!(verified.pack_bytes, backups.stored_bytes(), "seed {seed}: no pack is left that no backup names");
    }
}

#[tokio::test]
async fn the_cost_of_a_backup_follows_the_change_and_not_the_size() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(64 << 40));
    volume.write((0..300).chain([(1 << 30) - 1]));
    backups.create(&mut volume).await;
    let (_, unchanged) = backups.create(&mut volume).await;
    assert!(unchanged.read_bytes == 0 && unchanged.sent_bytes < 1024, "{unchanged:?}");
    volume.write((0..300).step_by(10));
    let (_, changed) = backups.create(&mut volume).await;
    assert!(changed.read_bytes == 30 * SLOT && changed.sent_bytes < 31 * SLOT, "{changed:?}");

    volume.has_no_base = true;
    volume.write([5]);
    let (_, compared) = backups.create(&mut volume).await;
    assert!(compared.read_bytes == 301 * SLOT && compared.sent_bytes < 2 * SLOT, "{compared:?}");
}

#[tokio::test]
async fn within_thirty_days_every_slot_is_compared_once_and_sparse_packs_are_emptied() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(1 << 30));
    let slots =
        |each: std::ops::Range<u64>| (0..16).flat_map(move |page| each.clone().map(move |slot| page * 1024 + slot));
    volume.write(slots(0..8));
    let (mut last, _) = backups.create(&mut volume).await;
    slots(1..8).for_each(|slot| volume.set(slot, None));
    let mut read = Vec::new();
    for day in 0..=30 {
        volume.unix_ms = day * DAY_MS;
        let (backup, copied) = backups.create(&mut volume).await;
        backups.store.delete(LINE, std::mem::replace(&mut last, backup)).await.unwrap();
        read.push(copied.read_bytes / SLOT);
    }
    assert!(read.iter().sum::<u64>() == 16 && read.iter().all(|slots| *slots <= 2), "{read:?}");
    backups.sweep().await;
    assert!(backups.stored_bytes() < 17 * SLOT, "{}", backups.stored_bytes());
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn a_planted_bug_in_the_list_of_changes_is_found_and_the_next_backup_is_right() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(128 << 20));
    volume.write([0, 1, 2, 1500]);
    backups.create(&mut volume).await;
    volume.write([0, 2]);
    holdfast_testkit_planted::plant(Some(holdfast_backup_mover::bugs::CHANGED_RANGE_OMITTED));
    let wrong = backups.new_id();
    backups.attempt(wrong, volume.snapshot(), false).await.unwrap();
    holdfast_testkit_planted::plant(None);
    assert!(backups.restore(wrong, OnDamage::Fail).await.unwrap().0 != volume.content());
    volume.unix_ms += 30 * DAY_MS;
    assert!(backups.create(&mut volume).await.1.found_unlisted_change);
}

#[tokio::test]
async fn a_changed_byte_is_found_and_skipped_and_the_next_backup_replaces_its_pack() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(128 << 20));
    volume.write(0..4);
    let (first, _) = backups.create(&mut volume).await;
    volume.write([1500]);
    let (second, _) = backups.create(&mut volume).await;
    flip(&backups.packs()[0], SLOT_BYTES + 100);
    assert!(backups.verify(Depth::Lengths).await.unwrap().damage.is_empty());
    let damage = backups.verify(Depth::Data).await.unwrap().damage;
    assert!(damage.len() == 1 && damage[0].backups == [first, second], "{damage:?}");

    assert_matches!(backups.restore(second, OnDamage::Fail).await, Err(Error::Damaged { .. }));
    let (content, restored) = backups.restore(second, OnDamage::Skip).await.unwrap();
    let mut expected = volume.content();
    expected.remove(&1);
    assert!(content == expected && restored.lost.len() == 1 && restored.lost[0] == (SLOT..2 * SLOT), "{restored:?}");

    assert!(backups.create(&mut volume).await.1.sent_bytes < 5 * SLOT, "only the slots of that pack are sent");
    assert!(!backups.create(&mut volume).await.1.read_all);
}

#[tokio::test]
async fn whatever_object_of_the_parent_is_lost_the_next_backup_is_whole() {
    let damages: [fn(&Path); 3] =
        [|file| flip(file, 40), |file| fs::remove_file(file).unwrap(), |file| fs::write(file, b"HF").unwrap()];
    for (object, damage) in (0..3).flat_map(|object| damages.map(|damage| (object, damage))) {
        let (backups, mut volume) = (Backups::new().await, Volume::new(128 << 20));
        volume.write([0, 1, 1500]);
        let (parent, _) = backups.create(&mut volume).await;
        let manifest = backups.directory.path().join(format!("l/{LINE}/b/{parent}"));
        damage(backups.packs().get(object).unwrap_or(&manifest));
        assert!(backups.restore(parent, OnDamage::Fail).await.is_err());
        // A backup itself reads the manifest and the pages that have changed, but no slots.
        if object == 0 {
            assert_eq!(backups.verify(Depth::Data).await.unwrap().damage.len(), 1);
            assert!(!backups.restore(parent, OnDamage::Skip).await.unwrap().1.lost.is_empty());
        }
        volume.write([1]);
        backups.create(&mut volume).await;
    }
}

#[tokio::test]
async fn an_interrupted_backup_continues_with_the_packs_that_it_has() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(128 << 20));
    volume.write(500..1800);
    let (backup, snapshot) = (backups.new_id(), volume.snapshot());
    let mut failing = snapshot.clone();
    failing.fails_from = Some(1700 * SLOT);
    assert_matches!(backups.attempt(backup, failing, false).await, Err(Error::Snapshot(_)));
    assert_matches!(backups.restore(backup, OnDamage::Fail).await, Err(Error::Unfinished { .. }));
    backups.sweep().await;

    // Two processes continue it at the same time.
    let attempt = || backups.attempt(backup, snapshot.clone(), true);
    let ((one, copied), (other, _)) = tokio::try_join!(attempt(), attempt()).unwrap();
    assert!(copied.read_bytes <= 100 * SLOT + (48 << 20), "{copied:?}");
    assert!(one == other, "both report the manifest that was committed");
    backups.sweep().await;
    backups.check(backup, &volume.content()).await;
}

#[tokio::test]
async fn a_store_opens_only_with_its_keys() {
    let (backups, other) = (Backups::new().await, UserKey::generate());
    let (location, options) = (Location::Directory(backups.directory.path().into()), Options::default());
    let mut volume = Volume::new(1 << 20);
    volume.set(0, Some(b"plaintext".repeat(SLOT_BYTES)));
    backups.create(&mut volume).await;
    assert!(matches!(BackupStore::create(&location, &other, options).await, Err(Error::WrongKey { .. })));
    assert_matches!(backups.store.remove_key(&backups.key.name()).await, Err(Error::KeyInUse { .. }));
    backups.store.add_key(&other).await.unwrap();
    let store = BackupStore::open(&location, &other, options).await.unwrap();
    store.remove_key(&backups.key.name()).await.unwrap();
    assert!(matches!(BackupStore::open(&location, &backups.key, options).await, Err(Error::WrongKey { .. })));

    fs::remove_file(backups.directory.path().join("format")).unwrap();
    assert!(matches!(BackupStore::open(&location, &other, options).await, Err(Error::NoStore { .. })));
    assert!(matches!(BackupStore::create(&location, &backups.key, options).await, Err(Error::FormatMissing { .. })));
    let (store, _) = BackupStore::create(&location, &other, options).await.unwrap();
    assert_eq!((store.id(), store.list(LINE).await.unwrap().len()), (backups.store.id(), 1));
}
