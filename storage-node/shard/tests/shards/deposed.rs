//! A leader that is disconnected while another one is elected does not know that, and must not refuse requests because
//! of its outdated state.

use std::assert_matches;
use std::time::Duration;

use holdfast_storage_node_shard::{AdminReply, AdminRequest, AttachVolume, ClientId, ClientRole};
use holdfast_storage_node_volume::Access;
use holdfast_types::block::{Error, Operation};
use holdfast_types::id::GroupId;
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Epoch, Formatted, Instance, Refusal, Reply, Request, Session, Stamp};

use crate::world::Cluster;

pub const HOST: &str = "m";
pub const CLIENT: ClientId = ClientId(5);

pub fn attach_request(cluster: &Cluster, holder: &str, instance: u128) -> AttachVolume {
    let (volume, instance) = (cluster.volume, Instance(instance));
    AttachVolume { volume, holder: holder.into(), instance, access: Access::Exclusive, take_over: true, lead: None }
}

pub fn attach(cluster: &mut Cluster, leader: usize, holder: &str, instance: u128) -> Epoch {
    match cluster.ask(leader, AdminRequest::Attach(attach_request(cluster, holder, instance))) {
        AdminReply::Attached { epoch, .. } => epoch,
        reply => panic!("{reply:?}"),
    }
}

/// The replies to requests of the host's agent, except hints, within a time in which no leader gives up.
pub fn heard(cluster: &mut Cluster, number: usize, requests: Vec<Request>) -> Vec<Reply> {
    cluster.replies.clear();
    for request in requests {
        cluster.request_as(number, CLIENT, ClientRole::NodeAgent(HOST.into()), request);
    }
    cluster.pass(Duration::from_secs(2));
    let hint = |reply: &Reply| matches!(reply, Reply::Replicas { .. } | Reply::Resized { .. } | Reply::Limited { .. });
    cluster.replies.drain(..).map(|(_, reply)| reply).filter(|reply| !hint(reply)).collect()
}

/// Requests with an epoch that this node does not know.
fn requests(cluster: &Cluster, epoch: Epoch) -> Vec<Request> {
    let volume = cluster.volume;
    let stamp = Stamp { epoch, session: Session(1000), sequence: 1, oldest: 1 };
    vec![
        Request::OpenSession { volume, epoch, instance: Instance(7) },
        Request::SetFormatted { volume, epoch, formatted: Formatted::Formatting },
        Request::Io { volume, stamp, seen: Position::default(), operation: Operation::Flush },
    ]
}

fn a_deposed_leader_refuses_nothing() {
    let mut cluster = Cluster::new();
    let deposed = cluster.leader().unwrap();
    attach(&mut cluster, deposed, "before", 1);
    cluster.cut_off = Some(deposed);
    let group = GroupId::first(cluster.volume);
    let other = |cluster: &Cluster| {
        (0..cluster.shards.len()).find(|number| *number != deposed && cluster.shards[*number].leads(group))
    };
    cluster.run_until("another leader", |cluster| other(cluster).is_some());
    let leader = other(&cluster).unwrap();
    let epoch = attach(&mut cluster, leader, HOST, 2);

    assert!(cluster.shards[deposed].leads(group), "it does not know that it is deposed");
    let asked = requests(&cluster, epoch);
    let replies = heard(&mut cluster, deposed, asked);
    assert!(!replies.is_empty() && replies.iter().all(|reply| matches!(reply, Reply::NotLeader { .. })), "{replies:?}");
    let open = requests(&cluster, epoch).remove(0);
    let replies = heard(&mut cluster, leader, vec![open]);
    assert_matches!(&replies[..], [Reply::Attached { .. }, Reply::Leading { .. }], "{replies:?}");
}

#[test]
fn a_later_attachment_is_not_refused_by_a_deposed_leader() {
    a_deposed_leader_refuses_nothing();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_refusal_by_a_deposed_leader_is_found() {
    use holdfast_storage_node_shard::bugs;
    use holdfast_testkit_planted::must_find;

    must_find(bugs::DEPOSED_LEADER_REFUSES, a_deposed_leader_refuses_nothing);
}

#[test]
fn the_leader_refuses_an_epoch_that_was_never_granted() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    let epoch = attach(&mut cluster, leader, HOST, 1);
    let asked = requests(&cluster, Epoch(epoch.0 + 1));
    let replies = heard(&mut cluster, leader, asked);
    let refused = |reply: &&Reply| matches!(reply, Reply::Refused { reason: Refusal::NotAllowed { .. }, .. });
    assert_eq!(replies.iter().filter(refused).count(), 2, "{replies:?}");
}

/// The volume may have grown under the later leader, which the deposed one cannot know.
#[test]
fn only_a_proven_leader_refuses_requests_beyond_the_end() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    let epoch = attach(&mut cluster, leader, HOST, 1);
    let open = requests(&cluster, epoch).remove(0);
    let replies = heard(&mut cluster, leader, vec![open]);
    let Some(Reply::Attached { session, geometry, .. }) = replies.first().cloned() else { panic!("{replies:?}") };
    let stamp = Stamp { epoch, session, sequence: 1, oldest: 1 };
    let operation = Operation::Discard { offset: geometry.size_bytes, length: 4096 };
    let (volume, seen) = (cluster.volume, Position::default());
    let behind = Request::Io { volume, stamp, seen, operation };
    let out_of_range = |reply: &Reply| matches!(reply, Reply::Io { result: Err(Error::OutOfRange), .. });
    let replies = heard(&mut cluster, leader, vec![behind.clone()]);
    assert!(replies.iter().all(out_of_range) && replies.len() == 1, "{replies:?}");

    cluster.cut_off = Some(leader);
    cluster.pass(Duration::from_secs(1));
    let replies = heard(&mut cluster, leader, vec![behind]);
    assert!(replies.iter().all(|reply| matches!(reply, Reply::NotLeader { .. })), "{replies:?}");
}
