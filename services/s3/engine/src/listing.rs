//! Listings of objects, versions and uploads. A page is one view, in the order of the bytes of the keys. A common prefix costs
//! one seek, however many keys have it.

use std::cmp::Reverse;

use holdfast_service_journal::row_key::{Encode, Prefix, Span};
use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::error::Result;
use crate::rows::{CURRENT_SUMMARIES, FORMER_SUMMARIES, UPLOADS};
use crate::store::{Run, Store};
use crate::stored::{Millis, Summary};
use crate::versions::{Id, VersionId};

pub const PAGE_ENTRIES_MAX: usize = 1000;
/// After a common prefix, the next row probably has another one.
const ROWS_AFTER_SEEK: usize = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Query {
    pub bucket: String,
    pub prefix: String,
    /// Empty: none.
    pub delimiter: String,
    /// A key or a common prefix.
    pub after: String,
    pub limit: usize,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// Keys with what they have, and common prefixes without.
    pub entries: Vec<(String, Option<T>)>,
    pub is_truncated: bool,
}

/// Its key, its position among the rows of that key, and what is listed.
type Row<T> = (String, u64, T);

impl Query {
    fn common_prefix<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(&self.delimiter)? + self.delimiter.len()])
    }

    /// `position`: that of the last listed row of the key `after`; `None`: all its rows are listed. `read` gets a span whose
    /// bounds may have a position, and returns its first rows.
    fn list<T>(
        &self,
        bucket: u64,
        position: Option<u64>,
        read: impl Fn(&Span, usize) -> Result<Vec<Row<T>>>,
    ) -> Result<Page<T>> {
        let (limit, all) = (self.limit.min(PAGE_ENTRIES_MAX), Span::within(&(bucket, Prefix(&self.prefix))));
        let mut span = match (self.common_prefix(&self.after), position) {
            (Some(prefix), _) => all.after(&(bucket, Prefix(prefix))),
            (None, Some(position)) => all.after(&(bucket, &self.after, position)),
            (None, None) => all.after(&(bucket, &self.after)),
        };
        let mut entries = Vec::new();
        let mut batch = if self.delimiter.is_empty() { limit + 1 } else { ROWS_AFTER_SEEK };
        while (1..=limit).contains(&entries.len().max(1)) {
            let rows = read(&span, batch.min(limit + 1 - entries.len()))?;
            let Some((last_key, last_position, _)) = rows.last() else { break };
            (span, batch) = (span.after(&(bucket, last_key, last_position)), 4 * batch.min(limit));
            for (key, _, entry) in rows {
                let Some(prefix) = self.common_prefix(&key) else {
                    entries.push((key, Some(entry)));
                    continue;
                };
                if entries.last().is_none_or(|(last, entry): &(String, _)| entry.is_some() || last != prefix) {
                    (span, batch) = (span.after(&(bucket, Prefix(prefix))), ROWS_AFTER_SEEK);
                    entries.push((prefix.to_owned(), None));
                }
            }
        }
        let is_truncated = entries.len() > limit;
        entries.truncate(limit);
        Ok(Page { entries, is_truncated })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListObjects(pub Query);

impl Run for ListObjects {
    type Answer = Page<Summary>;

    fn run(&self, store: &mut Store<'_>) -> Result<Page<Summary>> {
        self.0.list(store.authorize(&self.0.bucket, Action::ListBucket)?.bucket.id, None, |span, limit| {
            let rows = store.range(CURRENT_SUMMARIES, span, limit)?;
            Ok(rows.into_iter().map(|((_, key), summary)| (key, 0, summary)).collect())
        })
    }
}

/// The second field is the last listed version of the key `after`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListVersions(pub Query, pub Option<VersionId>);

impl Run for ListVersions {
    type Answer = Page<Summary>;

    fn run(&self, store: &mut Store<'_>) -> Result<Page<Summary>> {
        let bucket = store.authorize(&self.0.bucket, Action::ListBucketVersions)?.bucket;
        let sequence = match self.1 {
            Some(VersionId::Of(id)) => Some(id.sequence),
            // If it was deleted, its place is unknown, and the key begins again.
            Some(null) => {
                Some(store.version(&bucket, &self.0.after, Some(null))?.map_or(u64::MAX, |it| it.head.sequence))
            }
            None => None,
        };
        self.0.list(bucket.id, sequence.map(|sequence| !sequence), |span, limit| {
            // A current row has no sequence in its key. It may be older than the last listed version, if that was deleted.
            let key_end = span.from.iter().skip(size_of::<u64>()).position(|byte| *byte == 0);
            let from = span.from[..key_end.map_or(span.from.len(), |end| size_of::<u64>() + end)].to_vec();
            let current = store.range(CURRENT_SUMMARIES, &Span { from, to: span.to.clone() }, limit + 1)?;
            let current = current.into_iter().map(|((_, key), summary)| (key, summary));
            let is_in_span =
                |(key, it): &(String, Summary)| (bucket.id, key, Reverse(it.head.sequence)).to_bytes() >= span.from;
            let former =
                store.range(FORMER_SUMMARIES, span, limit)?.into_iter().map(|((_, key, _), summary)| (key, summary));
            let both = current.filter(is_in_span).chain(former);
            let mut rows: Vec<_> = both.map(|(key, summary)| (key, !summary.head.sequence, summary)).collect();
            rows.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
            rows.truncate(limit);
            Ok(rows)
        })
    }
}

/// The second field is the last listed upload of the key `after`. Each is listed with the time of its creation.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListUploads(pub Query, pub Option<Id>);

impl Run for ListUploads {
    type Answer = Page<(Id, Millis)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let bucket = store.authorize(&self.0.bucket, Action::ListBucketMultipartUploads)?.bucket;
        self.0.list(bucket.id, self.1.map(|id| id.sequence), |span, limit| {
            let rows = store.range(UPLOADS, span, limit)?.into_iter();
            Ok(rows
                .map(|((_, key, sequence), it)| (key, sequence, (Id { sequence, random: it.random }, it.created)))
                .collect())
        })
    }
}
