//! Tests the invariants of an index in one view. Its memory grows with the buckets and uploads, and not with the objects.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_service_journal::Rows;
use holdfast_service_journal::row_key::{Decode, Encode, Span};
use holdfast_service_names::s3::SEGMENT_BYTES;
use serde::de::DeserializeOwned;
use twox_hash::XxHash3_64;

use crate::bodies::{SLICE_BYTES, size_of, weights};
use crate::error::Result;
use crate::origin::Caller;
use crate::rows::{
    BODIES, BUCKETS, CURRENT, CURRENT_SUMMARIES, DEAD, FORMER, FREE, GRANTED, NAMESPACES, OWNERS, PARTS, SEGMENTS,
    SESSIONS, SLICES, SPARSE, TRASH, Table, UPLOADS,
};
use crate::segments::List;
use crate::store::{Context, Store};
use crate::stored::{Content, Item, Segment, SegmentId, Usage, Version};

const PROBLEMS_MAX: usize = 1000;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub problems: Vec<String>,
    /// With older versions.
    pub objects: u64,
    pub live_bytes: u64,
    pub used_segments: u64,
    pub segments: u64,
    pub trash: u64,
}

/// A multiset that can only be compared.
#[derive(Default, PartialEq, Eq)]
struct Tally(u64, u64);

struct Check<'a> {
    store: &'a Store<'a>,
    report: Report,
    named_bodies: Tally,
    named_parts: Tally,
    /// By the identifier of the bucket.
    usage: BTreeMap<u64, Usage>,
    deleted_buckets: BTreeSet<u64>,
}

/// # Errors
/// A row cannot be read.
pub fn check(rows: &dyn Rows) -> Result<Report> {
    let store = &Store::open(rows, Context::default(), &Caller::Server, None)?;
    let (named_bodies, named_parts, usage, deleted_buckets) = Default::default();
    let mut check = Check { store, report: Report::default(), named_bodies, named_parts, usage, deleted_buckets };
    check.owners()?;
    check.buckets()?;
    check.bodies()?;
    check.slices()?;
    check.segments()?;
    let index_bytes = store.count_bytes()?;
    check.expect(index_bytes == store.state.index_bytes, || {
        format!("the index has {index_bytes} bytes, not as counted")
    });
    Ok(check.report)
}

impl Report {
    pub fn add_problem(&mut self, problem: String) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        }
    }
}

impl Tally {
    fn add(&mut self, member: &impl Encode) {
        *self = Tally(self.0 + 1, self.1.wrapping_add(XxHash3_64::oneshot(&member.to_bytes())));
    }
}

impl Check<'_> {
    /// Everything that may have content.
    fn owners(&mut self) -> Result<()> {
        let mut trash_bytes = 0;
        self.each(TRASH, |check, _, trash| {
            trash_bytes += trash.bytes;
            check.report.trash += 1;
            match trash.item {
                Item::Content(content) => _ = check.content(content, false)?,
                Item::Bucket(id) => _ = check.deleted_buckets.insert(id),
            }
            Ok(())
        })?;
        let counted_bytes = self.store.extension.as_ref().map_or(0, |extension| extension.trash_bytes);
        self.expect(trash_bytes == counted_bytes, || format!("the trash has {trash_bytes} bytes, not as counted"));
        self.each(CURRENT, |check, (bucket, key), version| {
            check.expect(version.object.is_some() && version.head.replaced.is_none(), || {
                format!("{key:?} is not current")
            });
            check.version(bucket, &key, &version)
        })?;
        let mut last = None;
        self.each(FORMER, |check, (bucket, key, _), version| {
            let is_first = last.replace((bucket, key.clone())).is_none_or(|last| (last.0, &last.1) != (bucket, &key));
            let is_newest = is_first && check.store.get(CURRENT_SUMMARIES, &(bucket, &key))?.is_none();
            let is_in_place = is_newest == version.head.replaced.is_none() && !(is_newest && version.object.is_some());
            // The versions of a deleted bucket go in any order.
            let is_deleted = check.deleted_buckets.contains(&bucket);
            check.expect(is_in_place || is_deleted, || {
                format!("the versions of {key:?} do not agree on the newest one")
            });
            check.version(bucket, &key, &version)
        })?;
        self.each(UPLOADS, |check, (bucket, key, id), upload| {
            let size = check.content(Content::Parts(id), false)?;
            check.expect(size == Some(upload.bytes), || format!("an upload of {key:?} lacks data"));
            check.usage.entry(bucket).or_default().bytes += upload.bytes;
            Ok(())
        })
    }

    fn version(&mut self, bucket: u64, key: &str, version: &Version) -> Result<()> {
        let usage = self.usage.entry(bucket).or_default();
        let Some(object) = &version.object else { return Ok(()) };
        *usage = Usage { bytes: usage.bytes + object.size, objects: usage.objects + 1 };
        self.report.objects += 1;
        let size = self.content(object.content, true)?;
        self.expect(size == Some(object.size), || format!("version {} of {key:?} lacks data", version.head.id()));
        Ok(())
    }

    /// Counts it as owned, and returns its size. `None`: something of it is missing, or at another offset.
    fn content(&mut self, content: Content, has_offsets: bool) -> Result<Option<u64>> {
        match content {
            Content::Empty => Ok(Some(0)),
            Content::Body(id) => {
                self.named_bodies.add(&id);
                Ok(self.store.get(BODIES, &id)?.map(|pieces| size_of(&pieces)))
            }
            Content::Parts(upload) => {
                let mut size = Some(0);
                for (row, part) in self.store.range(PARTS, &Span::within(&upload), usize::MAX)? {
                    self.named_parts.add(&row);
                    let is_whole = self.content(part.content, false)? == Some(part.size);
                    size = size
                        .filter(|size| is_whole && (!has_offsets || *size == part.offset))
                        .map(|size| size + part.size);
                }
                Ok(size)
            }
        }
    }

    fn buckets(&mut self) -> Result<()> {
        let mut buckets = 0;
        self.each(BUCKETS, |check, name, bucket| {
            let usage = check.usage.remove(&bucket.id).unwrap_or_default();
            check.expect(usage == bucket.usage, || {
                format!("the bucket {name} has {usage:?}, and counts {:?}", bucket.usage)
            });
            let mut row_bytes = 0;
            check.store.visit_bucket_rows(bucket.id, &[], |key, bytes| {
                let is_counted = bucket.extension.counted.includes(key);
                row_bytes += if is_counted { bytes } else { 0 };
                is_counted
            })?;
            check.expect(row_bytes == bucket.extension.row_bytes, || {
                format!("the rows of {name} have {row_bytes} bytes, not as counted")
            });
            buckets += 1;
            Ok(())
        })?;
        self.expect(buckets == self.store.state.buckets, || format!("there are {buckets} buckets, not as counted"));
        let namespaces = BTreeMap::from_iter(self.store.range(NAMESPACES, &Span::ALL, usize::MAX)?);
        self.expect(namespaces == self.store.sum_up_namespaces()?, || "the usage of a namespace is miscounted".into());
        let has_no_strays = self.usage.keys().all(|id| self.deleted_buckets.contains(id));
        self.expect(has_no_strays, || "there are rows of a bucket that does not exist".into());
        Ok(())
    }

    fn bodies(&mut self) -> Result<()> {
        let (mut bodies, mut named_owners) = (Tally::default(), Tally::default());
        self.each(BODIES, |check, id, pieces| {
            bodies.add(&id);
            weights(&pieces).keys().for_each(|segment| named_owners.add(&(segment, id)));
            check.report.live_bytes += size_of(&pieces);
            Ok(())
        })?;
        self.expect(bodies == self.named_bodies, || "a body has no owner, or several".into());
        self.expect(self.tally(PARTS)? == self.named_parts, || "a part has no owner, or several".into());
        self.expect(self.tally(OWNERS)? == named_owners, || "the segments do not list their bodies".into());
        Ok(())
    }

    fn slices(&mut self) -> Result<()> {
        let mut last_body = None;
        let mut pieces = Vec::new();
        self.each(SLICES, |check, (body, position), slices| {
            if last_body.replace(body) != Some(body) {
                pieces = check.store.get(BODIES, &body)?.unwrap_or_default();
            }
            let count = pieces.get(position as usize).map(|piece| (piece.length as usize).div_ceil(SLICE_BYTES));
            check.expect(count == Some(slices.hashes.len()), || {
                format!("body {body} has hashes that fit none of its pieces")
            });
            Ok(())
        })
    }

    fn segments(&mut self) -> Result<()> {
        let mut spaces = self.store.state.data_volumes.clone();
        let [mut free, mut granted, mut sparse, mut dead] = <[Tally; 4]>::default();
        self.each(SEGMENTS, |check, id, segment| {
            check.segment(id, segment)?;
            match segment.list() {
                List::Free => free.add(&id),
                List::Granted(session) => {
                    granted.add(&(session, id));
                    check.expect(check.store.get(SESSIONS, &session)?.is_some(), || format!("{id} has no session"));
                }
                List::Sparse(weight) => sparse.add(&(weight, id)),
                List::Dead => dead.add(&id),
                List::None => {}
            }
            match spaces.get_mut(usize::from(id.part).wrapping_sub(1)).filter(|space| id.number < space.unused_from) {
                Some(space) => space.free += u32::from(segment.list() != List::Free),
                None => check.report.add_problem(format!("{id} counts as unused")),
            }
            Ok(())
        })?;
        let lists = [self.tally(FREE)?, self.tally(GRANTED)?, self.tally(SPARSE)?, self.tally(DEAD)?];
        self.expect(lists == [free, granted, sparse, dead], || "the segments are not listed by their states".into());
        self.expect(spaces.iter().all(|space| space.free == space.segments), || "free segments are miscounted".into());
        self.report.segments = self.store.state.segments();
        self.report.used_segments = self.report.segments.saturating_sub(self.store.state.free_segments());
        Ok(())
    }

    fn segment(&mut self, id: SegmentId, segment: Segment) -> Result<()> {
        let mut pieces = Vec::new();
        self.store.visit_while(OWNERS, &Span::within(&id), |(_, body), ()| {
            pieces
                .extend(self.store.get(BODIES, &body)?.into_iter().flatten().filter(|piece| piece.grant.segment == id));
            Ok(true)
        })?;
        pieces.sort_by_key(|piece| piece.offset);
        let is_kept = segment.list() != List::Free || pieces.is_empty();
        let is_current = pieces.iter().all(|piece| piece.grant.generation == segment.generation);
        self.expect(is_kept && is_current, || format!("{id} was reset, and a body still has pieces in it"));
        let is_within = pieces.iter().all(|piece| u64::from(piece.offset) + u64::from(piece.length) <= SEGMENT_BYTES);
        let is_apart = is_within && pieces.is_sorted_by(|a, b| a.offset + a.length <= b.offset);
        self.expect(is_apart, || format!("pieces overlap in {id}"));
        let weight = weights(&pieces).remove(&id).unwrap_or(0);
        self.expect(weight == segment.weight, || {
            format!("{id} has the weight {weight}, and counts {}", segment.weight)
        });
        Ok(())
    }

    fn tally<K: Decode, V: DeserializeOwned>(&self, table: Table<K, V>) -> Result<Tally> {
        let mut tally = Tally::default();
        self.store.visit_while(table, &Span::ALL, |key, _| {
            tally.add(&key);
            Ok(true)
        })?;
        Ok(tally)
    }

    fn each<K: Decode, V: DeserializeOwned>(
        &mut self,
        table: Table<K, V>,
        mut visit: impl FnMut(&mut Self, K, V) -> Result<()>,
    ) -> Result<()> {
        let store = self.store;
        store.visit_while(table, &Span::ALL, |key, value| visit(self, key, value).map(|()| true))
    }

    fn expect(&mut self, holds: bool, problem: impl FnOnce() -> String) {
        if !holds {
            self.report.add_problem(problem());
        }
    }
}
