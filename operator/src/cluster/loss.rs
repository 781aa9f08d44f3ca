//! Chooses the storage node that has been unavailable for so long that its replicas are recreated on others. Pure.
//!
//! Nodes are marked as away one at a time, the one that disconnected first comes first, and only while fewer than half
//! of the nodes are away. If many are unavailable at the same time, the cause is probably a network or power failure.
//! Copying data that returns with the nodes would only delay the recovery. Time counts only while this process
//! observes the cluster, so that no node is late after a power failure of the whole site.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_wire_api::v1;
use k8s_openapi::jiff::Timestamp;

use super::observed::Catalogue;

/// What to do about unavailable nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The node to mark as away now.
    pub away: Option<String>,
    /// Why no node is marked as away although one is late.
    pub blocked: Option<String>,
}

/// `disconnected_since`: nodes that are not connected, by name, with the time when they disconnected. `observed_since`: since
/// when this process has observed the metadata plane as available.
pub fn judge(
    catalogue: &Catalogue,
    disconnected_since: &BTreeMap<String, Timestamp>,
    observed_since: Timestamp,
    timeout: Duration,
    now: Timestamp,
) -> Verdict {
    let members = catalogue.nodes.iter().filter(|node| node.state() != v1::NodeState::Removed).count();
    let away = catalogue.nodes.iter().filter(|node| node.state() == v1::NodeState::Away).count();
    let late = |node: &&v1::ClusterNode| {
        let since = disconnected_since.get(&node.name)?.max(&observed_since);
        let gone = now.duration_since(*since);
        let is_late = matches!(node.state(), v1::NodeState::Active | v1::NodeState::Draining) && !node.connected;
        (is_late && Duration::try_from(gone).is_ok_and(|gone| gone >= timeout)).then_some(*since)
    };
    let mut late: Vec<_> = catalogue.nodes.iter().filter_map(|node| Some((late(&node)?, node.name.clone()))).collect();
    late.sort();
    let unavailable = away + late.len();
    let Some((_, name)) = late.into_iter().next() else { return Verdict::default() };
    if (away + 1) * 2 < members {
        return Verdict { away: Some(name), blocked: None };
    }
    let blocked = format!(
        "{name} has been unavailable for longer than nodeLossTimeout, but {unavailable} of {members} storage nodes are \
         unavailable, which is too many to recreate their replicas elsewhere: start them, or repair their network"
    );
    Verdict { away: None, blocked: Some(blocked) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(600);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Nodes a, b, c...: `A` connected, `G` disconnected, `W` away, `D` draining and disconnected.
    fn judged(nodes: &str, since: &[(&str, i64)], observing: i64, now: i64) -> Verdict {
        let node = |(i, kind): (usize, char)| v1::ClusterNode {
            name: char::from(b'a' + u8::try_from(i).unwrap()).to_string(),
            connected: kind == 'A',
            state: match kind {
                'W' => v1::NodeState::Away,
                'D' => v1::NodeState::Draining,
                _ => v1::NodeState::Active,
            }
            .into(),
            ..v1::ClusterNode::default()
        };
        let catalogue = Catalogue { nodes: nodes.chars().enumerate().map(node).collect(), ..Catalogue::default() };
        let since = since.iter().map(|(name, since)| ((*name).to_owned(), at(*since))).collect();
        judge(&catalogue, &since, at(observing), TIMEOUT, at(now))
    }

    fn away(name: &str) -> Verdict {
        Verdict { away: Some(name.into()), blocked: None }
    }

    #[test]
    fn a_node_is_away_after_the_timeout_and_no_sooner() {
        assert_eq!(judged("AGA", &[("b", 100)], 0, 699), Verdict::default());
        assert_eq!(judged("AGA", &[("b", 100)], 0, 700), away("b"));
        assert_eq!(judged("AAA", &[("b", 100)], 0, 5000), Verdict::default(), "it is connected again");
        assert_eq!(judged("AGA", &[], 0, 5000), Verdict::default(), "the time of the disconnect is unknown");
        assert_eq!(judged("ADA", &[("b", 100)], 0, 5000), away("b"), "the replicas of a cordoned node are needed too");
    }

    #[test]
    fn time_counts_only_while_the_cluster_is_observed() {
        assert_eq!(judged("AGA", &[("b", 100)], 4000, 4599), Verdict::default());
        assert_eq!(judged("AGA", &[("b", 100)], 4000, 4600), away("b"));
    }

    #[test]
    fn the_node_gone_longest_is_first_and_half_are_never_marked() {
        assert_eq!(judged("AGGAA", &[("b", 200), ("c", 100)], 0, 5000), away("c"));
        assert_eq!(judged("AGWAA", &[("b", 200), ("c", 100)], 0, 5000), away("b"));
        let blocked = judged("AGWA", &[("b", 200), ("c", 100)], 0, 5000);
        assert_eq!(blocked.away, None);
        assert!(blocked.blocked.unwrap().contains("2 of 4 storage nodes"));
        let blocked = judged("AGGWWA", &[("b", 200), ("c", 100)], 0, 5000);
        assert!(blocked.blocked.unwrap().contains("4 of 6 storage nodes"));
        assert_eq!(judged("GA", &[("a", 0)], 0, 5000).away, None);
    }
}
