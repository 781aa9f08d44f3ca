//! Joins what the storage nodes report about a pool. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use tokio::time::Instant;

/// A volume that no leader has reported for this long leaves the view. That outlasts an election, and a server that is cut
/// off from the storage nodes then lets its clients search for its successor.
const KEPT_FOR: Duration = Duration::from_secs(5);

/// A pool as one server knows it. It may be outdated at any time: only the epoch of a volume protects it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct View {
    pub volumes: BTreeMap<VolumeId, v1::PoolVolume>,
    /// By their names as holders.
    pub servers: BTreeSet<String>,
    pub(crate) api_addresses: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Reports {
    /// By the address of the storage node, with the time of its last answer.
    of_nodes: BTreeMap<String, (Instant, v1::PoolView)>,
    /// The latest report of each volume, and when it was last confirmed.
    volumes: BTreeMap<VolumeId, (Instant, v1::PoolVolume)>,
    /// They stay while no node answers.
    api_addresses: BTreeSet<String>,
}

impl Reports {
    pub fn is_empty(&self) -> bool {
        self.of_nodes.is_empty()
    }

    /// `None`: nothing has changed. Returns whether the node's report is known now.
    pub fn on_answer(&mut self, address: &str, now: Instant, report: Option<v1::PoolView>) -> bool {
        self.of_nodes.extend(report.map(|report| (address.to_owned(), (now, report))));
        self.of_nodes.get_mut(address).map(|(at, _)| *at = now).is_some()
    }

    pub fn view(&mut self, now: Instant) -> View {
        self.of_nodes.retain(|_, (at, _)| now < *at + KEPT_FOR);
        self.volumes.retain(|_, (at, _)| now < *at + KEPT_FOR);
        let age = |volume: &v1::PoolVolume| (volume.term, volume.epoch);
        for (at, report) in self.of_nodes.values() {
            for volume in &report.volumes {
                let Ok(id) = volume.volume_id.parse() else { continue };
                if self.volumes.get(&id).is_none_or(|(known_at, known)| (age(volume), at) >= (age(known), known_at)) {
                    self.volumes.insert(id, (*at, volume.clone()));
                }
            }
        }
        let reports = || self.of_nodes.values().map(|(_, report)| report);
        if reports().any(|report| !report.api_addresses.is_empty()) {
            self.api_addresses = reports().flat_map(|report| report.api_addresses.iter().cloned()).collect();
        }
        View {
            volumes: self.volumes.iter().map(|(id, (_, volume))| (*id, volume.clone())).collect(),
            servers: reports().flat_map(|report| report.servers.iter().cloned()).collect(),
            api_addresses: self.api_addresses.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(term: u64, holder: &str) -> Option<v1::PoolView> {
        let volume_id = "00000000-0000-0000-0000-000000000001".into();
        let volume = v1::PoolVolume { volume_id, term, holder: holder.into(), ..v1::PoolVolume::default() };
        Some(v1::PoolView { volumes: vec![volume], api_addresses: vec!["c".into()], ..v1::PoolView::default() })
    }

    #[test]
    fn the_latest_leader_counts_and_its_report_outlasts_an_election_but_not_an_outage() {
        let (mut reports, start) = (Reports::default(), Instant::now());
        let holders = |view: View| view.volumes.into_values().map(|volume| volume.holder).collect::<Vec<_>>();
        reports.on_answer("a", start, report(2, "new"));
        reports.on_answer("b", start, report(1, "old"));
        assert_eq!(holders(reports.view(start)), ["new"]);
        reports.on_answer("a", start, Some(v1::PoolView::default()));
        assert_eq!(holders(reports.view(start + KEPT_FOR / 2)), ["new"]);

        let view = reports.view(start + KEPT_FOR);
        assert!(view.volumes.is_empty() && view.api_addresses.contains("c"));
        assert!(!reports.on_answer("a", start + KEPT_FOR, None), "the node has to send its report again");
    }
}
