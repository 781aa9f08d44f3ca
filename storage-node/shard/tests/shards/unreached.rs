//! A host that reaches some replicas of its volume, and not the leader.

use std::time::Duration;

use holdfast_attach_client::Phase;
use holdfast_storage_node_shard::{ClientId, ClientRole};
use holdfast_wire_protocol::session::{Claim, Epoch, Instance, Request};

use crate::host::Host;
use crate::snapshots::Writer;
use crate::world::{Cluster, node};

#[test]
fn a_host_without_a_connection_to_the_leader_attaches_and_writes() {
    let mut cluster = Cluster::new();
    let follower = (cluster.leader().unwrap() + 1) % 3;
    let mut host = Host::attach(&cluster, &[follower]);
    assert!(host.write_for(&mut cluster, 3) > 0);
    assert_eq!(cluster.leader(), Some(follower));
}

#[test]
fn a_silent_leader_on_the_same_host_is_replaced_and_returns_only_when_it_answers() {
    let mut cluster = Cluster::new();
    let local = cluster.leader().unwrap();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    host.client.on_local(node(local));
    assert!(host.write_for(&mut cluster, 2) > 0);
    host.unreached.push(local);
    assert!(host.write_for(&mut cluster, 4) > 1);
    let moved_in = cluster.term();
    assert!(host.write_for(&mut cluster, 20) > 50);
    assert_eq!(cluster.term(), moved_in);

    host.unreached.clear();
    host.client.on_connected(cluster.now, node(local));
    host.write_for(&mut cluster, 5);
    assert_eq!(cluster.leader(), Some(local));
}

#[test]
fn a_slow_leader_does_not_hand_back_to_replicas_out_of_reach() {
    let mut cluster = Cluster::new();
    let follower = (cluster.leader().unwrap() + 1) % 3;
    cluster.slow = Some(follower);
    let mut host = Host::attach(&cluster, &[follower]);
    // It tries the third replica once.
    host.write_for(&mut cluster, 30);
    let final_term = cluster.term();
    assert!(host.write_for(&mut cluster, 30) > 30);
    assert_eq!((cluster.leader(), cluster.term()), (Some(follower), final_term));
}

#[test]
fn a_holder_that_was_replaced_is_fenced_by_a_follower() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    let mut host = Host::attach(&cluster, &[0, 1, 2]);
    assert!(host.write_for(&mut cluster, 1) > 0);
    host.unreached.extend([leader, 9]);
    Writer::attach(&mut cluster, 1);
    host.write_for(&mut cluster, 4);
    assert_eq!((host.client.status().phase, cluster.leader()), (Phase::Fenced, Some(leader)));
}

#[test]
fn only_a_client_with_a_right_to_the_volume_moves_the_leader_and_not_at_any_rate() {
    let mut cluster = Cluster::new();
    Writer::attach(&mut cluster, 1);
    cluster.pass(Duration::from_secs(2));
    let moves = |cluster: &mut Cluster, role: ClientRole, claim: Claim| {
        let (leader, volume) = (cluster.leader().unwrap(), cluster.volume);
        cluster.request_as((leader + 1) % 3, ClientId(1), role, Request::Lead { volume, claim });
        cluster.pass(Duration::from_millis(300));
        cluster.leader() != Some(leader)
    };
    let agent_of = |host: &str| ClientRole::NodeAgent(host.into());
    let attaches = |take_over| Claim::Attaches { instance: Instance(2), take_over };
    for (role, claim) in [
        (agent_of("b"), Claim::Holds(Epoch(1))),
        (agent_of("a"), attaches(true)),
        (ClientRole::Agent, Claim::Holds(Epoch(0))),
        (ClientRole::Agent, Claim::Holds(Epoch(2))),
        (ClientRole::Agent, attaches(false)),
    ] {
        assert!(!moves(&mut cluster, role.clone(), claim), "{role:?} {claim:?}");
    }
    assert!(moves(&mut cluster, agent_of("a"), Claim::Holds(Epoch(1))));
    assert!(!moves(&mut cluster, ClientRole::Agent, attaches(true)), "the leader is new");
    cluster.pass(Duration::from_secs(1));
    assert!(moves(&mut cluster, ClientRole::Agent, attaches(true)));
}
