//! What a server, and one tenant at it, may have under way.

use std::collections::HashMap;
use std::sync::Weak;

use holdfast_s3_data::{Buffers, Room, Share};
use holdfast_s3_engine::{Code, Result};
use parking_lot::Mutex;

/// On one server, for all stores.
const REQUESTS_MAX: usize = 4096;
const UPLOAD_BUFFER_BYTES: usize = 256 << 20;
pub const DOWNLOAD_BUFFER_BYTES: usize = 256 << 20;
const LISTING_BUFFER_BYTES: usize = 128 << 20;
/// A copy keeps memory of uploads while it waits for that of downloads, and the other way round. So few cannot take all of
/// the former.
const COPIES_MAX: usize = 32;
/// Under a small quota, a few writers can still replace objects at the same time.
const UNCOMMITTED_BYTES_MIN: u64 = 16 << 20;

/// What the gateways of one server share.
pub struct Resources {
    pub uploads: Buffers,
    pub downloads: Buffers,
    listings: Buffers,
    copies: Buffers,
    requests: Buffers,
    /// The tenants that are the same in all stores.
    pub(crate) namespaces: Mutex<LimitsByTenant>,
}

pub(crate) type LimitsByTenant = HashMap<String, Weak<Limits>>;

/// Those of one tenant.
pub(crate) struct Limits {
    pub uploads: Share,
    pub downloads: Share,
    pub listings: Share,
    pub copies: Share,
    requests: Share,
}

/// The bytes of the bodies that a gateway is receiving, by the owners of their quotas. The index does not know of them yet.
#[derive(Default)]
pub(crate) struct Uncommitted(Mutex<HashMap<String, u64>>);

/// What one body has of those.
pub(crate) struct Reservation<'a> {
    all: &'a Uncommitted,
    quotas: Vec<(String, u64)>,
    bytes: u64,
}

impl Default for Resources {
    fn default() -> Resources {
        Resources {
            uploads: Buffers::new(UPLOAD_BUFFER_BYTES),
            downloads: Buffers::new(DOWNLOAD_BUFFER_BYTES),
            listings: Buffers::new(LISTING_BUFFER_BYTES),
            copies: Buffers::new(COPIES_MAX),
            requests: Buffers::new(REQUESTS_MAX),
            namespaces: Mutex::default(),
        }
    }
}

impl Resources {
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            uploads: self.uploads.share(),
            downloads: self.downloads.share(),
            listings: self.listings.share(),
            copies: self.copies.share(),
            requests: self.requests.share(),
        }
    }
}

impl Limits {
    pub fn admit(&self) -> Result<Room> {
        let message =
            "a server takes 4,096 requests at a time, and at most half of them from one tenant: send fewer at once";
        self.requests.take_at_once(1).ok_or_else(|| Code::SlowDown.with(message))
    }
}

impl Uncommitted {
    pub fn reserve(&self, quotas: Vec<(String, u64)>) -> Reservation<'_> {
        Reservation { all: self, quotas, bytes: 0 }
    }
}

impl Reservation<'_> {
    /// One body alone is never refused here, since the index judges it.
    pub fn raise_to(&mut self, bytes: u64) -> Result<()> {
        if bytes <= self.bytes {
            return Ok(());
        }
        let added = bytes - std::mem::replace(&mut self.bytes, bytes);
        let mut fits = true;
        for (owner, quota) in &self.quotas {
            let mut all = self.all.0.lock();
            let total = all.entry(owner.clone()).or_default();
            *total += added;
            fits &= *total <= self.bytes.max(*quota).max(UNCOMMITTED_BYTES_MIN);
        }
        Code::SlowDown
            .unless(fits, "the uploads that are under way exceed the quota together: send fewer at once, or raise it")
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        for (owner, _) in self.quotas.drain(..) {
            let mut all = self.all.0.lock();
            let rest = all.remove(&owner).unwrap_or(0) - self.bytes;
            all.extend((rest > 0).then_some((owner, rest)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_that_each_fit_a_quota_do_not_exceed_it_together() {
        let uncommitted = Uncommitted::default();
        let reserve = |owner: &str| uncommitted.reserve(vec![(owner.into(), 100 << 20)]);
        let mut first = reserve("photos");
        first.raise_to(60 << 20).unwrap();
        assert_eq!(reserve("photos").raise_to(41 << 20).unwrap_err().code, Code::SlowDown);
        reserve("photos").raise_to(40 << 20).unwrap();
        reserve("films").raise_to(90 << 20).unwrap();
        drop(first);
        assert!(uncommitted.0.lock().is_empty());
    }
}
