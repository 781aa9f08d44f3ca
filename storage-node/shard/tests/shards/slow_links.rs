//! Links that are slow and alive: the node behind one does not lead for long, and is named.

use std::time::Duration;

use crate::host::Host;
use crate::world::{Cluster, SlowLink, node};

fn slow_link_of_the_leader(depth: u64, delay_ms: u64, per_kib: Duration) {
    let mut cluster = Cluster::new();
    let slow = cluster.leader().unwrap();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.client.on_local(node(slow));
    host.write_for(&mut cluster, 1);
    host.depth = depth;
    cluster.slow_link = Some(SlowLink { node: slow, delay: Duration::from_millis(delay_ms), per_kib });
    host.write_for(&mut cluster, 18);
    let (leader, term) = (cluster.leader().unwrap(), cluster.term());
    assert_ne!(leader, slow);
    host.write_for(&mut cluster, 12);
    assert_eq!(cluster.shards[leader].report().volumes[0].slow, [node(slow)]);
    assert_eq!(cluster.term(), term, "the leadership has not returned to the client's host");
}

#[test]
fn a_leader_whose_link_has_a_long_delay_hands_over_and_is_named() {
    for delay_ms in [30, 90] {
        slow_link_of_the_leader(1, delay_ms, Duration::ZERO);
    }
}

/// The writes in flight need longer than one transfer may take.
#[test]
fn a_leader_whose_link_is_narrow_hands_over_and_is_named() {
    slow_link_of_the_leader(32, 1, Duration::from_millis(10));
}
