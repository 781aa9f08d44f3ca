//! Attachments: if a second holder takes a volume over, all writes of the first one fail permanently; a restarted agent
//! keeps its attachment.

use crate::harness::{Cluster, signal, wait_for};
use crate::membership::metadata_members;
use crate::model::Model;
use crate::nbd::{self, EIO};
use crate::refusals::refused;
use crate::rot::dev;
use crate::workload::{End, Workload, read_all, verify};

/// 4 MiB. It is so small that writes overlap, and that a new holder can read all of it while writes of the old one are
/// in flight.
const BLOCKS: usize = 1024;

fn rounds(variable: &str, default: u32) -> u32 {
    std::env::var(variable).map_or(default, |rounds| rounds.parse().expect("a number of rounds"))
}

#[test]
fn no_write_of_a_fenced_holder_lands_after_the_first_read_of_the_next() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let mut socket = cluster.attach("v", "a", &[]);
    let mut model = Model::new(BLOCKS);
    for round in 0..rounds("HOLDFAST_TAKE_OVER_ROUNDS", 20) {
        let (first, second) = if round % 2 == 0 { ("a", "b") } else { ("b", "a") };
        let workload = Workload::start(&socket, model, u64::from(round));
        workload.wait_completed(20);
        workload.wait_full();
        let next = cluster.attach("v", second, &["--take-over"]);
        let seen = read_all(&next, BLOCKS);
        let outcome = workload.join();
        assert_eq!(outcome.end, End::Error(EIO), "round {round}: the device of the first holder fails");
        model = outcome.model;
        model.check_all(&seen);
        // The first reads of the second holder decided which writes happened. All later reads must agree.
        verify(&next, &mut model);
        assert_eq!(cluster.attachment(first)["state"], "fenced");
        assert!(nbd::connect(&socket).is_err(), "a fenced device accepts no new clients");
        if round % 10 == 9 {
            // The fencing is permanent: a restarted agent knows about it, and does not attach the volume again.
            cluster.kill_agent(first);
            let path = socket.to_str().expect("a path in UTF-8");
            let again = cluster.run(&["attach", "v", "--nbd-socket", path, "--agent", first]);
            assert!(!again.status.success(), "the volume belongs to another holder: {again:?}");
            assert!(nbd::connect(&socket).is_err());
            assert_eq!(read_all(&next, BLOCKS), seen, "nothing has changed for the second holder");
        }
        cluster.must(&["detach", "v", "--agent", first]);
        socket = next;
    }
}

#[test]
fn a_killed_agent_resumes_its_epoch_with_all_acknowledged_writes() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let socket = cluster.attach("v", "local", &[]);
    let epoch = cluster.attachment("local")["epoch"].clone();
    let mut model = Model::new(BLOCKS);
    for round in 0..3 {
        let workload = Workload::start(&socket, model, 100 + round);
        workload.wait_completed(50);
        workload.wait_full();
        signal(cluster.agent_pid("local"), libc::SIGKILL);
        let outcome = workload.join();
        assert_eq!(outcome.end, End::Disconnected);
        model = outcome.model;
        cluster.attach("v", "local", &[]);
        let attachment = cluster.attachment("local");
        assert_eq!(attachment["epoch"], epoch, "the same holder, the same epoch: {attachment:#}");
        verify(&socket, &mut model);
    }
    let outcome = {
        let workload = Workload::start(&socket, model, 200);
        workload.wait_completed(50);
        workload.stop()
    };
    assert_eq!(outcome.end, End::Stopped);
    model = outcome.model;
    verify(&socket, &mut model);
}

#[test]
fn a_volume_can_be_detached_from_any_host() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    assert_eq!(cluster.must(&["volume", "fence", "v"]).trim(), "v is not attached");
    let socket = cluster.attach("v", "lost", &[]);
    let workload = Workload::start(&socket, Model::new(BLOCKS), 1);
    workload.wait_completed(20);
    assert_eq!(cluster.json(&["volume", "fence", "v", "--json"])["fenced"], "lost");
    assert_eq!(workload.join().end, End::Error(EIO), "the device of the former holder fails");
    cluster.must(&["volume", "delete", "v"]);
}

#[test]
fn a_volume_without_a_leader_is_still_attached() {
    let cluster = Cluster::start(&["--nodes", "4"]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi", "--replicas", "4"]);
    cluster.attach("v", "first", &[]);
    // Two of four replicas cannot elect a leader. The metadata plane has three members, and works without one of them.
    let members = metadata_members(&cluster);
    let other = cluster.nodes().into_iter().find(|node| !members.contains(node)).expect("a fourth node");
    let away = [&other, &members[0]];
    away.iter().for_each(|node| dev(&cluster, "stop", node));
    let without_leader = wait_for("the volume has no leader", || {
        let output = cluster.run(&["volume", "get", "v", "--json"]);
        let volume: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        volume["leader"].is_null().then_some(volume)
    });
    assert_eq!((&without_leader["attachedTo"], &without_leader["epoch"]), (&"first".into(), &1.into()));
    assert_eq!(without_leader["health"], "unavailable");
    refused(&cluster.run(&["volume", "delete", "v"]), "attached to first; detach it first");
    cluster.wait_explained(["volume", "v"], &[&format!("the replica on {other} does not answer")]);

    away.iter().for_each(|node| dev(&cluster, "start", node));
    away.iter().for_each(|node| cluster.wait_healthy("v", node));
    let leader = cluster.leader("v");
    // The request is sent before another node is the leader.
    cluster.kill(&leader);
    refused(&cluster.run(&["volume", "delete", "v"]), "attached to first; detach it first");
    assert_eq!(cluster.volume_with_leader("v")["attachedTo"], "first");
    cluster.must(&["detach", "v", "--agent", "first"]);
    cluster.must(&["volume", "delete", "v"]);
}

#[test]
fn requests_wait_no_longer_than_the_given_time() {
    let cluster = Cluster::start(&[]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi"]);
    let socket = cluster.attach("v", "local", &["--unavailable-after", "1"]);
    let (mut sender, mut receiver) = nbd::connect(&socket).expect("the volume is served");
    let mut write = |cookie| {
        sender.send(nbd::WRITE, 0, cookie, 0, 4096, &[1; 4096]).expect("the agent reads");
        receiver.reply().expect("the agent answers").error
    };
    // On a loaded host, even a volume that works may need more than the given second.
    wait_for("the volume can be written", || (write(1) == 0).then_some(()));
    for node in ["node-0", "node-1"] {
        dev(&cluster, "stop", node);
    }
    assert_eq!(write(2), EIO);
    dev(&cluster, "start", "node-0");
    wait_for("the volume can be written again", || (write(3) == 0).then_some(()));
    let path = socket.to_str().expect("a path in UTF-8");
    let other = cluster.run(&["attach", "v", "--nbd-socket", path, "--unavailable-after", "2"]);
    refused(&other, "detach it first");
    cluster.attach("v", "local", &[]);
}

#[test]
fn forty_commands_at_once_start_one_agent_and_attach_their_volumes() {
    let cluster = Cluster::start(&[]);
    let names: Vec<String> = (0..40).map(|number| format!("v{number}")).collect();
    for name in &names {
        cluster.must(&["volume", "create", name, "--size", "1Mi"]);
    }
    std::thread::scope(|scope| {
        for name in &names {
            let cluster = &cluster;
            scope.spawn(move || {
                let socket = cluster.nbd_socket(name);
                cluster.must(&["attach", name, "--nbd-socket", socket.to_str().expect("a path in UTF-8")]);
                read_all(&socket, 256);
            });
        }
    });
    // It fails if there are several.
    cluster.agent_pid("local");
}
