use std::assert_matches;

use super::*;

fn names(count: usize) -> Vec<String> {
    (0..count).map(|i| format!("m-{i}")).collect()
}

fn empty(i: usize) -> Reported {
    Reported::Empty { node_id: format!("node-{i}") }
}

fn formatted(i: usize, cluster: &str) -> Reported {
    Reported::Formatted { node_id: format!("node-{i}"), cluster_id: cluster.into(), disk_id: format!("disk-{i}") }
}

fn silent() -> Reported {
    Reported::Nothing { why: "no address".into() }
}

fn reported(all: impl IntoIterator<Item = Reported>) -> BTreeMap<String, Reported> {
    all.into_iter().enumerate().map(|(i, reported)| (format!("m-{i}"), reported)).collect()
}

/// The world as the operator observes it: members that store the requests they got, and the record.
struct World {
    members: BTreeMap<String, Reported>,
    record: Option<Record>,
    minted: usize,
}

impl World {
    fn new(count: usize) -> World {
        World { members: reported((0..count).map(empty)), record: None, minted: 0 }
    }

    /// Executes one step. `crash`: the requests of the step are sent, but the answers are lost before they are
    /// recorded.
    fn step(&mut self, crash: bool) -> Step {
        let expected = names(self.members.len());
        let step = next(&expected, &self.members, self.record.as_ref());
        match &step {
            Step::Mint { initial_members } => {
                self.minted += 1;
                let initial_members = initial_members.iter().map(|(name, node_id)| InitialMember {
                    name: name.clone(),
                    node_id: node_id.clone(),
                    replica_id: format!("replica-{name}"),
                    zone: String::new(),
                });
                let record = Record {
                    balances: true,
                    cluster_id: format!("cluster-{}", self.minted),
                    initial_members: initial_members.collect(),
                    confirmed: BTreeMap::new(),
                };
                if !crash {
                    self.record = Some(record);
                }
            }
            Step::Adopt { cluster_id } => {
                self.record = Some(Record { cluster_id: cluster_id.clone(), ..Record::default() });
            }
            Step::RecordBootstrapped { disks } if !crash => {
                self.record.as_mut().unwrap().confirmed.extend(disks.clone());
            }
            Step::RecordBootstrapped { .. } => {}
            Step::Bootstrap { names } | Step::Join { names } => {
                let cluster = self.record.as_ref().unwrap().cluster_id.clone();
                let reached = if crash { 1 } else { names.len() };
                for name in &names[..reached] {
                    let i: usize = name[2..].parse().unwrap();
                    self.members.insert(name.clone(), formatted(i, &cluster));
                }
            }
            Step::Complete { .. } | Step::Wait { .. } | Step::Stuck { .. } => {}
        }
        step
    }

    fn run_until_idle(&mut self) {
        for _ in 0..20 {
            if matches!(self.step(false), Step::Complete { .. }) {
                return;
            }
        }
        panic!("the bootstrap does not finish: {:?} {:?}", self.members, self.record);
    }
}

#[test]
fn a_cluster_has_one_three_or_five_initial_members_and_the_others_join() {
    for (count, expected) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (8, 5)] {
        let mut world = World::new(count);
        world.run_until_idle();
        let record = world.record.unwrap();
        assert_eq!(record.initial_members.len(), expected, "{count}");
        assert!(record.is_bootstrapped());
        assert!(world.members.values().all(|reported| matches!(reported, Reported::Formatted { .. })));
    }
}

#[test]
fn no_cluster_is_created_before_every_member_has_answered() {
    let mut members = reported([empty(0), silent(), empty(2)]);
    let step = next(&names(3), &members, None);
    assert_matches!(&step, Step::Wait { silent, why } if silent == &["m-1"] && why.contains("no address"));
    members.remove("m-1");
    assert_matches!(next(&names(3), &members, None), Step::Wait { .. });
}

#[test]
fn a_crash_after_any_step_ends_in_one_cluster() {
    for crashes in 0u32..64 {
        let mut world = World::new(4);
        for line in 0..6 {
            world.step(crashes & (1 << line) != 0);
        }
        world.run_until_idle();
        let record = world.record.as_ref().unwrap();
        assert!(world.members.values().all(
            |reported| matches!(reported, Reported::Formatted { cluster_id, .. } if *cluster_id == record.cluster_id)
        ));
    }
}

#[test]
fn an_initial_member_with_an_empty_disk_joins_and_is_not_bootstrapped_again() {
    let mut world = World::new(3);
    world.run_until_idle();
    world.members.insert("m-1".into(), empty(1));
    assert_eq!(world.step(false), Step::Join { names: vec!["m-1".into()] });
}

#[test]
fn the_bootstrap_continues_with_the_others_while_one_member_is_silent() {
    let mut world = World::new(3);
    world.step(false);
    world.members.insert("m-0".into(), silent());
    assert_eq!(world.step(false), Step::Bootstrap { names: vec!["m-1".into(), "m-2".into()] });
    assert_matches!(world.step(false), Step::RecordBootstrapped { .. });
    assert_matches!(world.step(false), Step::Wait { .. });
    world.members.insert("m-0".into(), empty(0));
    assert_eq!(world.step(false), Step::Bootstrap { names: vec!["m-0".into()] });
}

#[test]
fn an_existing_cluster_is_recognised_while_some_members_are_silent() {
    let step = next(&names(3), &reported([silent(), formatted(1, "old"), empty(2)]), None);
    assert_eq!(step, Step::Adopt { cluster_id: "old".into() });
    let record = Record { cluster_id: "old".into(), ..Record::default() };
    let step = next(&names(3), &reported([silent(), formatted(1, "old"), empty(2)]), Some(&record));
    assert_eq!(step, Step::Join { names: vec!["m-2".into()] });
}

#[test]
fn disks_of_another_cluster_are_never_touched() {
    let record = Record { cluster_id: "ours".into(), ..Record::default() };
    for (members, record, reason) in [
        (reported([formatted(0, "a"), formatted(1, "b"), empty(2)]), None, Reason::DifferentClusters),
        (reported([formatted(0, "ours"), formatted(1, "theirs"), empty(2)]), Some(&record), Reason::ForeignCluster),
        (
            reported([empty(0), Reported::Unusable { why: "contains ext4".into() }, empty(2)]),
            None,
            Reason::DiskUnusable,
        ),
        (reported([empty(0), empty(0), empty(2)]), None, Reason::SameIdentity),
    ] {
        let step = next(&names(3), &members, record);
        assert_matches!(&step, Step::Stuck { reason: actual_reason, .. } if *actual_reason == reason);
    }
}

#[test]
fn one_bad_disk_does_not_stop_a_running_cluster() {
    let record = Record { cluster_id: "ours".into(), ..Record::default() };
    let members = reported([formatted(0, "ours"), Reported::Unusable { why: "contains ext4".into() }, empty(2)]);
    assert_eq!(next(&names(3), &members, Some(&record)), Step::Join { names: vec!["m-2".into()] });
}

/// The ConfigMap outlives operators, and is read by field name.
#[test]
fn the_record_keeps_its_stored_names() {
    let stored = r#"{"clusterId":"c","founders":[{"name":"m-0","nodeId":"n","replicaId":"r","zone":"z"}],"founded":{"m-0":"d"}}"#;
    let record: Record = serde_json::from_str(stored).unwrap();
    assert!(record.is_bootstrapped() && record.initial_members.len() == 1);
    assert_eq!(serde_json::to_string(&record).unwrap(), stored);
}

#[test]
fn the_initial_members_are_taken_from_each_zone_in_turn() {
    let members = ["a0", "a1", "a2", "b0", "b1", "c0"].map(|name| (name.to_owned(), Some(name[..1].to_owned())));
    assert_eq!(spread_over_zones(members.into()), ["a0", "b0", "c0", "a1", "b1", "a2"]);
}
