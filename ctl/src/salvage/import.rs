//! `holdfast volume import`: a raw image becomes a new volume.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;

use anyhow::{Context, Result, ensure};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_encryption_keyring::WrappedKey;
use holdfast_storage_node_metadata::spec::{SIZE_BYTES_MAX, SIZE_BYTES_MIN, SIZE_UNIT_BYTES};
use holdfast_storage_node_shard::survivor::Piece;
use holdfast_types::block::REQUEST_BYTES_MAX;
use holdfast_wire_api::v1;

use super::writing;
use crate::args::{ClusterOptions, Import};
use crate::client::{self, Cluster, block_on_two_threads};
use crate::keys;

struct Image {
    file: File,
    size_bytes: u64,
    read_bytes: u64,
}

pub fn run(cluster: ClusterOptions, options: &Import) -> Result<()> {
    let image = Image::open(options).with_context(|| format!("cannot read {}", options.file.display()))?;
    block_on_two_threads(import(&client::open(cluster)?, image, options))
}

async fn import(cluster: &Cluster, mut image: Image, options: &Import) -> Result<()> {
    let mut request = v1::CreateVolumeRequest {
        name: options.name.clone(),
        size_bytes: image.size_bytes.next_multiple_of(SIZE_UNIT_BYTES).max(SIZE_BYTES_MIN),
        logical_block_bytes: options.block,
        replicas: options.replicas,
        wrapped_key: options.wrapped_key.clone().unwrap_or_default(),
        ..v1::CreateVolumeRequest::default()
    };
    WrappedKey::from_field(&request.wrapped_key).context("--wrapped-key must be what `disk export` has printed")?;
    for label in &options.label {
        let (key, value) = label.split_once('=').with_context(|| format!("the label {label:?} must be KEY=VALUE"))?;
        request.labels.insert(key.to_owned(), value.to_owned());
    }
    let mut key = None;
    if options.encrypt {
        request.wrapped_key = keys::wrap(&options.keys, &VolumeKey::generate()).await?.to_string();
        // Unwrapped as every later user will do it, so that no data is written under a key that cannot be had again.
        key = keys::unwrap_text(&options.keys, &options.name, &request.wrapped_key).await?;
    }
    let pieces = futures::stream::iter(std::iter::from_fn(|| image.next_piece().transpose()));
    let copied = writing::create_volume(cluster, request, key, pieces).await?;
    copied.print(options.format, &format!("volume {}", options.name), "")
}

impl Image {
    fn open(options: &Import) -> Result<Image> {
        let mut file = if options.file.as_os_str() == "-" {
            File::from(std::io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(&options.file)?
        };
        ensure!(!file.metadata()?.is_dir(), "it must be a file or a device");
        let mut measure = || file.seek(SeekFrom::End(0)).and_then(|bytes| file.rewind().map(|()| bytes));
        let size_bytes = match options.size {
            Some(size) => size,
            None => measure().context("its size must be given with --size")?,
        };
        ensure!((1..=SIZE_BYTES_MAX).contains(&size_bytes), "an image must have from 1 byte to 64 TiB");
        Ok(Image { file, size_bytes, read_bytes: 0 })
    }

    fn next_piece(&mut self) -> Result<Option<Piece>> {
        let offset = self.read_bytes;
        let length = u64::from(REQUEST_BYTES_MAX);
        let mut data = Vec::with_capacity(REQUEST_BYTES_MAX as usize);
        (&self.file).take(length).read_to_end(&mut data).context("failed to read the image")?;
        ensure!(
            data.len() as u64 == length.min(self.size_bytes - offset),
            "the image must have exactly {} bytes; correct --size, or check that it was sent completely",
            self.size_bytes
        );
        self.read_bytes += data.len() as u64;
        data.resize(data.len().next_multiple_of(SIZE_UNIT_BYTES as usize), 0);
        Ok((!data.is_empty()).then_some(Piece { offset, data, damaged_offsets: Vec::new() }))
    }
}
