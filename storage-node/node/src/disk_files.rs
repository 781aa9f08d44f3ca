//! Extends the files that are disks. The next start of the node uses the new space.

use std::fs::OpenOptions;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_storage_node_disk::file::reserve;
use holdfast_types::units::format_size;

use crate::config::Config;

/// Stays free for the records of the node.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// Returns a sentence for each file that cannot grow now.
pub(crate) fn grow(config: &Config) -> Vec<String> {
    let Some(bytes) = config.grow_to_bytes else { return Vec::new() };
    let failure = |path: &Path| {
        let error = grow_file(path, bytes).err()?;
        Some(format!("{} cannot grow to {}: {error:#}", path.display(), format_size(bytes)))
    };
    config.devices.iter().filter_map(|path| failure(path)).collect()
}

fn grow_file(path: &Path, bytes: u64) -> Result<()> {
    let Some(metadata) = path.metadata().ok().filter(|it| it.is_file() && it.len() < bytes) else { return Ok(()) };
    // A reservation that fails keeps what it has got, and would leave the file system full.
    let file_system = rustix::fs::statvfs(path)?;
    let free_bytes = file_system.f_bfree * file_system.f_frsize;
    let needed_bytes = bytes.saturating_sub(metadata.blocks() * 512);
    ensure!(needed_bytes <= free_bytes.saturating_sub(FREE_BYTES_MIN), "its file system has too little free space");
    let file = OpenOptions::new().write(true).open(path)?;
    reserve(&file, bytes)?;
    Ok(file.sync_all()?)
}
