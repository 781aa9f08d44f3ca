//! A store with the backups of claims, which two clusters share.

use std::fs;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_backup_format::{Claim, Summary};
use holdfast_backup_mover::{BackupStore, Error, Location, Options, Ranges, Run, Snapshot};
use holdfast_backup_repository::BackupId;
use holdfast_encryption_cipher::UserKey;
use holdfast_types::id::VolumeId;

use super::{MIB, Store};
use crate::refusals::refused;

/// The snapshot of a volume that was never written.
struct Zeroes;

impl Snapshot for Zeroes {
    fn has_base(&self, _: &str) -> bool {
        false
    }

    async fn list(&self, _: Option<&str>, _: u64) -> Result<Ranges, Error> {
        Ok(Ranges { ranges: Vec::new(), next_offset: None })
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, Error> {
        Ok(vec![0; (range.end - range.start) as usize].into())
    }
}

/// Backs up the claim `shop/data` as the mover of a cluster does. A higher `number` is another volume at a later time.
async fn back_up(store: &Store, cluster_id: &str, number: u8) -> String {
    let key = UserKey::parse(&fs::read(store.home.path().join("key")).expect("the key")).expect("a key");
    let location = Location::Directory(store.home.path().join("my backups"));
    let opened = Arc::new(BackupStore::open(&location, &key, Options::default()).await.expect("the store"));
    let (line, unix_ms) = (VolumeId::from_bytes([number; 16]).expect("it is not zero"), u64::from(number) * 1000);
    let claim =
        Claim { cluster_id: cluster_id.into(), namespace: "shop".into(), name: "data".into(), ..Claim::default() };
    let summary = Summary {
        volume_id: line,
        volume_name: "pvc".into(),
        snapshot_id: "snapshot".into(),
        snapshot_unix_ms: unix_ms,
        size_bytes: MIB as u64,
        logical_block_bytes: 4096,
        replicas: 3,
        labels: Default::default(),
        encrypted: false,
        claim: Some(claim),
    };
    let backup = BackupId::after(None, unix_ms, 0);
    let run = Run {
        line,
        backup,
        parent: None,
        is_resumed: false,
        summary,
        snapshot: Arc::new(Zeroes),
        read_limit: None,
        done_bytes: Arc::default(),
    };
    holdfast_backup_mover::back_up(&opened, run).await.expect("a backup");
    backup.to_string()
}

#[tokio::test]
async fn the_cluster_of_a_backup_is_listed_and_must_be_chosen_to_restore_a_namespace() {
    let store = Store::in_directory();
    let (production, staging) = (back_up(&store, "production", 1).await, back_up(&store, "staging", 2).await);
    let listed = store.json(None, &["list"]);
    assert!(listed[0]["cluster"] == "production" && listed[1]["cluster"] == "staging", "{listed:#}");
    assert!(String::from_utf8_lossy(&store.run(None, &["list"]).stdout).contains("staging"));

    let all = ["restore", "--all", "--namespace", "shop", "--store-name", "shared"];
    refused(&store.run(None, &all), "--from-cluster");
    let chosen = store.run(None, &[&all[..], &["--from-cluster", "prod"]].concat());
    let objects = String::from_utf8_lossy(&chosen.stdout);
    assert!(objects.contains(&production) && !objects.contains(&staging), "{chosen:?}");
    let excepted = store.run(None, &[&all[..], &["--from-cluster", "prod", "--except", "data"]].concat());
    assert!(String::from_utf8_lossy(&excepted.stdout).contains(r#""items": []"#), "{excepted:?}");
}
