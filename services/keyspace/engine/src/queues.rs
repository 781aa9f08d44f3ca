//! Locks and elections. Both are a queue of keys `NAME/LEASE`, in the order of their creation, and the first one has won.
//!
//! etcd's clients build the same queues out of transactions and watchers, so both ways can contend for one name.

use bytes::Bytes;
use holdfast_wire_etcd::{Error, pb};

use crate::key_range::KeyRange;
use crate::memory::{Effect, Memory};
use crate::rows::Version;
use crate::store::Store;
use crate::watch::Watch;

/// The lease that a contender without one gets.
const LEASE_SECONDS_DEFAULT: i64 = 60;

/// A key in a queue.
#[derive(Clone, Debug)]
pub struct Place {
    pub key: pb::LeaderKey,
    /// Distinguishes calls with the same key, such as those before and after a lost connection.
    call: u64,
}

#[derive(Debug)]
pub enum Standing {
    First(Option<pb::ResponseHeader>),
    /// Ask again when this has an event.
    Behind(Watch),
}

impl Store<'_> {
    /// A key that is in the queue already keeps its place. `call` is a random number.
    pub fn enqueue(&mut self, request: &pb::LockRequest, call: u64) -> Result<(Place, Standing), Error> {
        let lease = match request.lease {
            0 => self.grant(&pb::LeaseGrantRequest { ttl: LEASE_SECONDS_DEFAULT, id: 0 }, call)?.id,
            lease => lease,
        };
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from([&request.name[..], format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
        let (rights, put) = (
            self.rights()?,
            pb::PutRequest { key: key.clone(), value: request.value.clone(), lease, ..Default::default() },
        );
        self.check_put(&rights, &put)?;
        let present = self.latest_version(&key)?;
        if present.map(|version| self.value(&version)).transpose()?.as_ref() != Some(&request.value) {
            self.run_put(&put)?;
        }
        let rev = present.map_or(self.state.revision, |version| version.created);
        let place = Place { key: pb::LeaderKey { name: request.name.clone(), key: key.clone(), rev, lease }, call };
        self.effects.push(Effect::Waiting { key, call });
        let standing = self.standing(&place)?;
        Ok((place, standing))
    }

    pub fn standing(&mut self, Place { key: own, .. }: &Place) -> Result<Standing, Error> {
        let queue = queue_of(&own.name);
        self.rights()?.check_read(&queue)?;
        self.version_of(own)?.ok_or(Error::SessionExpired)?;
        let mut predecessor: Option<(i64, KeyRange)> = None;
        self.visit_versions(&queue, self.state.revision, |key, Version { created, .. }| {
            if created < own.rev && predecessor.as_ref().is_none_or(|(latest, _)| *latest < created) {
                predecessor = Some((created, KeyRange::single(key)));
            }
            Ok(true)
        })?;
        let Some((_, key)) = predecessor else {
            self.effects.push(Effect::NotWaiting { key: own.key.clone() });
            return Ok(Standing::First(self.header()));
        };
        Ok(Standing::Behind(Watch { has_puts: false, ..Watch::new(key, self.state.revision + 1) }))
    }

    /// For a call that has ended while it waited. Its key stays if a later call has it, which may have won by now.
    pub fn abandon(&mut self, Place { key: own, call }: &Place, memory: &Memory) -> Result<(), Error> {
        if !memory.is_latest_call(&own.key, *call) {
            return Ok(());
        }
        self.effects.push(Effect::NotWaiting { key: own.key.clone() });
        self.version_of(own)?.map_or(Ok(()), |version| self.delete(own.key.clone(), version))
    }

    /// The first key of the queue, and the watch that has an event when that may have changed.
    pub fn leader(&self, name: &[u8]) -> Result<(pb::LeaderResponse, Watch), Error> {
        let (queue, mut first) = (queue_of(name), None::<(Bytes, Version)>);
        self.rights()?.check_read(&queue)?;
        self.visit_versions(&queue, self.state.revision, |key, version| {
            if first.as_ref().is_none_or(|(_, earliest)| version.created < earliest.created) {
                first = Some((Bytes::copy_from_slice(key), version));
            }
            Ok(true)
        })?;
        let watch = Watch::new(first.as_ref().map_or(queue, |(key, _)| KeyRange::single(key)), self.state.revision + 1);
        let kv = first.map(|(key, version)| Ok::<_, Error>(version.with(key, self.value(&version)?))).transpose()?;
        Ok((pb::LeaderResponse { header: self.header(), kv }, watch))
    }

    pub fn proclaim(&mut self, request: &pb::ProclaimRequest) -> Result<pb::HeaderResponse, Error> {
        let leader = request.leader.as_ref().ok_or(Error::NoLeaderKey)?;
        self.rights()?.check_read(&KeyRange::single(&leader.key))?;
        let lease = self.version_of(leader)?.ok_or(Error::NotLeader)?.lease;
        self.put(&pb::PutRequest {
            key: leader.key.clone(),
            value: request.value.clone(),
            lease,
            ..Default::default()
        })?;
        Ok(self.header_response())
    }

    pub fn resign(&mut self, request: &pb::ProclaimRequest) -> Result<pb::HeaderResponse, Error> {
        let leader = request.leader.as_ref().ok_or(Error::NoLeaderKey)?;
        self.rights()?.check_write(&KeyRange::single(&leader.key))?;
        if let Some(version) = self.version_of(leader)? {
            self.delete(leader.key.clone(), version)?;
        }
        Ok(self.header_response())
    }

    /// `None`: the key has left the queue, whether or not it has joined again.
    fn version_of(&self, key: &pb::LeaderKey) -> Result<Option<Version>, Error> {
        Ok(self.latest_version(&key.key)?.filter(|version| version.created == key.rev))
    }
}

fn queue_of(name: &[u8]) -> KeyRange {
    KeyRange::with_prefix(&[name, b"/"].concat())
}
