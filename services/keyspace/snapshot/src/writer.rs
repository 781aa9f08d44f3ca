//! [`Writer`]: builds the trees from their leaves up, and gives each page away as soon as it is full.
//!
//! The first pages name the last one. So the content is written twice: once to learn its [`Layout`], and once in earnest.

use bytes::BufMut as _;
use ring::digest;

use crate::page::{BRANCH, BUCKET, FORMAT, FREE_LIST, LEAF, MAGIC, META, PART_BYTES, fnv1a};

const PAGE_BYTES: usize = 4096;
/// Two with the roots, and an empty free list.
const FIRST_PAGES: u64 = 3;

#[derive(Default)]
pub struct Writer {
    pages: Pages,
    buckets: Tree,
    bucket: Option<(String, Tree)>,
    /// There in the second pass.
    checksum: Option<digest::Context>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

#[derive(Default)]
struct Pages {
    count: u64,
    untaken: Vec<u8>,
}

/// The unfinished page of each level, from the leaf up.
#[derive(Default)]
struct Tree {
    levels: Vec<Vec<Element>>,
}

struct Element {
    key: Vec<u8>,
    /// In a leaf the value, and in a branch the number of a page.
    value: Vec<u8>,
    flags: u32,
}

impl Layout {
    /// Without the checksum.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

impl Writer {
    /// For the second pass. The default is for the first.
    pub fn new(layout: Layout) -> Writer {
        let mut writer = Writer { checksum: Some(digest::Context::new(&digest::SHA256)), ..Writer::default() };
        for number in 0..2 {
            let mut meta = Vec::new();
            [MAGIC, FORMAT, PAGE_BYTES as u32, 0].into_iter().for_each(|field| meta.put_u32_le(field));
            [layout.root, 0, 2, layout.pages, number].into_iter().for_each(|field| meta.put_u64_le(field));
            meta.put_u64_le(fnv1a(&meta));
            writer.pages.append(number, META, 0, &meta);
        }
        writer.pages.append(2, FREE_LIST, 0, &[]);
        writer
    }

    pub fn untaken_bytes(&self) -> usize {
        self.pages.untaken.len()
    }

    /// Buckets come in the order of their names, and rows in that of their keys. Without a row it only creates the bucket.
    pub fn add(&mut self, bucket: &str, row: Option<(&[u8], &[u8])>) {
        if self.bucket.as_ref().is_some_and(|(name, _)| name != bucket) {
            self.finish_bucket();
        }
        let (_, tree) = self.bucket.get_or_insert_with(|| (bucket.to_owned(), Tree::default()));
        if let Some((key, value)) = row {
            tree.push(0, Element { key: key.to_vec(), value: value.to_vec(), flags: 0 }, &mut self.pages);
        }
    }

    /// The next bytes of the file.
    pub fn take(&mut self) -> Vec<u8> {
        self.checksum.iter_mut().for_each(|checksum| checksum.update(&self.pages.untaken));
        std::mem::take(&mut self.pages.untaken)
    }

    /// Returns the layout, the last pages, and the checksum that follows them.
    pub fn finish(mut self) -> (Layout, Vec<u8>, Vec<u8>) {
        self.finish_bucket();
        let root = std::mem::take(&mut self.buckets).finish(&mut self.pages);
        let (layout, last_pages) = (Layout { root, pages: FIRST_PAGES + self.pages.count }, self.take());
        (layout, last_pages, self.checksum.map(|checksum| checksum.finish().as_ref().to_vec()).unwrap_or_default())
    }

    fn finish_bucket(&mut self) {
        if let Some((name, tree)) = self.bucket.take() {
            let value = [tree.finish(&mut self.pages).to_le_bytes(), [0; 8]].concat();
            self.buckets.push(0, Element { key: name.into_bytes(), value, flags: BUCKET }, &mut self.pages);
        }
    }
}

impl Tree {
    /// A page keeps two elements back for its successor, since bbolt expects two in every branch.
    fn push(&mut self, level: usize, element: Element, pages: &mut Pages) {
        self.levels.resize_with(self.levels.len().max(level + 1), Vec::new);
        let elements = &mut self.levels[level];
        elements.push(element);
        let bytes =
            |elements: &[Element]| elements.iter().map(|it| PART_BYTES + it.key.len() + it.value.len()).sum::<usize>();
        if elements.len() >= 4 && PART_BYTES + bytes(&elements[..elements.len() - 1]) > PAGE_BYTES {
            let full: Vec<Element> = elements.drain(..elements.len() - 2).collect();
            self.push_page(level, full, pages);
        }
    }

    /// Returns the root.
    fn finish(mut self, pages: &mut Pages) -> u64 {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            let elements = std::mem::take(&mut self.levels[level]);
            self.push_page(level, elements, pages);
            level += 1;
        }
        pages.append_node(level, &self.levels.pop().unwrap_or_default())
    }

    fn push_page(&mut self, level: usize, mut elements: Vec<Element>, pages: &mut Pages) {
        let value = pages.append_node(level, &elements).to_le_bytes().to_vec();
        self.push(level + 1, Element { key: elements.swap_remove(0).key, value, flags: 0 }, pages);
    }
}

impl Pages {
    /// Returns its number.
    fn append_node(&mut self, level: usize, elements: &[Element]) -> u64 {
        let (mut body, mut data) = (Vec::new(), Vec::new());
        for (place, Element { key, value, flags }) in elements.iter().enumerate() {
            let distance = ((elements.len() - place) * PART_BYTES + data.len()) as u32;
            data.put_slice(key);
            if level == 0 {
                [*flags, distance, key.len() as u32, value.len() as u32]
                    .into_iter()
                    .for_each(|field| body.put_u32_le(field));
                data.put_slice(value);
            } else {
                [distance, key.len() as u32].into_iter().for_each(|field| body.put_u32_le(field));
                body.put_slice(value);
            }
        }
        let number = FIRST_PAGES + self.count;
        self.count +=
            self.append(number, if level == 0 { LEAF } else { BRANCH }, elements.len() as u16, &[body, data].concat());
        number
    }

    /// Returns how many pages it takes.
    fn append(&mut self, number: u64, kind: u16, elements: u16, body: &[u8]) -> u64 {
        let (start, pages) = (self.untaken.len(), (PART_BYTES + body.len()).div_ceil(PAGE_BYTES));
        self.untaken.put_u64_le(number);
        self.untaken.put_u16_le(kind);
        self.untaken.put_u16_le(elements);
        self.untaken.put_u32_le(pages as u32 - 1);
        self.untaken.put_slice(body);
        self.untaken.resize(start + pages * PAGE_BYTES, 0);
        pages as u64
    }
}
