//! Storage nodes and servers that are stopped, lost or slow.

use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::{Client, tls_from_files};
use holdfast_wire_api::v1;

use super::{Volume, assert_neither_waits_nor_replaces, start};
use crate::copied_nodes::listed;
use crate::harness::{Cluster, until, wait_for};
use crate::keyspaces::credentials;
use crate::model::Model;
use crate::rot::dev;
use crate::salvage::{lose_disk, run};
use crate::workload::{End, Workload, verify};

/// Does what the operator does when a storage node has been unreachable for long.
fn mark_away(cluster: &Cluster, node: &str) {
    let file = |name: &str| cluster.dir().join("pki").join(name);
    let tls = tls_from_files(&file("admin.pem"), &file("admin.key"), &file("ca.pem")).expect("credentials");
    let addresses = listed(cluster).iter().map(|node| node["api"].as_str().expect("an address").to_owned()).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(addresses, tls);
        let call = client.call(|mut client| {
            let request = v1::SetNodeStateRequest { node: node.to_owned(), state: v1::NodeState::Away.into() };
            async move { client.set_node_state(request).await }
        });
        call.await.expect("the state is accepted");
    });
}

#[test]
fn a_stopped_node_that_a_quorum_needs_is_started_and_not_replaced() {
    let cluster = start(&[]);
    let mut triple = Volume::create(&cluster, "triple", 3);
    let single = Volume::create(&cluster, "single", 1);
    let node = cluster.leader("single");
    dev(&cluster, "stop", &node);
    triple.write(7);
    let mut advice = vec![
        cluster.advice_for(Reason::NodeUnreachable, "explain cluster", "start it"),
        cluster.advice_for(Reason::CatalogueDegraded, "explain cluster", &format!("bring {node} back")),
        cluster.advice_for(Reason::ReplicaUnreachable, "explain volume triple", "start the node"),
        cluster.advice_for(Reason::QuorumLost, "explain volume single", &format!("start {node}")),
        cluster.advice_for(Reason::VolumeUnavailable, "volume create copy --from-volume single --replicas 1", "start"),
    ];
    mark_away(&cluster, &node);
    advice.push(cluster.advice_for(Reason::Away, "explain cluster", "start it"));
    advice.iter().for_each(assert_neither_waits_nor_replaces);
    dev(&cluster, "start", &node);
    cluster.wait_remedied(advice);
    triple.assert_content();
    single.assert_content();
}

#[test]
fn a_lost_node_is_replaced_and_removed() {
    let cluster = start(&[]);
    let volume = Volume::create(&cluster, "v", 3);
    lose_disk(&cluster, "node-2");
    let replacement = cluster.advice_for(Reason::NodeUnreachable, "explain cluster", "if it is lost permanently");
    run(&cluster, replacement.command("node replace"));
    let advice = [
        cluster.advice_for(Reason::CopyLost, "explain volume v", "as soon as a disk can take it"),
        cluster.advice_for(Reason::DiskLost, "explain cluster", "until all volumes are healthy"),
        cluster.advice_for(Reason::NowhereToGo, "explain volume v", "add a node"),
    ];
    run(&cluster, "node add node-3");
    cluster.wait_remedied(advice);
    let removal = cluster.advice_for(Reason::NodeUnreachable, "explain cluster", "if it does not return");
    run(&cluster, removal.command("node remove"));
    cluster.wait_remedied([replacement, removal]);
    wait_for("no problem is left", || cluster.must(&["explain", "cluster"]).contains("no problems").then_some(()));
    dev(&cluster, "stop", "node-1");
    volume.assert_content();
}

#[test]
fn a_volume_takes_snapshots_while_it_is_led_from_a_disk_that_was_declared_lost() {
    let cluster = start(&[]);
    let mut volume = Volume::create(&cluster, "v", 3);
    dev(&cluster, "stop", "node-2");
    replace_node(&cluster, "node-2");
    dev(&cluster, "start", "node-2");
    // Only node-2 can be elected afterwards, because node-1 lacks this write.
    dev(&cluster, "stop", "node-1");
    volume.write(7);
    dev(&cluster, "stop", "node-0");
    dev(&cluster, "start", "node-1");
    volume.assert_content();
    dev(&cluster, "start", "node-0");
    cluster.wait_volume("v", "its leader is known", |volume| volume["health"] == "degraded");
    run(&cluster, "snapshot create v first");

    let advice = cluster.advice_for(Reason::DiskFailed, "explain cluster", "give the node a new disk");
    lose_disk(&cluster, "node-2");
    dev(&cluster, "start", "node-2");
    cluster.wait_remedied([advice]);
    volume.assert_content();
}

/// It is refused until the metadata leader has noticed which nodes run.
fn replace_node(cluster: &Cluster, node: &str) {
    wait_for("the node is replaced", || cluster.run(&["node", "replace", node]).status.success().then_some(()));
}

#[test]
fn a_node_is_not_replaced_while_another_one_with_the_same_volume_is_away() {
    let cluster = start(&[]);
    run(&cluster, "node add node-3");
    let volume = Volume::create(&cluster, "v", 4);
    for node in ["node-2", "node-3"] {
        dev(&cluster, "stop", node);
    }
    let quorum = cluster.advice_for(Reason::QuorumLost, "explain cluster", "start");
    let replacement = cluster.advice_for(Reason::LosesQuorum, "node replace node-2", "start their nodes");
    dev(&cluster, "start", "node-3");
    replace_node(&cluster, "node-2");
    run(&cluster, "node add node-4");
    cluster.wait_remedied([quorum, replacement]);
    volume.assert_content();
}

#[test]
fn a_move_to_a_stopped_node_is_not_waited_for() {
    let cluster = start(&["--nodes", "4"]);
    dev(&cluster, "stop", "node-3");
    let stopped_node = cluster.advice_for(Reason::NodeUnreachable, "explain node node-3", "start it");
    run(&cluster, "disk remove node-2");
    let removal = cluster.advice_for(Reason::DiskRemoving, "explain node node-2", "cannot move now");
    let creation = cluster.advice_for(Reason::WaitingForReplica, removal.command("explain"), "no progress");
    assert_eq!(creation.command("explain"), "explain node node-3");
    dev(&cluster, "start", "node-3");
    cluster.wait_remedied([stopped_node, removal, creation]);

    let volume = Volume::create(&cluster, "v", 3);
    let advice = cluster.advice_for(Reason::NoDisk, "explain node node-2", "add a disk");
    lose_disk(&cluster, "node-2");
    dev(&cluster, "start", "node-2");
    cluster.wait_remedied([advice]);
    volume.assert_content();
}

#[test]
fn a_replica_on_an_older_node_is_not_waited_for_and_votes_after_the_upgrade() {
    let cluster = start(&[]);
    run(&cluster, "volume create v --size 4Mi");
    // Shared attachments are log entries of version 7.
    let mut volume = Volume { socket: cluster.attach("v", "local", &["--shared"]), content: Vec::new() };
    volume.write(1);
    run(&cluster, "node add node-3");
    let older_node = cluster.spawn_node("node-3", cluster.take_over_node("node-3"), &["--protocol-max", "6"]);
    run(&cluster, "volume set v --replicas 4");
    let commands = ["explain volume v", "explain cluster"];
    let advice = commands.map(|command| cluster.advice_for(Reason::NodeOutdated, command, "upgrade the node"));
    for command in commands {
        let explanation = run(&cluster, command);
        assert!(!explanation.contains("catching up"), "{explanation}");
    }
    drop(older_node);
    dev(&cluster, "start", "node-3");
    cluster.wait_remedied(advice);
    volume.assert_content();
}

#[test]
fn a_slow_replica_catches_up_and_is_moved_to_another_node() {
    let cluster = start(&[]);
    run(&cluster, "volume create v --size 4Mi");
    let socket = cluster.attach("v", "local", &[]);
    // The start of the node needs some flushes.
    let fault = ["--device-fault", "slow ms=3000 on=flush after=30"];
    let _node = cluster.spawn_node("node-2", cluster.take_over_node("node-2"), &fault);
    let workload = Workload::start_with(4 << 20, 1, &socket, Model::new(256), 1);
    let lag = cluster.advice_for(Reason::ReplicaBehind, "explain volume v", "wait");
    // The slow replica needs half a minute for the writes of each further second.
    let outcome = workload.stop();
    assert_eq!(outcome.end, End::Stopped);
    cluster.wait_remedied([lag]);

    let workload = Workload::start_with(64 << 10, 1, &socket, outcome.model, 2);
    let slowness = cluster.advice_for(Reason::NodeSlow, "explain cluster", "add a node");
    run(&cluster, "node add node-3");
    run(&cluster, slowness.command("node remove"));
    cluster.wait_volume("v", "the replica has moved", |volume| !volume["replicas"].to_string().contains("node-2"));
    cluster.wait_remedied([slowness]);
    verify(&socket, &mut workload.stop().model);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_keyspace_without_a_server_is_served_when_its_servers_start() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with_disks("1GiB", &["--serve", "etcd"], &[]);
    let client = credentials(&cluster, "default")?.client(0)?;
    until("a key is written", async || client.put("key", "value").await.is_ok()).await?;
    cluster.restart(&[], None);
    let advice = cluster.advice_for(Reason::NoServer, "explain cluster", "start the cluster with `--serve");
    cluster.restart(&["--serve", "etcd"], None);
    cluster.wait_remedied([advice]);
    until("the key is read", async || {
        client.get("key").await.is_ok_and(|(_, key)| key.is_some_and(|key| key.value[..] == *b"value"))
    })
    .await
}
