//! Reads ranges, at the latest revision or an earlier one.

use bytes::Bytes;
use holdfast_wire_etcd::pb::range_request::{SortOrder, SortTarget};
use holdfast_wire_etcd::{Error, pb};

use crate::key_range::KeyRange;
use crate::rows::{ChangeValue, KEYS, Version, change_row, decode, history_row, row, span};
use crate::store::{ITEM_BYTES, Store};
use crate::validation::validate_range;

/// A part of a streamed range ends with the key that reaches this.
const PART_BYTES: usize = 512 << 10;
/// Values lie in the order of their revisions, so those of a range are scattered.
const VALUES_FETCHED_AT_ONCE: usize = 128;

/// Where a streamed range goes on.
#[derive(Clone, Debug)]
pub struct RangeCursor {
    header: Option<pb::ResponseHeader>,
    revision: i64,
    rest: KeyRange,
    count: i64,
}

/// Its value is read last, unless the order needs it.
struct Item {
    key: Bytes,
    version: Version,
    value: Option<Bytes>,
}

impl Store<'_> {
    pub fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        validate_range(request)?;
        self.rights()?.check_read(&KeyRange::new(&request.key, &request.range_end))?;
        self.read_range(request)
    }

    /// One part of a streamed range, and the cursor for the next one if that is not the last.
    pub fn range_part(
        &mut self,
        request: &pb::RangeRequest,
        cursor: Option<&RangeCursor>,
    ) -> Result<(pb::RangeResponse, Option<RangeCursor>), Error> {
        validate_range(request)?;
        if !(is_in_key_order(request) || request.sort_order() == SortOrder::None) || has_filters(request) {
            return Err(Error::Unsupported("RangeStream neither sorts nor filters; use Range"));
        }
        if !is_in_key_order(request) {
            // etcd takes a target without an order, and sorts by it. That needs all keys at once.
            return self.range(request).map(|whole| (whole, None));
        }
        let rest = cursor.map_or_else(|| KeyRange::new(&request.key, &request.range_end), |cursor| cursor.rest.clone());
        self.rights()?.check_read(&rest)?;
        let revision = self.readable_revision(cursor.map_or(request.revision, |cursor| cursor.revision))?;
        let (header, mut count) = cursor.map_or((self.header(), 0), |cursor| (cursor.header, cursor.count));
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        self.visit_versions(&rest, revision, |key, version| {
            if !request.count_only && (request.limit <= 0 || count < request.limit) {
                let key = Bytes::copy_from_slice(key);
                if bytes >= PART_BYTES {
                    next = Some(RangeCursor {
                        header,
                        revision,
                        rest: KeyRange { start: key, end: rest.end.clone() },
                        count,
                    });
                    return Ok(false);
                }
                let item = Item { key, version, value: None };
                bytes += item.response_bytes(request);
                self.check_response(bytes)?;
                items.push(item);
            }
            count += 1;
            Ok(true)
        })?;
        let more = !request.count_only && request.limit > 0 && count > request.limit;
        let last = if next.is_none() {
            pb::RangeResponse { header, kvs: Vec::new(), more, count }
        } else {
            Default::default()
        };
        Ok((pb::RangeResponse { kvs: self.with_values(items, request)?, ..last }, next))
    }

    pub(crate) fn read_range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        let revision = self.readable_revision(request.revision)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let range = KeyRange::new(&request.key, &request.range_end);
        // The revision of this request's own changes may still be undone.
        let is_page =
            request.limit > 0 && is_in_key_order(request) && !has_filters(request) && revision <= self.initial.revision;
        let cache = &self.context.read_cache;
        let mut items = Vec::new();
        let mut items_bytes = 0;
        let mut count = 0;
        let mut matches = 0;
        let mut known_count = None;
        let mut next_page = None;
        self.visit_versions(&range, revision, |key, version| {
            // Some clients begin a page with the last key of the former one.
            if is_page && count < 2 && known_count.is_none() {
                known_count = cache.count(revision, key, range.end.as_ref()).map(|following| count + following);
            }
            count += 1;
            if request.count_only || !passes_filters(request, &version) {
                return Ok(true);
            }
            matches += 1;
            if matches > limit && is_in_key_order(request) {
                next_page.get_or_insert_with(|| Bytes::copy_from_slice(key));
                return Ok(known_count.is_none());
            }
            let value = (request.sort_target() == SortTarget::Value).then(|| self.value(&version)).transpose()?;
            let item = Item { key: Bytes::copy_from_slice(key), version, value };
            items_bytes += item.bytes();
            items.push(item);
            if items.len() / 2 > limit {
                keep_first(&mut items, request, limit);
                items_bytes = items.iter().map(Item::bytes).sum();
            }
            self.check_response(items_bytes).map(|()| true)
        })?;
        let count = known_count.unwrap_or(count);
        if let Some(start) = next_page.filter(|_| is_page) {
            cache.insert_count(revision, KeyRange { start, end: range.end }, count - request.limit);
        }
        keep_first(&mut items, request, limit);
        self.add_to_response(items.iter().map(|item| item.response_bytes(request)).sum())?;
        Ok(pb::RangeResponse {
            header: self.header(),
            kvs: self.with_values(items, request)?,
            more: matches > limit,
            count,
        })
    }

    fn with_values(&self, mut items: Vec<Item>, request: &pb::RangeRequest) -> Result<Vec<pb::KeyValue>, Error> {
        if !request.keys_only {
            items.chunks_mut(VALUES_FETCHED_AT_ONCE).try_for_each(|some| self.read_values(some))?;
        }
        let whole =
            |Item { key, version, value }| version.with(key, value.filter(|_| !request.keys_only).unwrap_or_default());
        Ok(items.into_iter().map(whole).collect())
    }

    fn read_values(&self, items: &mut [Item]) -> Result<(), Error> {
        let lacks_value = |item: &Item| item.value.is_none() && item.version.value_bytes > 0;
        if items.len() > 1 {
            let versions = items.iter().filter(|item| lacks_value(item)).map(|item| item.version);
            self.prefetch(&versions.map(|version| change_row(version.modified, version.index)).collect::<Vec<_>>())?;
        }
        for item in items.iter_mut().filter(|item| lacks_value(item)) {
            item.value = Some(self.value(&item.version)?);
        }
        Ok(())
    }

    /// The revision that a request means.
    pub(crate) fn readable_revision(&self, requested: i64) -> Result<i64, Error> {
        match requested {
            ..=0 => Ok(self.state.revision),
            _ if requested > self.initial.revision => Err(Error::FutureRevision),
            _ if requested < self.state.compacted => Err(Error::Compacted),
            _ => Ok(requested),
        }
    }

    /// `None`: the key does not exist.
    pub(crate) fn latest_version(&self, key: &[u8]) -> Result<Option<Version>, Error> {
        Ok(self.get::<Version>(&row(KEYS, key))?.filter(|version| !version.is_deletion()))
    }

    pub(crate) fn value(&self, version: &Version) -> Result<Bytes, Error> {
        if version.value_bytes == 0 {
            return Ok(Bytes::new());
        }
        Ok(self.get::<ChangeValue>(&change_row(version.modified, version.index))?.ok_or(Error::Damaged)?.value)
    }

    /// Visits the keys that exist at this revision, for as long as `visit` returns true.
    pub(crate) fn visit_versions(
        &self,
        range: &KeyRange,
        revision: i64,
        mut visit: impl FnMut(&[u8], Version) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut visit_latest = |key: &[u8], latest: Version| {
            let version = if latest.modified <= revision { Some(latest) } else { self.former_version(key, revision)? };
            version.filter(|version| !version.is_deletion()).map_or(Ok(true), |version| visit(key, version))
        };
        if range.is_single() {
            return self
                .get(&row(KEYS, &range.start))?
                .map_or(Ok(()), |latest| visit_latest(&range.start, latest).map(drop));
        }
        self.scan(span(KEYS, range), |row, latest| visit_latest(&row[1..], decode(latest)?))
    }

    fn former_version(&self, key: &[u8], revision: i64) -> Result<Option<Version>, Error> {
        let mut version = None;
        self.scan((history_row(key, revision, u32::MAX), history_row(key, 0, 0)), |_, former| {
            version = Some(decode(former)?);
            Ok(false)
        })?;
        Ok(version)
    }
}

impl Item {
    fn response_bytes(&self, request: &pb::RangeRequest) -> usize {
        self.key.len() + ITEM_BYTES + if request.keys_only { 0 } else { self.version.value_bytes as usize }
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + ITEM_BYTES
    }
}

fn is_in_key_order(request: &pb::RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

fn has_filters(request: &pb::RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        != [0; 4]
}

fn passes_filters(request: &pb::RangeRequest, version: &Version) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    is_within(version.modified, request.min_mod_revision, request.max_mod_revision)
        && is_within(version.created, request.min_create_revision, request.max_create_revision)
}

/// Items that are equal in the order of the request stay in the order of their keys.
fn keep_first(items: &mut Vec<Item>, request: &pb::RangeRequest, limit: usize) {
    items.sort_by(|one, other| {
        let order = match request.sort_target() {
            SortTarget::Key => one.key.cmp(&other.key),
            SortTarget::Version => one.version.number.cmp(&other.version.number),
            SortTarget::Create => one.version.created.cmp(&other.version.created),
            SortTarget::Mod => one.version.modified.cmp(&other.version.modified),
            SortTarget::Value => one.value.cmp(&other.value),
        };
        if request.sort_order() == SortOrder::Descend { order.reverse() } else { order }
    });
    items.truncate(limit);
}
