//! Decides what the claims of an S3Store request. Pure.

use holdfast_crds::S3Store;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::s3::{desired_index_quota, index_quota_bytes, size_of_store};
use holdfast_service_names::s3_layout::{Layout, TooLarge};
use holdfast_types::units::{format_size, format_size_down};
use holdfast_wire_api::v1;

use crate::kind::Kind as _;
use crate::service::parts::{GROWS_FROM_PERCENT, bytes_or_zero};

/// A store that grows by itself leaves so many times the size of its index free, for that to grow too.
const INDEX_GROWTH: u64 = 3;
/// From 75 % on the index refuses buckets that have more than their part of it, so it may never get fuller.
const INDEX_GROWS_FROM_PERCENT: u64 = 70;

pub struct ClaimSizes {
    /// By their parts.
    pub sizes: Vec<u64>,
    /// Why they are less than the spec needs.
    pub shortfall: Option<Obstacle>,
}

/// `layout`: with its existing claims, or its sources. A request cannot be taken back, so none is made that does not fit.
pub fn claim_sizes(
    store: &S3Store,
    layout: Layout,
    served: Option<&v1::S3StoreStatus>,
) -> Result<ClaimSizes, Obstacle> {
    let present: Vec<_> = layout.volumes.iter().map(|volume| volume.bytes).collect();
    // Until its index has reported which data volumes it has, a new one might take the place of one that is missing.
    if store.last_status().size.is_none() && present.len() > 1 {
        return Ok(ClaimSizes { sizes: present, shortfall: None });
    }
    let present_size = size_of_store(present.get(1..).unwrap_or_default());
    let size = bytes_or_zero(Some(&store.spec.size))?.max(present_size);
    let index_size = bytes_or_zero(store.spec.index_size.as_ref())?;
    let index_bytes = served.map_or(0, |served| served.index_bytes);
    let plan =
        |size, index_size| layout.clone().volume_sizes(size, desired_index_quota(size, index_bytes).max(index_size));
    let index_fits = plan(size, index_size).is_ok_and(|sizes| index_quota_bytes(sizes[0]) >= index_size);
    let plan = |size| plan(size, if index_fits { index_size } else { 0 });
    let mut sizes = match plan(size) {
        Ok(sizes) => sizes,
        Err(TooLarge(possible_size)) => {
            let sizes = if present_size > 0 { plan(present_size).unwrap_or(present) } else { present };
            let room = format!("room for {} of its {}", format_size_down(possible_size), format_size(size));
            return Ok(ClaimSizes { sizes, shortfall: Some(shortfall(&room)) });
        }
    };
    if let Some(served) = served {
        let grown_size = grown_size(served, bytes_or_zero(store.spec.max_size.as_ref())?).max(size);
        let smaller = |TooLarge(possible_size)| plan(possible_size.saturating_sub(INDEX_GROWTH * sizes[0]).max(size));
        sizes = plan(grown_size).or_else(smaller).unwrap_or(sizes);
    }
    Ok(ClaimSizes { sizes, shortfall: (!index_fits).then(|| shortfall("no room for spec.indexSize")) })
}

/// A full index is a reason only if the size of the store is what limits it. Zero: it need not grow.
fn grown_size(served: &v1::S3StoreStatus, size_max: u64) -> u64 {
    let larger_size = size_max.min(served.size_bytes + served.size_bytes / 4);
    let index_quota = |size| desired_index_quota(size, served.index_bytes);
    let limits_index = (index_quota(served.size_bytes)..index_quota(larger_size)).contains(&served.index_quota_bytes);
    let is_due = served.used_bytes * 100 >= served.size_bytes * GROWS_FROM_PERCENT
        || limits_index && served.index_bytes * 100 >= served.index_quota_bytes * INDEX_GROWS_FROM_PERCENT;
    if is_due { larger_size } else { 0 }
}

fn shortfall(room: &str) -> Obstacle {
    Obstacle::new(
        Reason::ClaimPending,
        format!("the disks have {room}: add disks or storage nodes, or allow overcommit"),
    )
}

#[cfg(test)]
mod tests {
    use holdfast_service_names::s3_layout::{Disk, Volume};
    use serde_json::{Value, json};

    use super::*;
    use crate::service::parsed;

    const GIB: u64 = 1 << 30;
    /// Those of a store of 4 GiB.
    const PRESENT: [u64; 2] = [256 << 20, 4120 << 20];

    fn plan(spec: &Value, served: Option<v1::S3StoreStatus>, free_bytes: u64) -> ClaimSizes {
        let volume = |bytes| Volume { bytes, claimed_bytes: bytes, disks: vec!["disk".into()], is_fixed: false };
        let disks = [("disk".into(), Disk { node: "node".into(), free_bytes, takes_new_volumes: true })].into();
        let layout = Layout { disks, replicas: 1, volumes: PRESENT.map(volume).into() };
        let status = json!({ "size": served.as_ref().map(|_| "4Gi") });
        claim_sizes(&parsed("a", spec, &status), layout, served.as_ref()).unwrap()
    }

    fn served(used_percent: u64, index_mib: u64, index_quota_mib: u64) -> Option<v1::S3StoreStatus> {
        Some(v1::S3StoreStatus {
            size_bytes: 4 * GIB,
            used_bytes: (4 * GIB * used_percent).div_ceil(100),
            index_bytes: index_mib << 20,
            index_quota_bytes: index_quota_mib << 20,
            ..Default::default()
        })
    }

    #[test]
    fn a_nearly_full_store_grows_by_a_quarter_and_stops_at_its_limit_or_before_that_of_the_disks() {
        for (served, size_max, free_mib, expected_mib) in [
            (served(79, 0, 32), "6Gi", 9000, 4096),
            (served(80, 0, 32), "6Gi", 9000, 5120),
            (served(80, 0, 32), "4200Mi", 9000, 4200),
            (served(80, 0, 32), "6Gi", 1000, 4328),
            (served(10, 30, 32), "6Gi", 9000, 4096),
            (served(10, 250, 256), "6Gi", 9000, 5120),
            (served(10, 190, 256), "6Gi", 9000, 5120),
            (served(10, 999, 1000), "6Gi", 9000, 4096),
        ] {
            let planned = plan(&json!({ "size": "4Gi", "maxSize": size_max }), served, free_mib << 20);
            assert_eq!((size_of_store(&planned.sizes[1..]) >> 20, planned.shortfall), (expected_mib, None));
        }
    }

    #[test]
    fn a_size_that_does_not_fit_claims_nothing_and_the_index_still_grows() {
        for (spec, expected) in [
            (json!({ "size": "8Gi" }), "room for 4.8GiB of its 8GiB"),
            (json!({ "size": "4Gi", "indexSize": "1Gi" }), "no room for spec.indexSize"),
        ] {
            let planned = plan(&spec, served(10, 17, 32), GIB);
            assert_eq!(planned.sizes, [384 << 20, PRESENT[1]]);
            assert!(planned.shortfall.unwrap().message.contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_store_with_former_claims_gets_no_empty_volume_before_it_was_served() {
        let spec = json!({ "size": "6Ti" });
        assert_eq!(plan(&spec, None, 1 << 50).sizes, PRESENT);
        assert_eq!(plan(&spec, served(0, 0, 32), 1 << 50).sizes.len(), 3);
    }
}
