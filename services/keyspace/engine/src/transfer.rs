//! A keyspace as the buckets of a snapshot of etcd, in both directions. The layout is that of `server/storage/schema` in
//! etcd 3.4 to 3.7.
//!
//! | Bucket | Key | Value |
//! |---|---|---|
//! | `key` | revision (8), `_`, index (8), and `t` for a deletion | `pb::KeyValue` |
//! | `lease` | identifier (8) | `pb::Lease` |
//! | `authUsers`, `authRoles` | name | `pb::User`, `pb::Role` |
//! | `auth` | `authEnabled`, `authRevision` | one byte; a number (8) |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | a revision as in `key` |

use bytes::{Buf as _, Bytes};
use holdfast_wire_etcd::{Error, pb};
use prost::Message;

use crate::key_range::KeyRange;
use crate::leases::SECONDS;
use crate::memory::Effect;
use crate::rows::{
    ATTACHMENTS, CHANGES, Change, HISTORY, KEYS, LEASES, ROLES, State, Sweep, USERS, User, Version, decode, row, span,
};
use crate::store::{ITEM_BYTES, Store};

/// A step of the removal of an unfinished import ends with the row that reaches this.
const STEP_BYTES: usize = 1 << 20;
/// Far beyond what a cluster reaches, and far below an overflow.
const REVISION_MAX: i64 = 1 << 62;

/// Gets a bucket with a key and a value, or without them if the bucket may be empty. Both rise.
type Emit<'a> = &'a mut dyn FnMut(&'static str, Option<(&[u8], &[u8])>) -> Result<(), Error>;

impl Store<'_> {
    pub fn export(&self, emit: Emit<'_>) -> Result<(), Error> {
        self.check_root()?;
        let all = |table| span(table, &KeyRange::all());
        emit("alarm", None)?;
        emit("auth", Some((b"authEnabled", &[u8::from(self.state.has_authentication)])))?;
        emit("auth", Some((b"authRevision", &self.state.auth_revision.to_be_bytes())))?;
        emit("authRoles", None)?;
        self.scan(all(ROLES), |row, role| emit("authRoles", Some((&row[1..], role))).map(|()| true))?;
        emit("authUsers", None)?;
        self.scan(all(USERS), |row, user| {
            emit("authUsers", Some((&row[1..], &decode::<User>(user)?.account.encode_to_vec()))).map(|()| true)
        })?;
        emit("cluster", None)?;
        emit("key", None)?;
        self.scan(all(CHANGES), |_, change| {
            let Change { key, version, value, .. } = decode(change)?;
            let mut place = revision_key(version.modified, version.index);
            place.extend(version.is_deletion().then_some(b't'));
            let kv = if version.is_deletion() {
                pb::KeyValue { key, ..Default::default() }
            } else {
                version.with(key, value)
            };
            emit("key", Some((&place, &kv.encode_to_vec()))).map(|()| true)
        })?;
        emit("lease", None)?;
        self.scan(all(LEASES), |row, lease| emit("lease", Some((&row[1..], lease))).map(|()| true))?;
        emit("members", None)?;
        emit("members_removed", None)?;
        let compacted = revision_key(self.state.compacted, 0);
        let compaction = |name: &'static [u8]| (self.state.compacted > 0).then_some((name, &compacted[..]));
        emit("meta", Some((b"confState", br#"{"voters":[1],"auto_leave":false}"#)))?;
        emit("meta", Some((b"consistent_index", &1_u64.to_be_bytes())))?;
        emit("meta", compaction(b"finishedCompactRev"))?;
        emit("meta", compaction(b"scheduledCompactRev"))?;
        emit("meta", Some((b"term", &1_u64.to_be_bytes())))
    }

    /// Begins an import, or removes a part of one that did not finish. Returns whether the rows can follow. From now on
    /// clients are refused.
    pub fn prepare_import(&mut self) -> Result<bool, Error> {
        if !self.state.is_importing && (self.state.revision > 1 || self.state.used_bytes > 0) {
            return Err(Error::Invalid("the keyspace has been written to; import into a new one".into()));
        }
        self.state = State { is_importing: true, mirror_term: self.state.mirror_term, ..State::new() };
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for table in [ATTACHMENTS, CHANGES, HISTORY, KEYS, LEASES, ROLES, USERS] {
            self.scan(span(table, &KeyRange::all()), |row, _| {
                rows.push(row.to_vec());
                bytes += row.len() + ITEM_BYTES;
                Ok(bytes < STEP_BYTES)
            })?;
        }
        let is_empty = rows.is_empty();
        rows.into_iter().for_each(|row| self.rows.delete(row));
        Ok(is_empty)
    }

    /// The rows of the bucket `key` have to come in their order. Other buckets than those of the table are ignored.
    pub fn import(&mut self, bucket: &[u8], key: &[u8], mut value: &[u8]) -> Result<(), Error> {
        self.check_space()?;
        let damaged =
            || Error::Invalid(format!("the snapshot has a damaged row in the bucket {}", bucket.escape_ascii()));
        match (bucket, key) {
            (b"key", _) => self.import_change(key, value)?.ok_or_else(damaged)?,
            (b"lease", _) => {
                let lease = pb::Lease::decode(value).map_err(|_| damaged())?;
                self.add_lease(pb::Lease { ttl: lease.ttl.clamp(*SECONDS.start(), *SECONDS.end()), ..lease });
                // Its time begins when clients can renew it.
                self.effects.retain(|effect| !matches!(effect, Effect::Renewed { .. }));
            }
            (b"authUsers", name) => {
                let account = pb::User::decode(value).map_err(|_| damaged())?;
                self.replace_row(USERS, name, Some(User { account, tokens_from: 0 }))?;
            }
            (b"authRoles", name) => {
                self.replace_row(ROLES, name, Some(pb::Role::decode(value).map_err(|_| damaged())?))?
            }
            (b"auth", b"authEnabled") => self.state.has_authentication = value == [1],
            (b"auth", b"authRevision") => {
                self.state.auth_revision =
                    value.try_get_u64().ok().filter(|it| *it < REVISION_MAX as u64).ok_or_else(damaged)?;
            }
            (b"meta", b"finishedCompactRev" | b"scheduledCompactRev") => {
                self.state.compacted = self.state.compacted.max(parse_revision_key(value).ok_or_else(damaged)?.0);
            }
            _ => {}
        }
        Ok(())
    }

    pub fn finish_import(&mut self) -> Result<(), Error> {
        let state = &mut self.state;
        state.revision = state.marked_revision.max(state.compacted).max(1);
        (state.swept, state.sweep) = (state.compacted, Some(Sweep::default()));
        (state.marked_revision, state.is_importing) = (0, false);
        self.renew_all()
    }

    /// `None`: the row is damaged. The latest revision is kept in `marked_revision`, so that no watcher sees it too early.
    fn import_change(&mut self, place: &[u8], kv: &[u8]) -> Result<Option<()>, Error> {
        let (Some((modified, index, is_deletion)), Ok(kv)) = (parse_revision_key(place), pb::KeyValue::decode(kv))
        else {
            return Ok(None);
        };
        // `etcdutl snapshot restore --bump-revision` leaves such a row.
        if kv == pb::KeyValue::default() {
            self.state.marked_revision = self.state.marked_revision.max(modified);
            return Ok(Some(()));
        }
        let previous: Option<Version> = self.get(&row(KEYS, &kv.key))?;
        let follows = previous.is_none_or(|previous| (previous.modified, previous.index) < (modified, index));
        let is_valid = is_deletion || kv.mod_revision == modified && (1..REVISION_MAX).contains(&kv.version);
        if !(follows && is_valid && modified >= self.state.marked_revision.max(1)) {
            return Ok(None);
        }
        self.state.marked_revision = modified;
        let deletion = Version { modified, index, ..Version::default() };
        let put = Version {
            created: kv.create_revision,
            number: kv.version,
            lease: kv.lease,
            value_bytes: kv.value.len() as u32,
            ..deletion
        };
        let (version, value) = if is_deletion { (deletion, Bytes::new()) } else { (put, kv.value) };
        self.record(Change { key: kv.key, version, previous, value }).map(Some)
    }
}

fn revision_key(revision: i64, index: u32) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &u64::from(index).to_be_bytes()].concat()
}

/// The revision, the index, and whether it is a deletion.
fn parse_revision_key(mut key: &[u8]) -> Option<(i64, u32, bool)> {
    let (revision, separator, index) = (key.try_get_i64().ok()?, key.try_get_u8().ok()?, key.try_get_u64().ok()?);
    let is_valid = (0..REVISION_MAX).contains(&revision) && separator == b'_' && matches!(key, b"" | b"t");
    Some((revision, u32::try_from(index).ok().filter(|index| is_valid && *index < u32::MAX)?, key == b"t"))
}
