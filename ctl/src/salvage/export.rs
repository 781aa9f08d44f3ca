//! `holdfast disk export`: one replica on a disk that no node has open becomes a raw image.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_encryption_cipher::Cipher;
use holdfast_storage_node_disk::file::FileDevice;
use holdfast_storage_node_shard::StoppedDisk;
use holdfast_storage_node_shard::survivor::Survivor;
use holdfast_wire_api::labels::{RESTORE_LABEL, SALVAGED_LABEL};

use super::pieces::{Copied, Source};
use crate::args::Export;
use crate::output::print_error;
use crate::{filling, keys, progress};

pub async fn run(options: &Export) -> Result<()> {
    let source = Source::parse(&options.source)?;
    let path = || options.device.display().to_string();
    let parts = FileDevice::open_read_only(&options.device)?.parts().with_context(path)?;
    let (mut disk, mut survivor) = find(&parts, source).with_context(path)?;
    let wrapped_key = wrapped_key(&survivor).filter(|_| !options.ciphertext).unwrap_or_default();
    let key = keys::unwrap_text(&options.keys, source.volume, wrapped_key).await;
    let key = key.context("without --ciphertext, the image is decrypted")?;
    let cipher = key.map(|key| Cipher::new(key, survivor.logical_block_bytes));
    source.announce(&path(), survivor.index.0, survivor.is_complete);
    if survivor.description.as_ref().is_some_and(|description| description.labels.contains_key(RESTORE_LABEL)) {
        print_error("warning: the volume was still being filled, so its content is not complete");
    }

    let size_bytes = survivor.size_bytes;
    let done_bytes = AtomicU64::new(0);
    let mut blocks = disk.blocks(survivor.volume);
    let fill = async |file: File| {
        let mut copied = Copied::default();
        while let Some(mut piece) = survivor.next_piece(&mut blocks).await? {
            if let Some(cipher) = &cipher {
                cipher.decrypt(piece.offset, &mut piece.data);
            }
            for range in copied.add(&piece) {
                let offset = piece.offset + range.start as u64;
                file.write_all_at(&piece.data[range], offset).context("failed to write the image")?;
            }
            done_bytes.store(piece.offset, Ordering::Relaxed);
            // Nothing else here lets the progress be drawn.
            tokio::task::yield_now().await;
        }
        anyhow::Ok(copied)
    };
    let writing = filling::create_file(&options.to, size_bytes, fill);
    let copied = progress::show("copying", &done_bytes, size_bytes, writing).await?;
    let next = format!("make a volume of it with: {}", import_command(options, &survivor));
    copied.print(options.format, &options.to.display().to_string(), &next)
}

/// A device has two replicas of a volume while that moves between its shards. The one with the later log is taken.
fn find<'a>(parts: &'a [FileDevice], source: Source<'_>) -> Result<(StoppedDisk<'a>, Survivor)> {
    let mut best: Option<(StoppedDisk<'a>, Survivor)> = None;
    let mut named = None;
    let mut refusal = None;
    let mut others = Vec::new();
    for (part, number) in parts.iter().zip(1..) {
        let disk = match StoppedDisk::open(part) {
            Err(error) if parts.len() > 1 => {
                print_error(&format!("warning: part {number} of the device is left out: {error}"));
                continue;
            }
            opened => opened?,
        };
        let mut found = None;
        for (id, name) in disk.volumes() {
            if id.to_string() != source.volume && name.as_deref() != Some(source.volume) {
                others.push(name.unwrap_or_else(|| format!("{id} (unreadable)")));
                continue;
            }
            let first = *named.get_or_insert(id);
            ensure!(first == id, "two volumes have this name; give the identifier of one: {first} or {id}");
            found = Some(disk.survivor(id, source.snapshot));
        }
        let rank = |survivor: &Survivor| (survivor.last.term, survivor.last.index);
        match found {
            Some(Ok(survivor)) if best.as_ref().is_none_or(|(_, best)| rank(best) < rank(&survivor)) => {
                best = Some((disk, survivor));
            }
            Some(Err(error)) => refusal = Some(anyhow!(error)),
            Some(Ok(_)) | None => {}
        }
    }
    let unknown = || anyhow!("the disk has no replica of volume {}; it has: {others:?}", source.volume);
    best.ok_or_else(|| refusal.unwrap_or_else(unknown))
}

fn wrapped_key(survivor: &Survivor) -> Option<&str> {
    Some(survivor.description.as_ref()?.key.as_ref()?.as_str())
}

/// The command that gives the new volume the properties of the former one.
fn import_command(options: &Export, survivor: &Survivor) -> String {
    let file = quoted(&options.to.display().to_string());
    let mut words = vec![format!("holdfast volume import NEW {file} --block {}", survivor.logical_block_bytes)];
    let labels = survivor.description.iter().flat_map(|description| &description.labels);
    for (key, value) in labels.filter(|(key, _)| ![RESTORE_LABEL, SALVAGED_LABEL].contains(&key.as_str())) {
        words.push(format!("--label {}", quoted(&format!("{key}={value}"))));
    }
    match wrapped_key(survivor) {
        Some(key) if options.ciphertext => words.push(format!("--wrapped-key {}", quoted(key))),
        Some(_) => words.push("--encrypt --wrapping-key FILE".to_owned()),
        None => {}
    }
    words.join(" ")
}

/// One word for a shell.
fn quoted(word: &str) -> String {
    if word.chars().all(|letter| letter.is_ascii_alphanumeric() || "+,-./:=@_".contains(letter)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
