//! [`Reader`]: verifies a snapshot, and walks its buckets.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::Buf as _;
use ring::digest;

use crate::page::{BRANCH, BUCKET, FORMAT, LEAF, MAGIC, META_CHECKED_BYTES, PART_BYTES, fnv1a};

const CHECKSUM_BYTES: u64 = 32;
/// Far more than a tree of that format has.
const DEPTH_MAX: usize = 32;
const NODE_BYTES_MAX: u64 = 256 << 20;

pub struct Reader {
    file: File,
    bytes: u64,
    page_bytes: u64,
    root: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a snapshot of etcd; make one with: etcdctl snapshot save FILE")]
    Foreign,
    #[error(
        "it does not end with a checksum, so it is cut or a copy of etcd's database; make one with: etcdctl snapshot save FILE"
    )]
    NoChecksum,
    #[error("it is damaged: its checksum differs; save or copy the snapshot again")]
    Checksum,
    #[error("it is damaged: its pages are not a tree; save the snapshot again")]
    Pages,
}

/// Gets the flags, the key and the value of an element of a leaf, and returns whether to go on.
type Visit<'a> = &'a mut dyn FnMut(u32, &[u8], &[u8]) -> Result<bool, ReadError>;

impl Reader {
    /// Reads the whole file, for its checksum.
    pub fn open(file: File) -> Result<Reader, ReadError> {
        let length = file.metadata()?.len();
        let (_, page_bytes, _) = read_meta(&file, 0).ok_or(ReadError::Foreign)?;
        if length % page_bytes != CHECKSUM_BYTES {
            return Err(ReadError::NoChecksum);
        }
        let (bytes, mut checksum, mut buffer) =
            (length - CHECKSUM_BYTES, digest::Context::new(&digest::SHA256), vec![0; 1 << 20]);
        for offset in (0..bytes).step_by(buffer.len()) {
            buffer.truncate((bytes - offset).min(1 << 20) as usize);
            file.read_exact_at(&mut buffer, offset)?;
            checksum.update(&buffer);
        }
        let mut stated = [0; CHECKSUM_BYTES as usize];
        file.read_exact_at(&mut stated, bytes)?;
        if checksum.finish().as_ref() != stated {
            return Err(ReadError::Checksum);
        }
        let (.., root) = read_meta(&file, 0).max(read_meta(&file, page_bytes)).ok_or(ReadError::Foreign)?;
        Ok(Reader { file, bytes, page_bytes, root })
    }

    /// Visits the bucket, the key and the value of every row, for as long as `visit` returns true.
    pub fn rows(&self, mut visit: impl FnMut(&[u8], &[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        let (mut unvisited_bytes, mut unvisited_by_buckets) = (self.bytes, self.bytes);
        let root = self.read_node(self.root, &mut unvisited_bytes)?;
        self.walk(&root, 0, &mut unvisited_bytes, &mut |flags, bucket, value| {
            let (mut head, inline) =
                value.split_at_checked(PART_BYTES).filter(|_| flags == BUCKET).ok_or(ReadError::Pages)?;
            let node = match head.get_u64_le() {
                0 => inline.to_vec(),
                page => self.read_node(page, &mut unvisited_by_buckets)?,
            };
            self.walk(&node, 0, &mut unvisited_by_buckets, &mut |flags, key, value| {
                Ok(flags == BUCKET || visit(bucket, key, value))
            })
        })
        .map(drop)
    }

    /// `unvisited_bytes` ends a walk that reaches pages again and again.
    fn walk(&self, node: &[u8], depth: usize, unvisited_bytes: &mut u64, visit: Visit<'_>) -> Result<bool, ReadError> {
        let mut head = node.get(8..PART_BYTES).filter(|_| depth < DEPTH_MAX).ok_or(ReadError::Pages)?;
        let (kind, elements) = (head.get_u16_le(), usize::from(head.get_u16_le()));
        for place in (1..=elements).map(|number| number * PART_BYTES) {
            let mut element = node.get(place..place + PART_BYTES).ok_or(ReadError::Pages)?;
            let goes_on = match kind {
                LEAF => {
                    let [flags, distance, key_bytes, value_bytes] =
                        std::array::from_fn(|_| element.get_u32_le() as usize);
                    let row = node
                        .get(place + distance..place + distance + key_bytes + value_bytes)
                        .ok_or(ReadError::Pages)?;
                    visit(flags as u32, &row[..key_bytes], &row[key_bytes..])?
                }
                BRANCH => {
                    let child = self.read_node((&element[8..]).get_u64_le(), unvisited_bytes)?;
                    self.walk(&child, depth + 1, unvisited_bytes, visit)?
                }
                _ => return Err(ReadError::Pages),
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn read_node(&self, page: u64, unvisited_bytes: &mut u64) -> Result<Vec<u8>, ReadError> {
        let offset = page.checked_mul(self.page_bytes).filter(|offset| *offset < self.bytes).ok_or(ReadError::Pages)?;
        let mut head = [0; PART_BYTES];
        self.file.read_exact_at(&mut head, offset)?;
        let length = (1 + u64::from((&head[12..]).get_u32_le())) * self.page_bytes;
        if length > NODE_BYTES_MAX.min(self.bytes - offset).min(*unvisited_bytes) {
            return Err(ReadError::Pages);
        }
        *unvisited_bytes -= length;
        let mut node = vec![0; length as usize];
        self.file.read_exact_at(&mut node, offset)?;
        Ok(node)
    }
}

/// The transaction, the length of a page, and the root.
fn read_meta(file: &File, offset: u64) -> Option<(u64, u64, u64)> {
    let mut bytes = [0; META_CHECKED_BYTES + 8];
    file.read_exact_at(&mut bytes, offset + PART_BYTES as u64).ok()?;
    let mut fields = &bytes[..];
    let [magic, format, page_bytes, _] = std::array::from_fn(|_| fields.get_u32_le());
    let [root, _, _, _, transaction, checksum] = std::array::from_fn(|_| fields.get_u64_le());
    let is_valid = (magic, format, checksum) == (MAGIC, FORMAT, fnv1a(&bytes[..META_CHECKED_BYTES]));
    (is_valid && (512..=1 << 20).contains(&page_bytes)).then_some((transaction, page_bytes.into(), root))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write as _;

    use super::*;
    use crate::writer::Writer;

    type Row = (Vec<u8>, Vec<u8>);

    fn written(rows: &[Row]) -> Vec<u8> {
        let write = |mut writer: Writer| {
            writer.add("empty", None);
            rows.iter().for_each(|(key, value)| writer.add("key", Some((key, value))));
            writer.finish()
        };
        let (layout, ..) = write(Writer::default());
        let (second_layout, pages, checksum) = write(Writer::new(layout));
        assert_eq!((second_layout, pages.len() as u64), (layout, layout.bytes()));
        [pages, checksum].concat()
    }

    fn read(bytes: &[u8]) -> Result<Vec<Row>, ReadError> {
        let (mut file, mut rows) = (tempfile::tempfile()?, Vec::new());
        file.write_all(bytes)?;
        Reader::open(file)?.rows(|_, key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            true
        })?;
        Ok(rows)
    }

    fn rows(count: usize) -> Vec<Row> {
        (0..count).map(|number| (format!("{number:0200}").into(), vec![7; number * 37 % 9000])).collect()
    }

    #[test]
    fn trees_of_one_to_four_levels_are_read_as_they_were_written() {
        for count in [0, 1, 4, 5, 60, 1500] {
            assert!(read(&written(&rows(count))).unwrap() == rows(count), "{count} rows");
        }
    }

    #[test]
    fn a_file_that_is_cut_changed_or_something_else_is_refused_by_name() {
        let mut bytes = written(&rows(20));
        assert_matches!(read(&bytes[..bytes.len() - 32]), Err(ReadError::NoChecksum));
        assert_matches!(read(b"apiVersion: v1\n"), Err(ReadError::Foreign));
        bytes[20_000] ^= 1;
        assert_matches!(read(&bytes), Err(ReadError::Checksum));
    }

    #[test]
    fn damaged_pages_with_a_matching_checksum_neither_panic_nor_hang() {
        let intact = written(&rows(30));
        let (mut refusals, pages) = (0, &intact[..intact.len() - 32]);
        for offset in (3 * 4096..pages.len()).step_by(4096).flat_map(|page| page + 8..page + 32) {
            let mut bytes = pages.to_vec();
            bytes[offset] = bytes[offset].wrapping_add(0x81);
            bytes.extend(digest::digest(&digest::SHA256, &bytes).as_ref());
            refusals += usize::from(matches!(read(&bytes), Err(ReadError::Pages)));
        }
        assert!(refusals > 100, "{refusals}");
    }
}
