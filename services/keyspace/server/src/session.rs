//! [`Session`]: what the calls of one connection have in common. It outlives takeovers.

use std::sync::Arc;
use std::time::Duration;

use holdfast_wire_etcd::{Error, Method};
use tokio::time::timeout;

use crate::budget::{Budget, Charge, Priority};
use crate::call::{CALL_BYTES, Call, Inputs, Origin, Outputs};
use crate::endpoint::{Endpoint, Way};
use crate::gauge::Gauge;
use crate::keyspace::NOTICED_WITHIN;
use crate::settings::Settings;

/// A client with fewer unread bytes is not held back when memory is short.
pub(crate) const UNREAD_BYTES_MIN: usize = 64 << 10;
/// So many streams of renewals can be opened when nothing else can.
const RENEWAL_STREAMS_MIN: usize = 2;
/// A server that has had no holder for this long may be cut off, so its clients have to try another one.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Session {
    pub endpoint: Arc<Endpoint>,
    /// Those under which it has begun.
    pub settings: Arc<Settings>,
    pub origin: Origin,
    renewal_memory: Budget,
    /// Of the responses that the client could have read.
    pub unread_bytes: Gauge,
}

impl Session {
    pub fn new(endpoint: Arc<Endpoint>, settings: Arc<Settings>, origin: Origin) -> Session {
        let renewal_memory = endpoint.resources.renewal_memory.for_connection();
        Session { endpoint, settings, origin, renewal_memory, unread_bytes: Gauge::default() }
    }

    pub fn memory_for(&self, method: Method) -> &Budget {
        if method == Method::LeaseKeepAlive { &self.renewal_memory } else { &self.origin.memory }
    }

    pub fn charge_call(&self, method: Method) -> Result<Charge, Error> {
        if method == Method::LeaseKeepAlive && self.renewal_memory.used() < RENEWAL_STREAMS_MIN * CALL_BYTES {
            return Ok(self.renewal_memory.charge(CALL_BYTES));
        }
        self.origin.memory.try_charge(CALL_BYTES, Priority::High)
    }

    /// Rises whenever the server or this connection is short of memory.
    pub fn shortages(&self) -> u64 {
        self.origin.memory.shortages() + self.renewal_memory.shortages()
    }

    /// Waits for a holder. If none comes, [`Session::wait_for_end`] ends the connection.
    pub async fn start(&self, call: Call, inputs: Inputs) -> Outputs {
        let holder = self.endpoint.wait_for(|way| match way {
            Way::Calls(holder, _) if holder.takes_calls() && self.may_use(way) => Some(holder.clone()),
            _ => None,
        });
        holder.await.start(call, inputs)
    }

    /// Returns when its credentials are revoked, or when no holder is left for it.
    pub async fn wait_for_end(&self) {
        let endpoint = &self.endpoint;
        loop {
            endpoint.wait_for(|way| (!self.may_use(way)).then_some(())).await;
            let is_stopping = *endpoint.server.is_stopping.borrow();
            let next = endpoint.wait_for(|way| (!matches!(way, Way::None)).then(|| self.may_use(way)));
            if timeout(if is_stopping { NOTICED_WITHIN } else { SUCCESSOR_WITHIN }, next).await != Ok(true) {
                return;
            }
        }
    }

    fn may_use(&self, way: &Way) -> bool {
        matches!(way, Way::Calls(_, settings) if settings.admits_like(&self.settings))
    }
}
