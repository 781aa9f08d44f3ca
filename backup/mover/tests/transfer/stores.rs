//! Stores that lose objects, refuse them, are unmounted, or have the files of other programs.

use std::assert_matches;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use holdfast_backup_mover::{BackupStore, Depth, Error, Location, OnDamage, Options};
use holdfast_encryption_cipher::UserKey;

use crate::volume::{Backups, LINE, SLOT, Volume};

impl Backups {
    fn path(&self, object: &str) -> PathBuf {
        self.directory.path().join(object)
    }

    async fn open(&self, key: &UserKey, options: Options) -> Result<BackupStore, Error> {
        BackupStore::open(&Location::Directory(self.directory.path().into()), key, options).await
    }
}

#[tokio::test]
async fn lost_objects_of_keys_are_reported_and_written_again_and_a_removed_key_is_not() {
    let (backups, other) = (Backups::new().await, UserKey::generate());
    let copy = |directory: &str, key: &UserKey| backups.path(&format!("{directory}/{}", key.name()));
    backups.store.add_key(&other).await.unwrap();
    fs::write(copy("keys", &backups.key), [0; 88]).unwrap();
    backups.open(&backups.key, Options::default()).await.expect("the spare copy opens the store");
    fs::remove_file(copy("spare-keys", &backups.key)).unwrap();
    fs::remove_file(copy("keys", &other)).unwrap();
    let problems = backups.store.check_keys().await.unwrap();
    assert!(problems.len() == 2 && problems.iter().all(|problem| problem.is_repaired), "{problems:?}");
    assert!(backups.store.check_keys().await.unwrap().is_empty() && copy("keys", &other).exists());

    backups.open(&other, Options::default()).await.unwrap().remove_key(&backups.key.name()).await.unwrap();
    assert_matches!(backups.store.check_own_key().await, Err(Error::WrongKey { .. }));
    assert_eq!(backups.store.keys().await.unwrap(), [other.name()]);
}

#[tokio::test]
async fn a_pack_that_cannot_be_read_is_damage_until_it_is_repaired() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(128 << 20));
    volume.write(0..4);
    let (first, _) = backups.create(&mut volume).await;
    let (pack, aside) = (backups.packs().remove(0), backups.path("aside"));
    fs::rename(&pack, &aside).unwrap();
    // Opening a link to itself fails, also for root.
    std::os::unix::fs::symlink(&pack, &pack).unwrap();
    let damage = backups.verify(Depth::Data).await.unwrap().damage;
    assert_matches!(&damage[..], [found] if matches!(found.cause, Error::Unreadable { .. }), "{damage:?}");
    assert_eq!(backups.restore(first, OnDamage::Skip).await.unwrap().1.lost.first(), Some(&(0..4 * SLOT)));
    backups.create(&mut volume).await;
    assert_eq!(backups.store.damaged(LINE).await.unwrap(), [first].into());

    fs::rename(&aside, &pack).unwrap();
    assert!(backups.verify(Depth::Lengths).await.unwrap().damage.is_empty());
    assert!(backups.store.damaged(LINE).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_lost_manifest_is_damage_and_the_parts_of_a_check_cover_each_pack_once() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(1 << 20));
    let mut made = Vec::new();
    for slot in 0..6 {
        volume.write([slot]);
        made.push(backups.create(&mut volume).await.0);
    }
    let mut bytes = 0;
    for number in 0..3 {
        bytes += backups.verify(Depth::Part { number, count: 3 }).await.unwrap().pack_bytes;
    }
    assert_eq!(bytes, backups.stored_bytes());
    backups.sweep().await;
    fs::remove_file(backups.path(&format!("l/{LINE}/b/{}", made[2]))).unwrap();
    assert_eq!(backups.verify(Depth::Lengths).await.unwrap().damage[0].backups, [made[2]]);
}

#[tokio::test]
async fn nothing_is_written_to_a_directory_that_has_lost_its_store() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(1 << 20));
    volume.write([0]);
    backups.create(&mut volume).await;
    fs::remove_dir_all(backups.directory.path()).unwrap();
    fs::create_dir(backups.directory.path()).unwrap();
    assert_matches!(backups.attempt(backups.new_id(), volume.snapshot(), false).await, Err(Error::Unmounted));
    assert_matches!(backups.store.delete(LINE, backups.new_id()).await, Err(Error::Unmounted));
    assert_matches!(backups.verify(Depth::Lengths).await, Err(Error::Unmounted));
    assert_eq!(fs::read_dir(backups.directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn files_of_other_programs_are_neither_keys_nor_lines() {
    let backups = Backups::new().await;
    fs::create_dir_all(backups.path("keys/@eaDir")).unwrap();
    fs::create_dir_all(backups.path("l").join(OsStr::from_bytes(b"caf\xe9"))).unwrap();
    for file in ["keys/.DS_Store", "keys/@eaDir/0123456789abcdef"] {
        fs::write(backups.path(file), "").unwrap();
    }
    assert_eq!(backups.store.keys().await.unwrap(), [backups.key.name()]);
    assert!(backups.store.lines().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_run_is_abandoned_by_the_age_of_its_objects_and_not_by_that_of_its_snapshot() {
    let (backups, mut volume) = (Backups::new().await, Volume::new(1 << 20));
    volume.write([0]);
    let (backup, mut failing) = (backups.new_id(), volume.snapshot());
    failing.fails_from = Some(0);
    backups.attempt(backup, failing, false).await.unwrap_err();
    backups.sweep().await;
    assert_eq!(backups.store.cancel_abandoned(LINE, |_| false).await.unwrap(), []);
    let registration = File::open(backups.path(&format!("l/{LINE}/r/{backup}"))).unwrap();
    registration.set_modified(SystemTime::now() - Duration::from_hours(8 * 24)).unwrap();
    assert_eq!(backups.store.cancel_abandoned(LINE, |_| true).await.unwrap(), []);
    assert_eq!(backups.store.cancel_abandoned(LINE, |_| false).await.unwrap(), [backup]);
}

#[tokio::test]
async fn a_listing_does_not_wait_for_the_limit_that_a_check_has_used_up() {
    let (mut backups, mut volume) = (Backups::new().await, Volume::new(1 << 20));
    volume.write([0]);
    backups.create(&mut volume).await;
    let options = Options { download: NonZeroU64::new(1), ..Options::default() };
    backups.store = Arc::new(backups.open(&backups.key, options).await.unwrap());
    // At this rate each summary would take minutes.
    for _ in 0..3 {
        let listed = tokio::time::timeout(Duration::from_secs(60), backups.store.list(LINE)).await;
        assert_eq!(listed.expect("the listing does not wait").unwrap().len(), 1);
    }
}
