//! Puts and deletes keys. All changes of one request get one revision.

use bytes::Bytes;
use holdfast_wire_etcd::{Error, pb};
use prost::Message as _;

use crate::access::Rights;
use crate::key_range::KeyRange;
use crate::rows::{Change, KEYS, Version, attachment_row, change_row, history_row, row};
use crate::store::{CHANGES_BYTES_MAX, ITEM_BYTES, Store};
use crate::validation::{validate_key, validate_put};

impl Store<'_> {
    pub fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, Error> {
        validate_put(request)?;
        self.check_put(&self.rights()?, request)?;
        self.run_put(request)
    }

    pub fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, Error> {
        validate_key(&request.key)?;
        check_deletion(&self.rights()?, request)?;
        self.run_deletion(request)
    }

    pub(crate) fn check_put(&self, rights: &Rights, request: &pb::PutRequest) -> Result<(), Error> {
        let key = KeyRange::single(&request.key);
        rights.check_write(&key)?;
        self.check_keys_of_lease(rights, request.lease, Rights::check_write)?;
        if request.prev_kv { rights.check_read(&key) } else { Ok(()) }
    }

    pub(crate) fn run_put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, Error> {
        self.check_space()?;
        if request.lease != 0 {
            self.lease_seconds(request.lease)?.ok_or(Error::LeaseNotFound)?;
        }
        let previous: Option<Version> = self.get(&row(KEYS, &request.key))?;
        let present = previous.filter(|version| !version.is_deletion());
        let value =
            if request.ignore_value { self.value(&present.ok_or(Error::KeyNotFound)?)? } else { request.value.clone() };
        let lease = if request.ignore_lease { present.ok_or(Error::KeyNotFound)?.lease } else { request.lease };
        let prev_kv = present
            .filter(|_| request.prev_kv)
            .map(|version| self.returned(request.key.clone(), &version))
            .transpose()?;
        let next = self.next_deletion();
        let (created, number) = present.map_or((next.modified, 1), |version| (version.created, version.number + 1));
        let version = Version { created, number, lease, value_bytes: value.len() as u32, ..next };
        self.record(Change { key: request.key.clone(), version, previous, value })?;
        Ok(pb::PutResponse { header: self.header(), prev_kv })
    }

    pub(crate) fn run_deletion(&mut self, request: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, Error> {
        let (mut keys, mut keys_bytes) = (Vec::new(), 0);
        self.visit_versions(&KeyRange::new(&request.key, &request.range_end), self.state.revision, |key, version| {
            keys_bytes += (key.len() + ITEM_BYTES) as u64;
            keys.push((Bytes::copy_from_slice(key), version));
            if keys_bytes <= CHANGES_BYTES_MAX { Ok(true) } else { Err(Error::ChangeTooLarge) }
        })?;
        let (deleted, mut prev_kvs) = (keys.len() as i64, Vec::new());
        for (key, version) in keys {
            if request.prev_kv {
                prev_kvs.push(self.returned(key.clone(), &version)?);
            }
            self.delete(key, version)?;
        }
        Ok(pb::DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    pub(crate) fn delete(&mut self, key: Bytes, present: Version) -> Result<(), Error> {
        let version = self.next_deletion();
        self.record(Change { key, version, previous: Some(present), value: Bytes::new() })
    }

    /// Makes the change the latest version of its key.
    pub(crate) fn record(&mut self, change: Change) -> Result<(), Error> {
        let Change { key, version, previous, .. } = &change;
        if let Some(previous) = previous {
            self.rows.put(history_row(key, previous.modified, previous.index), previous.encode_to_vec());
        }
        let previous_lease = previous.map_or(0, |previous| previous.lease);
        if previous_lease != version.lease && previous_lease != 0 {
            self.rows.delete(attachment_row(previous_lease, key));
        }
        if previous_lease != version.lease && version.lease != 0 {
            self.rows.put(attachment_row(version.lease, key), Bytes::new());
        }
        self.rows.put(row(KEYS, key), version.encode_to_vec());
        self.rows.put(change_row(version.modified, version.index), change.encode_to_vec());
        self.state.used_bytes += version.cost(key);
        self.check_size()
    }

    /// A version at the place of the next change of this request.
    fn next_deletion(&mut self) -> Version {
        (self.state.revision, self.changed_keys) = (self.initial.revision + 1, self.changed_keys + 1);
        Version { modified: self.state.revision, index: self.changed_keys - 1, ..Version::default() }
    }

    fn returned(&mut self, key: Bytes, version: &Version) -> Result<pb::KeyValue, Error> {
        self.add_to_response(key.len() + version.value_bytes as usize + ITEM_BYTES)?;
        Ok(version.with(key, self.value(version)?))
    }
}

pub(crate) fn check_deletion(rights: &Rights, request: &pb::DeleteRangeRequest) -> Result<(), Error> {
    let range = KeyRange::new(&request.key, &request.range_end);
    rights.check_write(&range)?;
    if request.prev_kv { rights.check_read(&range) } else { Ok(()) }
}
