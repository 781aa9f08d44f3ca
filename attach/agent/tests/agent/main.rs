//! Tests the agent as its users see it: real sockets, real TLS, an NBD client, and a model of the volume.
#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no words")]

mod host;

use std::assert_matches;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::time::Instant;

use holdfast_attach_agent::{Agent, AgentError, RecordError, SocketError};
use holdfast_attach_control::{VolumeState, VolumeStatus};
use holdfast_testkit_replicas::{Cluster, SIZE, volume};
use holdfast_wire_protocol::socket_name;
use serde_json::json;

use crate::host::{HANG, Host};

const EIO: u32 = 5;

#[test]
fn a_volume_is_attached_used_and_detached() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, false);
    let mut control = host.control();
    assert_eq!(control.status(), []);
    let status = control.attach(host.spec(&cluster, "attach")).unwrap();
    assert_eq!((status.state, status.epoch, status.session), (VolumeState::Attached, Some(1), Some(1)));
    assert_eq!(status.size_bytes, Some(SIZE));
    assert_eq!(status.leader, Some(cluster.nodes[0].node));
    assert_eq!(
        control.attach(host.spec(&cluster, "attach")).unwrap().session,
        Some(1),
        "a repeated command attaches only once"
    );

    let mut nbd = host.nbd();
    assert_eq!(nbd.size, SIZE);
    let data: Vec<u8> = (0..(3 << 20) + 512).map(|at: u32| (at / 512) as u8).collect();
    assert_eq!(nbd.write(512, &data), 0);
    assert_eq!(nbd.read(512, data.len() as u32), Ok(data.clone()));
    assert_eq!(cluster.model.lock().unwrap().data[512..][..data.len()], data);

    let (code, message) = control.detach(false).unwrap_err();
    assert_eq!(code, "in-use", "{message}");
    nbd.disconnect();
    control.wait_for(VolumeState::Attached);
    control.detach(false).unwrap();
    assert_eq!(cluster.model.lock().unwrap().holder, None);
    assert_eq!(control.status(), []);
    assert!(!host.path("nbd.sock").exists());
    assert_eq!(control.detach(false).unwrap_err().0, "not-found");
    host.stop();
    assert!(!host.path("control.sock").exists());
}

#[test]
fn a_restart_resumes_the_epoch_with_a_new_session_and_a_stop_does_not_detach() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    assert_eq!(host.nbd().write(4096, &[7; 4096]), 0);
    host.stop();
    assert_eq!(cluster.model.lock().unwrap().holder.as_deref(), Some("host-a"));
    host.start(&cluster, true);
    assert_eq!(host.nbd().read(4096, 4096), Ok(vec![7; 4096]));
    let status = host.control().wait_for(VolumeState::Attached);
    assert_eq!((status.epoch, status.session), (Some(1), Some(2)));
}

#[test]
fn requests_survive_the_death_of_the_leader() {
    let (mut cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    let mut nbd = host.nbd();
    assert_eq!(nbd.write(0, &[1; 512]), 0);
    cluster.lead(None, false);
    cluster.kill(0);
    for cookie in 0..64 {
        nbd.send(1, cookie, cookie * 512, 512, &[cookie as u8 + 2; 512]);
    }
    // This leader is not announced: the agent has to find it.
    cluster.lead(Some(2), false);
    let mut answered: Vec<u64> = (0..64)
        .map(|_| nbd.receive())
        .map(|(error, cookie)| {
            assert_eq!(error, 0);
            cookie
        })
        .collect();
    answered.sort_unstable();
    assert_eq!(answered, (0..64).collect::<Vec<_>>());
    {
        let model = cluster.model.lock().unwrap();
        assert_eq!(model.applied, 65);
        assert!((0..64).all(|block| model.data[block * 512] == block as u8 + 2));
    }
    cluster.lead(Some(1), true);
    assert_eq!(nbd.read(63 * 512, 512), Ok(vec![65; 512]));
    let status = host.control().wait_for(VolumeState::Attached);
    assert_eq!((status.leader, status.term), (Some(cluster.nodes[1].node), 8));
    let connected: Vec<bool> = status.nodes.iter().map(|node| node.connected).collect();
    assert_eq!(connected, [false, true, true]);
    assert!(status.nodes[0].reason.is_some(), "a node without a connection has a reason");
}

#[test]
fn the_address_at_which_one_thread_has_reached_a_node_helps_the_others() {
    attach_with_outdated_addresses(true);
}

#[test]
fn the_address_at_which_one_thread_has_reached_a_node_helps_a_later_volume() {
    attach_with_outdated_addresses(false);
}

#[test]
fn an_address_that_was_reached_earlier_does_not_displace_that_of_a_new_volume() {
    let cluster = Cluster::start();
    cluster.lead(None, false);
    let mut host = Host::new();
    host.start(&cluster, false);
    let present = host.spec(&cluster, "attach");
    let spec_at = |number: u8, address: &dyn Fn(&str) -> String| {
        let mut spec = present.clone();
        spec["volume"] = json!(holdfast_types::id::VolumeId::from_bytes([number; 16]));
        spec["nbd_socket"] = json!(host.path(&format!("volume-{number}.sock")));
        for entry in spec["nodes"].as_array_mut().unwrap() {
            entry["address"] = json!(address(entry["address"].as_str().unwrap()));
        }
        spec
    };
    let oldest = |_: &str| format!("unix:{}", host.path("oldest.sock").display());
    // The two threads get the volumes in turn, so the second one knows three addresses of each node.
    let specs = [spec_at(0xE1, &forward_once), spec_at(0xE2, &oldest), spec_at(0xE3, &oldest), present.clone()];
    let mut control = host.control();
    for (spec, can_connect) in specs.into_iter().zip([true, false, true, true]) {
        let answer = control.command(json!({ "command": "attach", "volume": spec, "wait_ms": 0 }));
        assert_eq!(answer.unwrap_err().0, "pending");
        let is_connected = |volume: &VolumeStatus| {
            json!(volume.volume) == spec["volume"] && volume.nodes.iter().all(|node| node.connected)
        };
        let start = Instant::now();
        while can_connect && !control.status().iter().any(is_connected) {
            assert!(start.elapsed() < HANG, "a volume does not find its nodes");
        }
    }
}

/// Returns an address that leads to `target` for one connection.
fn forward_once(target: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = TcpStream::connect(target).unwrap();
    std::thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        drop(listener);
        std::thread::scope(|scope| {
            for (mut from, mut to) in [(&client, &server), (&server, &client)] {
                scope.spawn(move || std::io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
            }
        });
    });
    address
}

/// Of two volumes on different threads, one has wrong addresses for the nodes of both.
fn attach_with_outdated_addresses(is_outdated_first: bool) {
    let cluster = Cluster::start();
    cluster.lead(None, false);
    let mut host = Host::new();
    host.start(&cluster, false);
    let mut outdated = host.spec(&cluster, "attach");
    outdated["volume"] = json!(holdfast_types::id::VolumeId::from_bytes([0xEE; 16]));
    outdated["nbd_socket"] = json!(host.path("other.sock"));
    for entry in outdated["nodes"].as_array_mut().unwrap() {
        entry["address"] = json!(format!("unix:{}", host.path("former.sock").display()));
    }
    let mut control = host.control();
    let mut specs = [host.spec(&cluster, "attach"), outdated];
    specs.rotate_left(usize::from(is_outdated_first));
    for (position, spec) in specs.into_iter().enumerate() {
        let answer = control.command(json!({ "command": "attach", "volume": spec, "wait_ms": 0 }));
        assert_eq!(answer.unwrap_err().0, "pending");
        let start = Instant::now();
        let can_connect = position > 0 || !is_outdated_first;
        while can_connect && !control.status().iter().all(|volume| volume.nodes.iter().all(|node| node.connected)) {
            assert!(start.elapsed() < HANG, "a volume does not find its nodes");
        }
    }
}

#[test]
fn a_node_on_this_host_is_used_by_its_socket_as_soon_as_that_answers() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    let sockets = host.path("sockets");
    std::fs::create_dir(&sockets).unwrap();
    // The socket file of a dead process.
    drop(UnixListener::bind(sockets.join(socket_name(cluster.nodes[0].node))).unwrap());
    host.start(&cluster, true);
    let mut nbd = host.nbd();
    assert_eq!(nbd.write(0, &[1; 512]), 0);
    assert_eq!(cluster.model.lock().unwrap().users_disconnected, 0);
    cluster.listen_at_socket(0, &sockets);
    let start = Instant::now();
    for block in 1.. {
        // Requests that were in progress on the connection by address are sent again by the socket.
        assert_eq!(nbd.write(block % 64 * 512, &[block as u8; 512]), 0);
        let model = cluster.model.lock().unwrap();
        assert_eq!(model.applied, block + 1, "each write takes effect once");
        if model.users_disconnected == 1 {
            break;
        }
        assert!(start.elapsed() < HANG, "the address is still used");
    }
    assert_eq!(nbd.read(0, 512).map(|data| data.len()), Ok(512));
}

#[test]
fn a_fenced_device_fails_and_stays_fenced_across_a_restart_until_it_is_detached() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    let mut nbd = host.nbd();
    assert_eq!(nbd.write(0, &[1; 512]), 0);
    cluster.model.lock().unwrap().take_over("host-b");
    assert_eq!(nbd.write(0, &[2; 512]), EIO);
    assert_eq!(nbd.read(0, 512), Err(EIO));
    assert_eq!(cluster.model.lock().unwrap().data[0], 1, "writes of a fenced holder have no effect");
    let status = host.control().wait_for(VolumeState::Fenced);
    assert!(status.reason.is_some());
    assert!(!host.path("nbd.sock").exists(), "a fenced device accepts no new users");
    host.stop();

    cluster.model.lock().unwrap().holder = None;
    host.start(&cluster, true);
    let mut control = host.control();
    assert_eq!(control.status()[0].state, VolumeState::Fenced, "still fenced although the volume is free by now");
    assert_eq!(control.attach(host.spec(&cluster, "take-over")).unwrap_err().0, "exists");
    control.detach(false).unwrap();
    let status = control.attach(host.spec(&cluster, "attach")).unwrap();
    assert_eq!((status.state, status.epoch), (VolumeState::Attached, Some(3)));
}

/// Another component attaches the volume for this host, and the command contains the epoch.
#[test]
fn a_later_epoch_replaces_a_fenced_one_and_an_earlier_one_is_refused() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    let mut nbd = host.nbd();
    cluster.model.lock().unwrap().take_over("host-b");
    let mut control = host.control();
    let resume = |epoch: u64| {
        let mut spec = host.spec(&cluster, "attach");
        spec["mode"] = serde_json::json!({ "resume": { "epoch": epoch } });
        spec
    };
    assert_eq!(
        control.attach(resume(3)).unwrap_err().0,
        "exists",
        "not before the agent knows that the present epoch has ended"
    );
    assert_eq!(nbd.write(0, &[2; 512]), EIO);
    control.wait_for(VolumeState::Fenced);
    cluster.model.lock().unwrap().take_over("host-a");
    let status = control.attach(resume(3)).unwrap();
    assert_eq!((status.state, status.epoch), (VolumeState::Attached, Some(3)));
    assert_eq!(control.attach(resume(1)).unwrap_err().0, "fenced");
    let mut nbd = host.nbd();
    assert_eq!(nbd.write(0, &[3; 512]), 0);
}

#[test]
fn an_epoch_that_was_lost_while_the_agent_was_stopped_is_not_taken_over() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    host.control().wait_for(VolumeState::Attached);
    host.stop();
    cluster.model.lock().unwrap().take_over("host-b");
    host.start(&cluster, true);
    let status = host.control().wait_for(VolumeState::Fenced);
    assert_eq!(status.epoch, Some(1));
    assert_eq!(cluster.model.lock().unwrap().epoch, 2);
}

#[test]
fn the_error_names_a_live_holder_and_only_a_take_over_succeeds() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    cluster.model.lock().unwrap().take_over("host-b");
    host.start(&cluster, false);
    let mut control = host.control();
    let (code, message) = control.attach(host.spec(&cluster, "attach")).unwrap_err();
    assert_eq!(code, "refused");
    assert!(message.contains("host-b"), "{message}");
    assert_eq!(control.status()[0].state, VolumeState::Refused);
    let status = control.attach(host.spec(&cluster, "take-over")).unwrap();
    assert_eq!((status.state, status.epoch), (VolumeState::Attached, Some(2)));
}

#[test]
fn an_unfinished_command_reports_the_reason_and_the_agent_can_still_stop() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    cluster.lead(None, false);
    host.start(&cluster, false);
    let mut control = host.control();
    let spec = host.spec(&cluster, "attach");
    let (code, message) = control.command(json!({ "command": "attach", "volume": spec, "wait_ms": 0 })).unwrap_err();
    assert_eq!(code, "pending");
    assert!(message.contains("no"), "{message}");
    assert_eq!(control.status()[0].state, VolumeState::Attaching);
    control.command(json!({ "command": "shutdown" })).unwrap();
    host.join().unwrap();
}

#[test]
fn a_stop_does_not_wait_for_a_volume_without_a_leader() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    let mut nbd = host.nbd();
    cluster.lead(None, false);
    nbd.send(1, 9, 0, 512, &[1; 512]);
    host.control().wait_for(VolumeState::Attached);
    host.stop();
    assert!(nbd.at_end());
    assert_eq!(cluster.model.lock().unwrap().holder.as_deref(), Some("host-a"));
}

#[test]
fn a_forced_detach_closes_the_connections_of_the_device() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    let mut nbd = host.nbd();
    assert_eq!(nbd.write(0, &[1; 512]), 0);
    host.control().detach(true).unwrap();
    assert_eq!(cluster.model.lock().unwrap().holder, None);
    assert!(nbd.at_end(), "the device was removed");
}

#[test]
fn another_agent_cannot_use_sockets_and_state_of_a_live_one() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    host.control().wait_for(VolumeState::Attached);
    let run = |config| Agent::run(config, std::os::unix::net::UnixStream::pair().unwrap().0).unwrap_err();
    let same_state = host.config(&cluster);
    assert_matches!(run(same_state), AgentError::Record(RecordError::Locked(_)));
    let mut same_control = host.config(&cluster);
    same_control.state_directory = host.path("other-state");
    assert_matches!(run(same_control), AgentError::Socket(SocketError::InUse(_)));
    let mut same_device = host.config(&cluster);
    same_device.state_directory = host.path("other-state");
    same_device.control_socket = host.path("other.sock");
    same_device.volumes.push(serde_json::from_value(host.spec(&cluster, "attach")).unwrap());
    assert_matches!(run(same_device), AgentError::Socket(SocketError::InUse(_)));
    assert_eq!(cluster.model.lock().unwrap().epoch, 1, "no other agent has attached the volume");
}

#[test]
fn a_socket_left_by_a_dead_agent_is_replaced() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    drop(UnixListener::bind(host.path("nbd.sock")).unwrap());
    drop(UnixListener::bind(host.path("control.sock")).unwrap());
    host.start(&cluster, true);
    host.control().wait_for(VolumeState::Attached);
    assert_eq!(host.nbd().write(0, &[1; 512]), 0);
}

#[test]
fn invalid_commands_are_answered_and_an_endless_one_closes_the_connection() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, false);
    let mut control = host.control();
    control.send("hello\n{\"version\":1,\"command\":\"status\"}\n");
    assert_eq!(control.receive()["error"]["code"], "malformed");
    assert_eq!(control.receive()["result"]["holder"], "host-a", "the next line is executed");
    let spec = json!({ "volume": volume(), "nodes": [], "nbd_socket": "/x" });
    assert_eq!(control.attach(spec).unwrap_err().0, "failed");
    let mut endless = host.control();
    endless.send(&"x".repeat((64 << 10) + 1));
    assert_eq!(endless.receive()["error"]["code"], "malformed");
    assert!(endless.at_end());
}

#[test]
fn pipelined_commands_are_answered_in_order() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, false);
    let mut control = host.control();
    let attach = json!({ "version": 1, "command": "attach", "volume": host.spec(&cluster, "attach") });
    let detach = json!({ "version": 1, "command": "detach", "volume": volume() });
    let status = json!({ "version": 1, "command": "status" });
    control.send(&format!("{attach}\n{status}\n{detach}\n{status}\n"));
    assert_eq!(control.receive()["result"]["state"], "attached");
    assert_eq!(control.receive()["result"]["volumes"][0]["state"], "attached");
    assert_eq!(control.receive()["result"], json!(null));
    assert_eq!(control.receive()["result"]["volumes"], json!([]));
}

#[test]
fn several_connections_share_the_device() {
    let (cluster, mut host) = (Cluster::start(), Host::new());
    host.start(&cluster, true);
    let mut clients: Vec<_> = (0..8).map(|_| host.nbd()).collect();
    for round in 0..32_u64 {
        for (number, client) in clients.iter_mut().enumerate() {
            client.send(1, round, (round * 8 + number as u64) * 512, 512, &[round as u8; 512]);
        }
    }
    for client in &mut clients {
        let mut cookies: Vec<u64> = (0..32).map(|_| client.receive().1).collect();
        cookies.sort_unstable();
        assert_eq!(cookies, (0..32).collect::<Vec<_>>());
    }
    assert_eq!(clients[0].read(31 * 8 * 512, 4096), Ok(vec![31; 4096]), "a client reads what the others wrote");
    assert_eq!(host.control().status()[0].connections, 8);
}
