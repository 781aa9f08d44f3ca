//! Decides which VolumeSnapshots of one claim a schedule creates and deletes. Pure.

use std::cmp::Reverse;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::DynamicObject;

/// Leaves room in a name for the schedule, the time and the identifier.
const CLAIM_NAME_BYTES_MAX: usize = 160;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub is_due: bool,
    pub delete: Vec<String>,
    /// Of the newest snapshot.
    pub error: Option<String>,
}

/// The end of the UID distinguishes a claim from a former one of its name.
pub fn snapshot_name(schedule: &str, claim: &str, claim_uid: &str, time: Timestamp) -> String {
    let claim = claim.get(..CLAIM_NAME_BYTES_MAX).unwrap_or(claim).trim_end_matches('.');
    let suffix = claim_uid.get(claim_uid.len().saturating_sub(4)..).unwrap_or_default();
    format!("{claim}-{schedule}-{}-{suffix}", time.strftime("%Y%m%d-%H%M"))
}

/// `due_name`: of the snapshot for the last time of the schedule. Only ready snapshots displace ready ones.
pub fn plan(mut snapshots: Vec<&DynamicObject>, due_name: &str, keep: usize) -> Plan {
    let is_due = snapshots.iter().all(|snapshot| snapshot.name_any() != due_name);
    snapshots.retain(|snapshot| snapshot.metadata.deletion_timestamp.is_none());
    snapshots.sort_by_key(|snapshot| {
        Reverse((snapshot.name_any() == due_name, snapshot.creation_timestamp(), snapshot.name_any()))
    });
    let mut plan = Plan { is_due, ..Plan::default() };
    let mut ready_count = 0;
    for (place, snapshot) in snapshots.into_iter().enumerate() {
        let status = &snapshot.data["status"];
        let was_never_taken = status["creationTime"].is_null() && status["readyToUse"] != true;
        if place == 0 {
            plan.error = status["error"]["message"].as_str().map(|error| format!("{}: {error}", snapshot.name_any()));
        } else if ready_count >= keep || was_never_taken {
            plan.delete.push(snapshot.name_any());
        }
        ready_count += usize::from(status["readyToUse"] == true);
    }
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The snapshots are named by their places, oldest first.
    fn plan_for(statuses: &[&Value], due_name: &str) -> Plan {
        let snapshot = |(place, status): (usize, &&Value)| {
            serde_json::from_value(json!({ "metadata": { "name": place.to_string() }, "status": status })).unwrap()
        };
        let snapshots: Vec<DynamicObject> = statuses.iter().enumerate().map(snapshot).collect();
        plan(snapshots.iter().collect(), due_name, 2)
    }

    #[test]
    fn snapshots_that_fail_neither_displace_good_ones_nor_pile_up() {
        let ready = &json!({ "readyToUse": true });
        let failed = &json!({ "error": { "message": "no space" } });
        assert_eq!(plan_for(&[ready, ready], "2"), Plan { is_due: true, ..Plan::default() });
        assert_eq!(plan_for(&[ready, ready, ready], "2"), Plan { delete: vec!["0".into()], ..Plan::default() });
        let expected = Plan { is_due: false, delete: vec!["2".into()], error: Some("3: no space".into()) };
        assert_eq!(plan_for(&[ready, ready, failed, failed], "3"), expected);
    }

    #[test]
    fn the_longest_names_give_a_valid_one() {
        assert_eq!(
            snapshot_name("hourly", "data", "1234-abcd", Timestamp::UNIX_EPOCH),
            "data-hourly-19700101-0000-abcd"
        );
        let name = snapshot_name(&"s".repeat(63), &"c.".repeat(126), "abcd", Timestamp::UNIX_EPOCH);
        assert!(name.len() <= 253 && !name.contains(".-"), "{name}");
    }
}
