//! Decides what the claims of a TableStore request. Pure.

use holdfast_crds::TableStoreSpec;
use holdfast_reasons::Obstacle;
use holdfast_service_names::tables::{
    PART_QUOTA_BYTES, Parts, part_quota_bytes, part_volume_bytes, size_of_store, volume_sizes,
};
use holdfast_wire_api::v1;

use crate::service::parts::{GROWS_FROM_PERCENT, bytes_or_zero};

/// By their parts. `present`: what they request now. A request cannot be taken back.
pub fn claim_sizes(
    spec: &TableStoreSpec,
    servers: usize,
    present: &[u64],
    served: Option<&v1::TableStoreStatus>,
) -> Result<Vec<u64>, Obstacle> {
    let size = bytes_or_zero(Some(&spec.size))?;
    let size_max = bytes_or_zero(spec.max_size.as_ref())?;
    let parts = spec.parts.map_or(Parts::ForServers(servers), |parts| Parts::Given(parts as usize));
    if present.is_empty() {
        return Ok(volume_sizes(size, parts, &[])[..1].to_vec());
    }
    let Some(served) = served.filter(|status| status.served && !status.lacks_volume(present.len())) else {
        return Ok(present.to_vec());
    };
    let present_size = size_of_store(present);
    let sizes = volume_sizes(size.max(present_size), parts, present);
    // The figures of the servers are no reason to grow while another growth is under way.
    let has_requested_size = served.size_bytes == size_of_store(&sizes);
    let larger_size = size_max.min(present_size + present_size / 4);
    if has_requested_size && larger_size > present_size && needs_space(served) {
        return Ok(grow(present, larger_size));
    }
    Ok(sizes)
}

fn needs_space(served: &v1::TableStoreStatus) -> bool {
    let is_nearly_full = |used_bytes: u64, bytes: u64| used_bytes * 100 >= bytes * GROWS_FROM_PERCENT;
    // A part that cannot grow stays nearly full until it has given items to the parts that were added for it.
    let mut growing_parts = served.parts.iter().filter(|part| part.quota_bytes < *PART_QUOTA_BYTES.end());
    is_nearly_full(served.used_bytes, served.size_bytes)
        || growing_parts.any(|part| is_nearly_full(part.used_bytes, part.quota_bytes))
}

/// All parts grow by one factor, so the fullest one gets room also if it is the largest.
fn grow(present: &[u64], size: u64) -> Vec<u64> {
    let present_size = u128::from(size_of_store(present));
    let scale = |bytes: &u64| {
        let quota_bytes = (u128::from(part_quota_bytes(*bytes)) * u128::from(size)).div_ceil(present_size) as u64;
        part_volume_bytes(quota_bytes.min(*PART_QUOTA_BYTES.end())).max(*bytes)
    };
    // What the largest parts cannot take goes to the others, or to new ones.
    volume_sizes(size, Parts::Given(present.len()), &Vec::from_iter(present.iter().map(scale)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// With three servers, and in mebibytes. `served`: the use and the quota of each part; none if the store is not served.
    fn quotas(spec: &Value, present: &[u64], served: &[(u64, u64)]) -> Vec<u64> {
        let present: Vec<_> = present.iter().map(|quota| part_volume_bytes(quota << 20)).collect();
        let mut status = v1::TableStoreStatus { served: !served.is_empty(), ..Default::default() };
        for (used, quota) in served {
            status.parts.push(v1::TablePart { used_bytes: used << 20, quota_bytes: quota << 20, ..Default::default() });
            status.used_bytes += used << 20;
            status.size_bytes += quota << 20;
        }
        let sizes = claim_sizes(&serde_json::from_value(spec.clone()).unwrap(), 3, &present, Some(&status)).unwrap();
        sizes.into_iter().map(|bytes| part_quota_bytes(bytes) >> 20).collect()
    }

    #[test]
    fn further_parts_are_claimed_only_while_the_store_is_served_and_lacks_none() {
        let spec = json!({ "size": "900Mi" });
        assert_eq!(quotas(&spec, &[], &[]), [300]);
        assert_eq!(quotas(&spec, &[300], &[]), [300]);
        assert_eq!(quotas(&spec, &[300], &[(0, 300), (0, 0)]), [300]);
        assert_eq!(quotas(&spec, &[300], &[(0, 300)]), [300; 3]);
    }

    #[test]
    fn new_parts_get_a_share_of_the_present_size_and_unequal_ones_grow_by_one_factor() {
        assert_eq!(quotas(&json!({ "size": "64Mi", "parts": 3 }), &[900], &[(0, 900)]), [900, 300, 300]);
        assert_eq!(
            quotas(&json!({ "size": "64Mi", "maxSize": "9Gi" }), &[800, 200], &[(700, 800), (0, 200)]),
            [1000, 250]
        );
    }

    #[test]
    fn one_nearly_full_part_lets_all_grow_once_and_up_to_the_limit() {
        let spec = json!({ "size": "200Mi", "maxSize": "300Mi" });
        assert_eq!(quotas(&spec, &[100; 2], &[(0, 100), (79, 100)]), [100; 2]);
        assert_eq!(quotas(&spec, &[100; 2], &[(0, 100), (80, 100)]), [125; 2]);
        assert_eq!(quotas(&spec, &[125; 2], &[(0, 125), (99, 100)]), [125; 2]);
        assert_eq!(quotas(&spec, &[125; 2], &[(0, 125), (100, 125)]), [150; 2]);
        assert_eq!(quotas(&json!({ "size": "200Mi" }), &[100; 2], &[(99, 100); 2]), [100; 2]);
    }

    #[test]
    fn a_part_of_the_largest_size_gets_one_neighbour_and_no_more_while_it_gives_items_away() {
        let spec = json!({ "size": "1Gi", "maxSize": "8Ti", "parts": 1 });
        let large_part = (250 << 10, 256 << 10);
        let grown_quotas = quotas(&spec, &[256 << 10], &[large_part]);
        assert_eq!(grown_quotas, [256 << 10, 160 << 10]);
        assert_eq!(quotas(&spec, &grown_quotas, &[large_part, (0, 160 << 10)]), grown_quotas);
    }
}
