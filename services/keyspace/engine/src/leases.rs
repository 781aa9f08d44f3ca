//! Leases. One ends only by a transaction, so a holder that was replaced cannot end any.

use bytes::Bytes;
use holdfast_types::time::Timestamp;
use holdfast_wire_etcd::{Error, pb};
use prost::Message as _;

use crate::access::Rights;
use crate::key_range::KeyRange;
use crate::memory::{Effect, Memory};
use crate::rows::{ATTACHMENTS, LEASES, ROW_COST, attachment_row, decode, lease_row, span};
use crate::store::{CHANGES_BYTES_MAX, ITEM_BYTES, Store};

/// Those of etcd with its default timing. A shorter time is raised.
pub(crate) const SECONDS: std::ops::RangeInclusive<i64> = 2..=9_000_000_000;
const LEASES_MAX: u64 = 1_000_000;
/// A lease with more keys than this has room for is revoked in several revisions. A deletion takes its key four times.
const REVOKED_BYTES_MAX: usize = CHANGES_BYTES_MAX as usize / 5;

impl Store<'_> {
    /// `random` gives the identifier if the request has none.
    pub fn grant(&mut self, request: &pb::LeaseGrantRequest, random: u64) -> Result<pb::LeaseResponse, Error> {
        self.check_authenticated()?;
        self.check_space()?;
        let id = if request.id == 0 { (random >> 1).max(1) as i64 } else { request.id };
        if request.ttl > *SECONDS.end() {
            return Err(Error::LeaseTooLong);
        }
        if self.get::<pb::Lease>(&lease_row(id))?.is_some() {
            return Err(Error::LeaseExists);
        }
        if self.state.leases >= LEASES_MAX {
            return Err(Error::TooManyLeases);
        }
        let ttl = request.ttl.max(*SECONDS.start());
        self.add_lease(pb::Lease { id, ttl });
        Ok(pb::LeaseResponse { header: self.header(), id, ttl })
    }

    /// Returns whether the lease is gone. Otherwise it counts as expired, and the next call deletes more of its keys.
    pub fn revoke(&mut self, lease: i64) -> Result<bool, Error> {
        self.check_keys_of_lease(&self.rights()?, lease, Rights::check_write)?;
        self.get::<pb::Lease>(&lease_row(lease))?.ok_or(Error::LeaseNotFound)?;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        self.visit_keys_of_lease(lease, |key| {
            keys.push(Bytes::copy_from_slice(key));
            bytes += key.len() + ITEM_BYTES / 2;
            Ok(bytes < REVOKED_BYTES_MAX)
        })?;
        for key in keys {
            let present = self.latest_version(&key)?.ok_or(Error::Damaged)?;
            self.delete(key, present)?;
        }
        if bytes >= REVOKED_BYTES_MAX {
            self.rows.put(lease_row(lease), pb::Lease { id: lease, ttl: 0 }.encode_to_vec());
            self.effects.push(Effect::Renewed { lease, seconds: 0 });
            return Ok(false);
        }
        self.rows.delete(lease_row(lease));
        debug_assert!(self.state.leases > 0, "each lease must be counted");
        self.state.leases = self.state.leases.saturating_sub(1);
        self.free(ROW_COST);
        self.effects.push(Effect::Ended { lease });
        Ok(true)
    }

    pub fn renew(&mut self, lease: i64) -> Result<pb::LeaseResponse, Error> {
        self.check_keys_of_lease(&self.rights()?, lease, Rights::check_write)?;
        let seconds = self.lease_seconds(lease)?;
        self.effects.extend(seconds.map(|seconds| Effect::Renewed { lease, seconds }));
        Ok(pb::LeaseResponse { header: self.header(), id: lease, ttl: seconds.unwrap_or(0) })
    }

    /// Gives every lease its whole time, for a holder that begins.
    pub fn renew_all(&mut self) -> Result<(), Error> {
        let renewals =
            self.all_leases()?.into_iter().map(|lease| Effect::Renewed { lease: lease.id, seconds: lease.ttl });
        self.effects.extend(renewals);
        Ok(())
    }

    pub fn time_to_live(
        &self,
        request: &pb::LeaseTimeToLiveRequest,
        memory: &Memory,
        now: Timestamp,
    ) -> Result<pb::LeaseTimeToLiveResponse, Error> {
        let (rights, id) = (self.rights()?, request.id);
        let mut response = pb::LeaseTimeToLiveResponse { header: self.header(), id, ttl: -1, ..Default::default() };
        let Some((granted, remaining)) = self.lease_seconds(id)?.zip(memory.remaining(id, now)) else {
            return Ok(response);
        };
        (response.granted_ttl, response.ttl) = (granted, granted.min(remaining.as_secs() as i64));
        let mut bytes = 0;
        if request.keys {
            self.visit_keys_of_lease(id, |key| {
                rights.check_read(&KeyRange::single(key))?;
                response.keys.push(Bytes::copy_from_slice(key));
                bytes += key.len() + ITEM_BYTES;
                self.check_response(bytes).map(|()| true)
            })?;
        }
        Ok(response)
    }

    pub fn leases(&self) -> Result<pb::LeaseLeasesResponse, Error> {
        let rights = self.rights()?;
        self.check_response(self.state.leases as usize * size_of::<pb::Lease>())?;
        let leases = self.all_leases()?;
        leases.iter().try_for_each(|lease| self.check_keys_of_lease(&rights, lease.id, Rights::check_read))?;
        let leases = leases.into_iter().map(|lease| pb::LeaseStatus { id: lease.id }).collect();
        Ok(pb::LeaseLeasesResponse { header: self.header(), leases })
    }

    /// `None`: the lease does not exist, or is being revoked.
    pub(crate) fn lease_seconds(&self, lease: i64) -> Result<Option<i64>, Error> {
        Ok(self.get::<pb::Lease>(&lease_row(lease))?.map(|lease| lease.ttl).filter(|seconds| *seconds > 0))
    }

    pub(crate) fn check_keys_of_lease(
        &self,
        rights: &Rights,
        lease: i64,
        check: fn(&Rights, &KeyRange) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if lease == 0 || matches!(rights, Rights::All) {
            return Ok(());
        }
        self.visit_keys_of_lease(lease, |key| check(rights, &KeyRange::single(key)).map(|()| true))
    }

    pub(crate) fn add_lease(&mut self, lease: pb::Lease) {
        self.rows.put(lease_row(lease.id), lease.encode_to_vec());
        (self.state.leases, self.state.used_bytes) = (self.state.leases + 1, self.state.used_bytes + ROW_COST);
        self.effects.push(Effect::Renewed { lease: lease.id, seconds: lease.ttl });
    }

    pub(crate) fn all_leases(&self) -> Result<Vec<pb::Lease>, Error> {
        let mut leases = Vec::new();
        self.scan(span(LEASES, &KeyRange::all()), |_, lease| {
            leases.push(decode(lease)?);
            Ok(true)
        })?;
        Ok(leases)
    }

    fn visit_keys_of_lease(
        &self,
        lease: i64,
        mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let prefix_bytes = attachment_row(lease, &[]).len();
        self.scan(span(ATTACHMENTS, &KeyRange::with_prefix(&lease.to_be_bytes())), |row, _| visit(&row[prefix_bytes..]))
    }
}
