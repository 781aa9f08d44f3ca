//! Shares that this host may not use any more.

use std::fs;
use std::net::SocketAddr;

use holdfast_csi_driver::csi::VolumeCapability;
use holdfast_csi_driver::csi::volume_capability::access_mode::Mode;
use holdfast_csi_driver::csi::volume_capability::{AccessMode, AccessType, MountVolume};
use holdfast_service_names::{SHARE_POOL, server_address};
use holdfast_wire_api::{calls, v1};

use super::{NODE_NAME, Volume, World};

/// Kubelet repeats the request with the epoch that it knows, and reads the directory before each attempt.
#[tokio::test]
async fn staging_with_an_ended_epoch_leaves_no_failed_mount_needs_root_needs_fuse() {
    let world = World::with_options("1", &["--disk-size", "512MiB", "--sparse", "--serve", "share"]);
    world.cli(&["share", "create", "files", "--size", "64Mi", "--replicas", "1"]);
    // This returns once a server serves the share.
    let first = world.cluster.dir().join("first");
    fs::create_dir(&first).unwrap();
    world.cli(&["attach", "files", "--share", first.to_str().unwrap(), "--agent", NODE_NAME]);
    world.cli(&["detach", "files", "--agent", NODE_NAME]);
    let share = calls::volume(&world.client, "files").await.unwrap().unwrap();
    let api = server_address(SHARE_POOL, &share.attached_to).expect("a server holds the share");
    let server = &api.to_string();
    let admit = async || {
        let request = v1::AdmitRequest { volume_id: share.volume_id.clone(), host: NODE_NAME.into(), read_only: false };
        world.client.admit(server, request).await.unwrap();
        let epoch = world.client.with_hosts(share.clone()).await.holders()[0].epoch;
        let grant = [
            ("shareId".to_owned(), share.volume_id.clone()),
            ("epoch".to_owned(), epoch.to_string()),
            ("servers".to_owned(), SocketAddr::new(api.ip(), api.port() + 1).to_string()),
        ];
        (Volume { world: &world, name: share.name.clone(), grant: grant.into(), volume_context: [].into() }, epoch)
    };
    let capability = VolumeCapability {
        access_mode: Some(AccessMode { mode: Mode::MultiNodeMultiWriter.into() }),
        access_type: Some(AccessType::Mount(MountVolume::default())),
    };

    let (fenced, epoch) = admit().await;
    world.client.revoke(server, &share.volume_id, epoch).await.unwrap();
    let staging = fenced.staging();
    fenced.stage(&capability).await.unwrap_err();
    assert_eq!(fs::read_dir(&staging).unwrap().count(), 0);

    let (admitted, _) = admit().await;
    admitted.stage(&capability).await.unwrap();
    fs::write(staging.join("file"), "text").unwrap();
    admitted.unstage().await.unwrap();
}
