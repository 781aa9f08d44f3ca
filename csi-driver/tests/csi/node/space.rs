//! Staged volumes on a full disk, and their trims.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Instant;

use holdfast_testkit_cluster::{WAIT_TIMEOUT, wait_for};

use super::{Code, Mode, POLL_INTERVAL, World, block, code, file_system, run, text};

fn write_synced(path: &Path, mebibytes: usize) -> io::Result<()> {
    let mut file = File::create(path)?;
    for _ in 0..mebibytes {
        file.write_all(&vec![7; 1 << 20])?;
        file.sync_data()?;
    }
    Ok(())
}

#[tokio::test]
async fn a_file_system_waits_for_space_and_is_trimmed_and_a_raw_device_fails_needs_root_needs_fuse() {
    let world = World::with_disks("1", "256MiB").await;
    world.cli(&["volume", "create", "fs", "--size", "64Mi", "--replicas", "1", "--block", "4096"]);
    world.cli(&["volume", "create", "raw", "--size", "180Mi", "--replicas", "1", "--block", "4096"]);
    let mut volume = world.attached("fs").await;
    volume.volume_context.insert("trimEvery".into(), "1s".into());
    volume.stage(&file_system("ext4", Mode::SingleNodeWriter)).await.unwrap();
    let raw = world.attached("raw").await;
    raw.stage(&block()).await.unwrap();
    let device = raw.publish("pod", &block(), false).await.unwrap();
    write_synced(&device, 180).unwrap_err();

    let large = volume.staging().join("large");
    let writer = std::thread::spawn(move || write_synced(&large, 24).map(|()| large));
    let until = Instant::now() + WAIT_TIMEOUT;
    while volume.health().await != ["NoSpace"] || code(volume.unstage().await) != Code::Unavailable {
        assert!(Instant::now() < until && !writer.is_finished());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    run(Path::new("blkdiscard"), &[&text(&device)]);
    let large = writer.join().unwrap().unwrap();

    let has_file = |expected: bool| {
        let usage = world.cluster.json(&["volume", "usage", "fs", "--json"])?;
        anyhow::ensure!((usage["volume"]["allocatedBytes"].as_u64() >= Some(16 << 20)) == expected, "{usage}");
        Ok(())
    };
    wait_for("the file takes space", || has_file(true)).unwrap();
    let content = run(Path::new("dd"), &[&format!("if={}", text(&large)), "bs=1M", "iflag=direct"]);
    assert!(content.into_bytes() == vec![7; 24 << 20]);
    fs::remove_file(large).unwrap();
    wait_for("its space returns", || has_file(false)).unwrap();
    volume.unstage().await.unwrap();
}
