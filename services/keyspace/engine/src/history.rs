//! The history of a keyspace as a whole: its compaction, its hash, and which keys have changed.
//!
//! A compaction only moves a number. A sweep then removes the rows in short steps, between other requests.

use std::collections::BTreeSet;
use std::hash::Hasher as _;

use bytes::Bytes;
use holdfast_wire_etcd::{Error, pb};
use prost::Message as _;
use twox_hash::XxHash3_64;

use crate::bugs;
use crate::key_range::KeyRange;
use crate::rows::{ChangeHead, KEYS, Sweep, Version, change_row, changes_span, decode, history_row, row};
use crate::store::{ITEM_BYTES, Store};

/// A step of a sweep ends with the change that reaches this: about 400 short keys.
const STEP_BYTES: usize = 64 << 10;
/// A copy gets this many revisions more than its origin had, if that was ahead of the clock.
const REVISIONS_SKIPPED: i64 = 1_000_000_000;
/// The revision of a copy counts units of 20 µs since 2026, which is faster than a keyspace is written.
const CLOCK_START_MICROS: i64 = 1_767_225_600_000_000;
const MICROS_PER_REVISION: i64 = 20;
/// Clients in Lua print numbers with 14 digits. That clock stays below this until 2089.
const SHORT_REVISIONS_END: i64 = 100_000_000_000_000;

/// The keys that some revisions have changed.
#[derive(Debug)]
pub struct ChangedKeys {
    /// The last of these revisions.
    pub through: i64,
    /// `None`: any key may have changed.
    pub keys: Option<BTreeSet<Bytes>>,
}

impl Store<'_> {
    pub fn compact(&mut self, revision: i64) -> Result<pb::HeaderResponse, Error> {
        self.check_root()?;
        // Like etcd, it accepts zero before the first compaction.
        if revision <= self.state.compacted && (revision, self.state.compacted) != (0, 0) {
            return Err(Error::Compacted);
        }
        if revision > self.state.revision {
            return Err(Error::FutureRevision);
        }
        self.state.compacted = revision;
        Ok(self.header_response())
    }

    /// Keeps between once and twice `kept_seconds` of history, if it is called often enough. `now_seconds`: the wall clock.
    pub fn compact_by_age(&mut self, now_seconds: u64, kept_seconds: u64) {
        let state = &mut self.state;
        if now_seconds.abs_diff(state.marked_at_seconds) < kept_seconds
            || state.compacted == state.revision
            || state.is_importing
        {
            return;
        }
        if now_seconds > state.marked_at_seconds {
            state.compacted = state.compacted.max(state.marked_revision);
        }
        (state.marked_revision, state.marked_at_seconds) = (state.revision, now_seconds);
    }

    /// For a clone or a restore. Clients may have seen later revisions of its origin, or of another copy, and must not take
    /// theirs for these. So the revision jumps to the wall clock, and all watchers have to read again.
    pub fn continue_as_copy(&mut self, now_micros: i64) {
        if !self.state.is_importing {
            let revision = self.state.revision;
            // Earlier versions counted microseconds since 1970, and their copies have to keep to that.
            let clock = if revision < SHORT_REVISIONS_END {
                (now_micros - CLOCK_START_MICROS) / MICROS_PER_REVISION
            } else {
                now_micros
            };
            // A jump beyond the clock would be the same for all copies of one state.
            self.state.revision = if clock > revision { clock } else { revision.saturating_add(REVISIONS_SKIPPED) };
            self.state.compacted = self.state.revision;
        }
    }

    /// `term`: that of the last point of a mirror that the volume has, or zero. A site that begins a term with data of its own
    /// continues as a copy, because clients have seen the revisions of the site before it. Returns whether it does.
    pub fn follow_mirror(&mut self, term: u64, now_micros: i64) -> bool {
        let known = self.state.mirror_term;
        // It falls if the mirror has ended, since the terms of the next one begin anew.
        self.state.mirror_term = known.clamp(term.max(1), term.saturating_add(1));
        let is_new_term = known != 0 && term > known;
        if is_new_term {
            self.continue_as_copy(now_micros);
        }
        is_new_term
    }

    /// For a copy that a standby begins to serve: its revision has just jumped, which does for the term after this one.
    pub fn expect_mirror_term_after(&mut self, term: u64) {
        self.state.mirror_term = term.saturating_add(1);
    }

    /// One step of the sweep. If none is under way, it begins one up to this revision.
    pub fn sweep(&mut self, up_to: i64) -> Result<(), Error> {
        let swept = self.state.swept;
        let up_to = up_to.min(self.state.compacted);
        if self.state.sweep.is_none() && up_to > swept {
            self.state.sweep = Some(Sweep { formerly_swept: swept, revision: swept, index: 0 });
            self.state.swept = up_to;
        }
        let Some(sweep) = self.state.sweep.take() else { return self.maybe_compact_last_deletions() };
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut rest = None;
        let span = (change_row(sweep.revision, sweep.index), changes_span(0, self.state.swept).1);
        self.scan(span, |_, change| {
            let change: ChangeHead = decode(change)?;
            if bytes >= STEP_BYTES {
                rest = Some(Sweep { revision: change.version.modified, index: change.version.index, ..sweep });
                return Ok(false);
            }
            bytes += work_bytes(&change);
            changes.push(change);
            Ok(true)
        })?;
        self.state.sweep = rest;
        changes.iter().try_for_each(|change| self.sweep_change(change, sweep.formerly_swept))?;
        self.maybe_compact_last_deletions()
    }

    /// The hash of the keys and values at a revision. It does not depend on compactions, and differs from that of etcd.
    pub fn hash(&self, revision: i64) -> Result<pb::HashResponse, Error> {
        self.check_root()?;
        let (hash_revision, mut hasher) = (self.readable_revision(revision)?, XxHash3_64::new());
        self.visit_versions(&KeyRange::all(), hash_revision, |key, version| {
            hasher.write(
                &version.with(Bytes::copy_from_slice(key), self.value(&version)?).encode_length_delimited_to_vec(),
            );
            Ok(true)
        })?;
        let compact_revision = if self.state.compacted == 0 { -1 } else { self.state.compacted };
        Ok(pb::HashResponse { header: self.header(), hash: hasher.finish() as u32, compact_revision, hash_revision })
    }

    /// What the first revisions after this one have changed.
    pub fn changed_keys(&self, after: i64) -> Result<ChangedKeys, Error> {
        if after + 1 < self.state.swept {
            return Ok(ChangedKeys { through: self.state.revision, keys: None });
        }
        let mut keys = BTreeSet::new();
        let through = self.visit_first_changes(after + 1, self.state.revision, |change| _ = keys.insert(change.key))?;
        Ok(ChangedKeys { through, keys: Some(keys) })
    }

    /// Visits some thousand changes of the revisions `[from, through]`, in whole revisions. Returns the last of those.
    pub(crate) fn visit_first_changes(
        &self,
        from: i64,
        mut through: i64,
        mut visit: impl FnMut(ChangeHead),
    ) -> Result<i64, Error> {
        let mut bytes = 0;
        let mut revision = from;
        self.scan(changes_span(from, through), |_, change| {
            let change: ChangeHead = decode(change)?;
            if change.version.modified > revision && bytes >= 16 * STEP_BYTES {
                through = revision;
                return Ok(false);
            }
            bytes += work_bytes(&change);
            revision = change.version.modified;
            visit(change);
            Ok(true)
        })?;
        Ok(through)
    }

    /// The deletions of the latest revision outlast any compaction, and a full keyspace may never get another revision. So
    /// it adds an empty one, and compacts that.
    fn maybe_compact_last_deletions(&mut self) -> Result<(), Error> {
        let revision = self.state.revision;
        if self.state.used_bytes < self.context.quota_bytes || !self.state.has_swept(revision) {
            return Ok(());
        }
        let mut has_deletion = false;
        self.scan(changes_span(revision, revision), |_, change| {
            has_deletion = decode::<ChangeHead>(change)?.version.is_deletion();
            Ok(!has_deletion)
        })?;
        if has_deletion {
            self.state.revision += 1;
            self.state.compacted = self.state.revision;
        }
        Ok(())
    }

    /// The changes of the revision `swept` itself stay, since a watcher may begin there. The next sweep visits them again.
    fn sweep_change(
        &mut self,
        ChangeHead { key, version, previous }: &ChangeHead,
        formerly_swept: i64,
    ) -> Result<(), Error> {
        let swept = self.state.swept;
        if let Some(previous) = previous.filter(|previous| !previous.is_deletion()) {
            let is_needless_at = |bound| version.modified <= bound && previous.modified < bound;
            if is_needless_at(swept) && !is_needless_at(formerly_swept) {
                self.forget(key, &previous);
            }
        }
        if version.is_deletion() && (version.modified < swept || bugs::COMPACTION_DROPS_LAST_DELETION.is_planted()) {
            self.forget(key, version);
            if self.get::<Version>(&row(KEYS, key))? == Some(*version) {
                self.rows.delete(row(KEYS, key));
            }
        }
        Ok(())
    }

    fn forget(&mut self, key: &[u8], version: &Version) {
        self.rows.delete(change_row(version.modified, version.index));
        self.rows.delete(history_row(key, version.modified, version.index));
        self.free(version.cost(key));
    }
}

/// What visiting a change counts. Its value is read, but not copied.
fn work_bytes(change: &ChangeHead) -> usize {
    change.key.len() + change.version.value_bytes as usize / 64 + ITEM_BYTES
}
