//! [`Requests`]: the way of a request from a user of the volume to the client, and back.
//!
//! A request is submitted at once, or waits until the volume's rate limits allow it. The client knows it by an
//! identifier of this module, because users choose theirs independently of each other. The client has only ciphertext
//! of an encrypted volume. A mutation of a device may also wait for space, in the [`SpaceQueue`].

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use holdfast_attach_client::Client;
use holdfast_encryption_cipher::{Cipher, VolumeKey};
use holdfast_types::block::{
    Completion, Error, Geometry, Latencies, Limits, Operation, Request, RequestId, VOLUME_BYTES_MAX,
};
use holdfast_types::id::VolumeId;
use holdfast_types::memory::QueueMap;
use holdfast_types::time::Timestamp;

use super::space_queue::{SpaceQueue, Step};
use crate::stall::Stall;
use crate::throttle::{Origin, Throttle, data_bytes};

pub(super) const NO_SPACE: &str = "the disks of the storage nodes are full; delete unused snapshots or volumes, run \
                                   fstrim on mounted volumes, or add a storage node";

/// Bytes of data in the unanswered requests of one volume; above this the agent reads no more requests. Enough for 64
/// requests of maximum length.
const BYTES_OUTSTANDING_MAX: u64 = 64 << 20;
/// The same, including the writes that wait for space. A loop device has 128 requests of 1280 KiB by default.
const BYTES_WITH_HELD_MAX: u64 = 192 << 20;
/// Requests that wait for the volume's rate limits; above this the agent reads no more requests.
const THROTTLED_MAX: usize = 1024;

/// Where the completion of a request is delivered.
struct Route {
    origin: Origin,
    /// The identifier that the user gave the request.
    id: RequestId,
    /// Its part of [`Requests::bytes_outstanding`].
    bytes: u64,
    submitted_at: Timestamp,
    /// The request is a write, write-zeroes or discard.
    writes: bool,
    /// Where the request reads, if it does.
    reads_at: Option<u64>,
}

/// Requests accepted from users since the agent started. The numbers only rise.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub requests: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// Requests that had to wait for the volume's rate limits.
    pub throttled: u64,
}

/// The unanswered requests of one volume.
#[derive(Default)]
pub(super) struct Requests {
    /// Has the mutations of the device that are in `routes`.
    pub space: SpaceQueue,
    /// Every request that was submitted to the client and has not completed, by the identifier that the client knows it
    /// by. Added by [`Requests::submit`], removed by [`Requests::on_completion`].
    routes: QueueMap<u64, Route>,
    /// The identifier submitted last; only rises, so that none is used again.
    route_last: u64,
    /// The volume's rate limits, as the leader last reported them, and the requests that wait for them.
    throttle: Throttle,
    /// Data bytes of all requests in `routes` and in `throttle`. Rises when a request is accepted, falls when it
    /// completes.
    bytes_outstanding: u64,
    /// Changed by [`Requests::submit`] only.
    totals: Totals,
    /// The longest I/O stall. Counts exactly the requests in `routes`.
    stall: Stall,
    /// How long the completed requests took, without the time that they waited for rate limits.
    latencies: Latencies,
    /// The last write, write-zeroes or discard that completed failed because the disks of the storage nodes are full.
    lacks_space: bool,
    /// Of an encrypted volume, with the geometry of the largest volume that has its block size. Set before the first
    /// request.
    cipher: Option<Box<(Cipher, Geometry)>>,
}

impl Requests {
    /// `wait_max`: how long a write may wait for space.
    pub fn new(wait_max: Option<Duration>) -> Requests {
        Requests { space: SpaceQueue::new(wait_max), ..Requests::default() }
    }

    /// When the oldest unanswered request was submitted.
    pub fn waiting_since(&self) -> Option<Timestamp> {
        self.routes.first_key_value().map(|(_, route)| route.submitted_at)
    }

    /// Number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.routes.len() + self.throttle.waiting()
    }

    /// Number of mutations that the cluster has not acknowledged.
    pub fn unconfirmed_writes(&self) -> u64 {
        self.routes.values().filter(|route| route.writes).count() as u64
    }

    /// Whether the limits for unanswered data and for throttled requests allow another request.
    pub fn has_capacity(&self) -> bool {
        self.may_send_more() && self.bytes_outstanding < BYTES_WITH_HELD_MAX && self.throttle.waiting() < THROTTLED_MAX
    }

    fn may_send_more(&self) -> bool {
        self.bytes_outstanding - self.space.held_bytes() < BYTES_OUTSTANDING_MAX
    }

    pub fn totals(&self) -> Totals {
        self.totals
    }

    pub fn stall(&self) -> &Stall {
        &self.stall
    }

    pub fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    pub fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// When rate limits allow the next waiting request.
    pub fn throttled_until(&self) -> Option<Timestamp> {
        self.throttle.deadline()
    }

    pub fn encrypt_with(&mut self, key: &VolumeKey, geometry: Geometry) {
        let largest = Geometry { size_bytes: VOLUME_BYTES_MAX, ..geometry };
        self.cipher.get_or_insert_with(|| Box::new((Cipher::new(key.clone(), geometry.logical_block_bytes), largest)));
    }

    pub fn set_limits(&mut self, limits: Limits, now: Timestamp) {
        self.throttle.limit(limits, now);
    }

    /// Gives the request to the client, immediately or, if `is_limited`, when the volume's rate limits allow it.
    ///
    /// The caller checks [`Requests::has_capacity`] and [`Client::can_submit`] first.
    pub fn submit(&mut self, now: Timestamp, client: &mut Client, origin: Origin, request: Request, is_limited: bool) {
        let bytes = data_bytes(&request.operation);
        self.bytes_outstanding += bytes;
        let allowed = if is_limited { self.throttle.take(now, origin, request) } else { Some(request) };
        let Some(mut request) = allowed else {
            self.totals.throttled += 1;
            return;
        };
        self.totals.requests += 1;
        match &request.operation {
            Operation::Read { .. } => self.totals.read_bytes += bytes,
            Operation::Write { .. } => self.totals.written_bytes += bytes,
            Operation::WriteZeroes { .. } | Operation::Discard { .. } | Operation::Flush => {}
        }
        let writes = !matches!(request.operation, Operation::Read { .. } | Operation::Flush);
        self.route_last += 1;
        let reads_at = if let Operation::Read { offset, .. } = request.operation { Some(offset) } else { None };
        self.routes
            .insert(self.route_last, Route { origin, id: request.id, bytes, submitted_at: now, writes, reads_at });
        if let Some((cipher, largest)) = self.cipher.as_deref() {
            let is_valid = largest.check(&request.operation).is_ok();
            if let Operation::Write { offset, data } = &mut request.operation {
                // The leader refuses an invalid write, but must not get its plaintext either.
                change(data, |data| if is_valid { cipher.encrypt(*offset, data) } else { data.fill(0) });
            }
        }
        self.stall.on_submit(now);
        request.id = RequestId(self.route_last);
        if origin != Origin::Device || self.space.on_submit(now, &request) {
            client.submit(now, request);
        }
    }

    /// Continues with the mutations that have waited for space; `fail` gets those that are given up. Returns whether
    /// there were any.
    pub fn submit_delayed(
        &mut self,
        now: Timestamp,
        volume: VolumeId,
        client: &mut Client,
        mut fail: impl FnMut(Completion),
    ) -> bool {
        let mut any = false;
        while client.can_submit()
            && self.may_send_more()
            && let Some(step) = self.space.poll()
        {
            any = true;
            match step {
                Step::Send(request) => client.submit(now, request),
                Step::Fail(id) => {
                    let (_, completion) = self.complete(now, volume, Completion { id, result: Err(Error::NoSpace) });
                    fail(completion);
                }
            }
        }
        any
    }

    /// Submits the waiting requests that the rate limits allow now; with `all`, regardless of them. Returns whether
    /// there were any.
    pub fn submit_throttled(&mut self, now: Timestamp, client: &mut Client, all: bool) -> bool {
        let mut any = false;
        while client.can_submit()
            && let Some((origin, request)) = self.throttle.next(now, all)
        {
            self.bytes_outstanding -= data_bytes(&request.operation);
            self.submit(now, client, origin, request, false);
            any = true;
        }
        any
    }

    /// The client has completed a request. Returns the user that gets the completion, with the identifier that the user
    /// knows, or `None` if the request waits for space.
    pub fn on_completion(
        &mut self,
        now: Timestamp,
        volume: VolumeId,
        completion: Completion,
    ) -> Option<(Origin, Completion)> {
        let was_waiting = self.space.delayed_count() > 0;
        if self.space.on_completion(now, &completion) {
            return Some(self.complete(now, volume, completion));
        }
        if !was_waiting {
            tracing::warn!(%volume, "writes wait for space: {NO_SPACE}");
        }
        None
    }

    fn complete(&mut self, now: Timestamp, volume: VolumeId, mut completion: Completion) -> (Origin, Completion) {
        let route = self.routes.remove(&completion.id.0).expect("the client completes each submitted request once");
        self.bytes_outstanding -= route.bytes;
        self.stall.on_complete(now);
        self.latencies.add(now.since(route.submitted_at));
        if route.writes {
            let lacks_space = matches!(completion.result, Err(Error::NoSpace));
            if lacks_space && !self.lacks_space {
                tracing::error!(%volume, "writes fail: {NO_SPACE}");
            }
            self.lacks_space = lacks_space;
        }
        if let (Some((cipher, _)), Some(offset), Ok(data)) =
            (self.cipher.as_deref(), route.reads_at, &mut completion.result)
        {
            if data.len() as u64 == route.bytes {
                change(data, |data| cipher.decrypt(offset, data));
            } else {
                completion.result = Err(Error::Corrupt);
            }
        }
        (route.origin, Completion { id: route.id, result: completion.result })
    }
}

/// Copies the bytes first if something else refers to them.
fn change(bytes: &mut Bytes, change: impl FnOnce(&mut [u8])) {
    let mut owned = BytesMut::from(std::mem::take(bytes));
    change(&mut owned);
    *bytes = owned.freeze();
}
