//! A shard with more groups than one step handles.

use std::time::Duration;

use holdfast_types::id::{GroupId, VolumeId};

use crate::world::Cluster;

/// Loses the node that leads most of 13 volumes, and pauses the others. Returns the most groups that acted in one step
/// until all have leaders again.
fn widest_step_of_elections(groups_per_step: usize) -> usize {
    let mut cluster = Cluster::new();
    let mut groups = Vec::new();
    for number in 1..=13 {
        cluster.volume = VolumeId::from_bytes([number; 16]).unwrap();
        cluster.create_volume(&format!("v{number}"), 1 << 20, None);
        cluster.run_until("a leader of the volume", |cluster| cluster.leader().is_some());
        groups.push(GroupId::first(cluster.volume));
    }
    cluster.groups_per_step = groups_per_step;
    cluster.restart();
    cluster.pass(Duration::from_secs(2));
    let led =
        |cluster: &Cluster, node: usize| groups.iter().filter(|group| cluster.shards[node].leads(**group)).count();
    let lost = (0..3).max_by_key(|node| led(&cluster, *node)).unwrap();

    cluster.widest_step = 0;
    cluster.stop(lost);
    // Now every peer is suspected, and all deadlines are due together.
    cluster.now = cluster.now + Duration::from_secs(1);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(led(&cluster, (lost + 1) % 3) + led(&cluster, (lost + 2) % 3), groups.len());
    cluster.widest_step
}

#[test]
fn many_groups_elect_in_short_steps() {
    // Two whose deadline is due, and two that are notified.
    let [limited, unlimited] = [2, usize::MAX].map(widest_step_of_elections);
    assert!(limited <= 4 && unlimited > 4, "{limited} and {unlimited} groups in one step");
}
