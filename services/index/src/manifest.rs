//! [`Committed`]: the tree that an opening finds, and how it is replaced in one atomic write. All calls block.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use holdfast_service_journal::{BLOCK_BYTES, Header, Position, RING_OFFSET};
use prost::Message as _;

use crate::area::{Area, Areas};
use crate::device::{Device, read_extents, wait};
use crate::error::Error;
use crate::extent_set::ExtentSet;
use crate::format::{Extent, Manifest, Pointer, Root, StoredFile, StoredLevel, StoredRun, decode};
use crate::redb_tree::RedbTree;
use crate::sorted_file::{Run, SortedFile};
use crate::tree::{Conversion, Level, Tree};

/// The length and the checksum of the root.
const ROOT_PREFIX_BYTES: u64 = 16;
const ROOT_BYTES_MAX: u64 = RING_OFFSET - BLOCK_BYTES - ROOT_PREFIX_BYTES;

pub(crate) struct Committed {
    pub header: Header,
    pub tree: Arc<Tree>,
    /// `None` in format 1.
    manifest: Option<Arc<Area>>,
}

impl Committed {
    pub fn read(areas: &mut Areas, header: Header) -> Result<Committed, Error> {
        let mut tree = Tree::default();
        if !header.has_root {
            if header.redb_bytes > 0 {
                let source = Arc::new(RedbTree::open(areas, &header, None)?);
                tree.position = source.position;
                tree.conversion = Some(Conversion { source, copy: Level::default() });
            }
            return Ok(Committed { header, tree: Arc::new(tree), manifest: None });
        }
        let root = read_root(&*areas.device)?;
        let area = areas.adopt(root.extents)?;
        let manifest: Manifest = decode(root.manifest.verify(&area.read(0..root.manifest.length)?)?)?;
        tree.position = Position { offset: manifest.journal_offset, checksum: manifest.journal_checksum };
        tree.levels = manifest.levels.into_iter().map(|level| adopt_level(areas, level)).collect::<Result<_, _>>()?;
        if let Some(copy) = manifest.redb_copy {
            let source = Arc::new(RedbTree::open(areas, &header, Some(manifest.redb_extents))?);
            tree.conversion = Some(Conversion { source, copy: adopt_level(areas, copy)? });
        }
        areas.adopt(manifest.unused_extents)?;
        Ok(Committed { header, tree: Arc::new(tree), manifest: Some(area) })
    }

    pub fn manifest_bytes(&self) -> u64 {
        self.manifest.as_ref().map_or(0, |area| area.bytes())
    }

    pub fn area_ids(&self) -> HashSet<u64> {
        let mut ids = self.tree.area_ids();
        ids.extend(self.manifest.as_ref().map(|area| area.id));
        ids
    }

    /// The files of the tree are durable. Those of the former one are referred to until this one is.
    pub fn replace(&mut self, areas: &mut Areas, tree: Tree) -> Result<(), Error> {
        let unused: ExtentSet = areas.other_than(&tree.area_ids()).flat_map(|area| area.extents()).collect();
        let manifest = Manifest {
            journal_offset: tree.position.offset,
            journal_checksum: tree.position.checksum,
            levels: tree.levels.iter().map(stored_level).collect(),
            unused_extents: unused.extents().collect(),
            redb_copy: tree.conversion.as_ref().map(|conversion| stored_level(&conversion.copy)),
            redb_extents: tree.conversion.iter().flat_map(|conversion| conversion.source.area().extents()).collect(),
        };
        let bytes = manifest.encode_to_vec();
        let pointer = Pointer::to(&bytes, 0);
        let area = areas.write(bytes)?;
        let redb_bytes = if tree.conversion.is_some() { self.header.redb_bytes } else { 0 };
        let header = Header { has_root: true, redb_bytes, ..self.header };
        write_root(&*areas.device, &header, &Root { manifest: pointer, extents: area.extents() })?;
        *self = Committed { header, tree: Arc::new(tree), manifest: Some(area) };
        Ok(())
    }
}

fn read_root(device: &dyn Device) -> Result<Root, Error> {
    let read = |bytes: u64| {
        read_extents(device, &[Extent { offset: BLOCK_BYTES, length: bytes.next_multiple_of(BLOCK_BYTES) }])
    };
    let mut bytes = read(ROOT_PREFIX_BYTES)?;
    let pointer = Pointer { length: bytes.get_u64_le(), checksum: bytes.get_u64_le(), ..Pointer::default() };
    if pointer.length > ROOT_BYTES_MAX {
        return Err(Error::Damaged);
    }
    if pointer.length > bytes.len() as u64 {
        bytes = read(ROOT_PREFIX_BYTES + pointer.length)?.slice(ROOT_PREFIX_BYTES as usize..);
    }
    decode(pointer.verify(&bytes[..pointer.length as usize])?)
}

fn write_root(device: &dyn Device, header: &Header, root: &Root) -> Result<(), Error> {
    let root = root.encode_to_vec();
    let pointer = Pointer::to(&root, 0);
    assert!(pointer.length <= ROOT_BYTES_MAX, "the root has room for 80,000 extents of the manifest");
    let mut bytes = header.encode().to_vec();
    bytes.put_u64_le(pointer.length);
    bytes.put_u64_le(pointer.checksum);
    bytes.put_slice(&root);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES as usize), 0);
    Ok(wait(device.write(0, bytes.into()))?)
}

fn stored_level(level: &Level) -> StoredLevel {
    let stored_file =
        |file: &Arc<SortedFile>| StoredFile { summary: file.summary.clone(), extents: file.area.extents() };
    let stored_run = |run: &Run| StoredRun { files: run.files.iter().map(stored_file).collect() };
    StoredLevel {
        run: stored_run(&level.run),
        next_key: level.next_key.clone(),
        inputs: level.inputs.iter().map(stored_run).collect(),
    }
}

fn adopt_level(areas: &mut Areas, level: StoredLevel) -> Result<Level, Error> {
    let run = adopt_run(areas, level.run)?;
    let inputs = level.inputs.into_iter().map(|run| adopt_run(areas, run)).collect::<Result<_, _>>()?;
    Ok(Level { run, next_key: level.next_key, inputs })
}

fn adopt_run(areas: &mut Areas, run: StoredRun) -> Result<Run, Error> {
    let adopt = |file: StoredFile| Ok(Arc::new(SortedFile { summary: file.summary, area: areas.adopt(file.extents)? }));
    Ok(Run { files: run.files.into_iter().map(adopt).collect::<Result<_, Error>>()? })
}
