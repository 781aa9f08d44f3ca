//! Attachments through the control API: repeated, lost or sent to the wrong node, they result in one epoch.

use std::assert_matches;
use std::time::Duration;

use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest, AttachVolume, ClientId, ClientRole};
use holdfast_storage_node_volume::Access;
use holdfast_types::block::Operation;
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Epoch, Instance, Refusal, Reply, Request, Session, Stamp};

use crate::world::Cluster;

fn attach(cluster: &Cluster, holder: &str, instance: u128, take_over: bool) -> AdminRequest {
    AdminRequest::Attach(AttachVolume {
        volume: cluster.volume,
        holder: holder.into(),
        instance: Instance(instance),
        access: Access::Exclusive,
        take_over,
        lead: None,
    })
}

/// Attaches at the leader; returns the epoch, and whether the volume was attached before.
fn attached(cluster: &mut Cluster, holder: &str, instance: u128, take_over: bool) -> (u64, bool) {
    let request = attach(cluster, holder, instance, take_over);
    match ask(cluster, request) {
        AdminReply::Attached { epoch, already } => (epoch.0, already),
        reply => panic!("{reply:?}"),
    }
}

fn ask(cluster: &mut Cluster, request: AdminRequest) -> AdminReply {
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    cluster.ask(leader, request)
}

fn detach(cluster: &Cluster, epoch: u64) -> AdminRequest {
    AdminRequest::Detach { volume: cluster.volume, epoch: Epoch(epoch) }
}

fn last_index(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().unwrap();
    cluster.shards[leader].report().volumes[0].replica.last.0
}

#[test]
fn a_repeated_attachment_keeps_its_epoch_without_an_entry() {
    let mut cluster = Cluster::new();
    assert_eq!(attached(&mut cluster, "a", 1, false), (1, false));
    let last = last_index(&cluster);
    for instance in 2..10 {
        assert_eq!(attached(&mut cluster, "a", instance, false), (1, true));
    }
    assert_eq!(last_index(&cluster), last);
    cluster.restart();
    assert_eq!(attached(&mut cluster, "a", 20, false), (1, true), "the attachment is in the log");
}

#[test]
fn an_attachment_moves_the_leader_to_the_requested_node() {
    let mut cluster = Cluster::new();
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    let other = (leader + 1) % cluster.shards.len();
    let AdminRequest::Attach(attach) = attach(&cluster, "a", 1, false) else { unreachable!("it attaches") };
    let lead = Some(cluster.shards[other].superblock().node);
    let reply = cluster.ask(leader, AdminRequest::Attach(AttachVolume { lead, ..attach }));
    assert_matches!(reply, AdminReply::Attached { epoch: Epoch(1), already: false });
    cluster.run_until("the other one leads", |cluster| cluster.leader() == Some(other));
    assert_eq!(attached(&mut cluster, "a", 2, false), (1, true));
}

#[test]
fn the_leader_moves_to_the_host_of_the_agent_once_its_replica_is_current() {
    let mut cluster = Cluster::new();
    attached(&mut cluster, "a", 1, false);
    let leader = cluster.leader().unwrap();
    let other = (leader + 1) % cluster.shards.len();
    let (volume, node) = (cluster.volume, cluster.shards[other].superblock().node);
    let leader_after = |cluster: &mut Cluster, host: &str, epoch| {
        let request = Request::Local { volume, epoch: Epoch(epoch), node };
        cluster.request_as(leader, ClientId(1), ClientRole::NodeAgent(host.into()), request);
        cluster.pass(Duration::from_secs(1));
        cluster.leader()
    };
    cluster.stop(other);
    assert_eq!(leader_after(&mut cluster, "a", 1), Some(leader));
    cluster.start(other);
    cluster.pass(Duration::from_secs(1));
    for (host, epoch) in [("b", 1), ("a", 0), ("a", 2)] {
        assert_eq!(leader_after(&mut cluster, host, epoch), Some(leader), "{host} has no epoch {epoch}");
    }
    assert_eq!(leader_after(&mut cluster, "a", 1), Some(other));
}

#[test]
fn another_holder_waits_for_the_detachment_or_takes_over() {
    let mut cluster = Cluster::new();
    assert_eq!(attached(&mut cluster, "a", 1, false), (1, false));
    let request = attach(&cluster, "b", 2, false);
    let reply = ask(&mut cluster, request);
    assert_matches!(
        &reply,
        AdminReply::Failed(AdminError::AttachedElsewhere { holder, epoch: Epoch(1) }) if holder == "a"
    );
    assert_eq!(attached(&mut cluster, "b", 3, true), (2, false));
    // Detaching the former epoch succeeds, whatever the present holder does.
    let over = detach(&cluster, 1);
    assert_matches!(ask(&mut cluster, over), AdminReply::Detached);
    assert_eq!(attached(&mut cluster, "b", 4, false), (2, true));
    for _ in 0..2 {
        let current = detach(&cluster, 2);
        assert_matches!(ask(&mut cluster, current), AdminReply::Detached);
    }
    let never = detach(&cluster, 9);
    let reply = ask(&mut cluster, never);
    let unknown = AdminError::UnknownEpoch { epoch: Epoch(9), latest: Epoch(2) };
    assert_matches!(&reply, AdminReply::Failed(error) if *error == unknown);
    assert_eq!(attached(&mut cluster, "a", 5, false), (3, false));
}

/// The second request is decided before the first one is applied: it must not end the epoch that the first one returns.
#[test]
fn concurrent_attachments_result_in_one_epoch() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    let requests: Vec<AdminRequest> = (1..4).map(|instance| attach(&cluster, "a", instance, true)).collect();
    let tokens = cluster.send_requests(leader, requests);
    let mut granted = Vec::new();
    for token in tokens {
        match cluster.answer(token) {
            AdminReply::Attached { epoch, .. } => granted.push(epoch.0),
            AdminReply::Failed(AdminError::AttachmentUnderWay) => {}
            reply => panic!("{reply:?}"),
        }
    }
    assert!(!granted.is_empty() && granted.iter().all(|epoch| *epoch == 1), "{granted:?}");
    assert_eq!(attached(&mut cluster, "a", 9, true), (1, true));
}

#[test]
fn other_nodes_report_the_leader() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    let led_by = cluster.shards[leader].superblock().node;
    for number in (0..cluster.shards.len()).filter(|number| *number != leader) {
        for request in [attach(&cluster, "a", 1, false), detach(&cluster, 1)] {
            let reply = cluster.ask(number, request);
            let expected = AdminError::NotLeader { leader: Some(led_by) };
            assert_matches!(&reply, AdminReply::Failed(error) if *error == expected);
        }
    }
}

/// Another node may lead by then, and may have attached the volume to another holder.
#[test]
fn a_leader_without_its_peers_confirms_no_attachment() {
    let mut cluster = Cluster::new();
    assert_eq!(attached(&mut cluster, "a", 1, false), (1, false));
    let leader = cluster.leader().unwrap();
    cluster.on_the_way = Box::new(|_| None);
    cluster.pass(Duration::from_secs(2));
    let request = attach(&cluster, "a", 2, false);
    let token = cluster.send_requests(leader, vec![request])[0];
    cluster.pass(Duration::from_secs(5));
    let reply = cluster.take_answer(token);
    assert_matches!(reply, None | Some(AdminReply::Failed(AdminError::NotLeader { .. })));
}

/// The first reply to a request of the host's agent, except hints.
fn heard(cluster: &mut Cluster, host: &str, request: Request) -> Reply {
    let leader = cluster.leader().unwrap();
    cluster.replies.clear();
    cluster.request_as(leader, ClientId(9), ClientRole::NodeAgent(host.into()), request);
    let answer = |cluster: &Cluster| {
        let of_it = |reply: &&(ClientId, Reply)| {
            !matches!(reply.1, Reply::Replicas { .. } | Reply::Resized { .. } | Reply::Limited { .. })
        };
        cluster.replies.iter().find(of_it).map(|(_, reply)| reply.clone())
    };
    cluster.run_until("an answer", |cluster| answer(cluster).is_some());
    answer(cluster).unwrap()
}

fn open(cluster: &Cluster, epoch: u64) -> Request {
    Request::OpenSession { volume: cluster.volume, epoch: Epoch(epoch), instance: Instance(77) }
}

#[test]
fn a_node_agent_serves_only_attachments_of_its_own_host() {
    let mut cluster = Cluster::new();
    assert_eq!(attached(&mut cluster, "a", 1, false), (1, false));
    let request = open(&cluster, 1);
    let reply = heard(&mut cluster, "b", request);
    assert_matches!(&reply, Reply::Refused { reason: Refusal::NotAllowed { .. }, .. });
    let request = open(&cluster, 1);
    let reply = heard(&mut cluster, "a", request);
    let Reply::Attached { epoch: Epoch(1), session, .. } = reply else { panic!("{reply:?}") };
    let io = |session: Session| Request::Io {
        volume: cluster.volume,
        stamp: Stamp { epoch: Epoch(1), session, sequence: 1 << 63, oldest: 1 },
        seen: Position::default(),
        operation: Operation::Read { offset: 0, length: 512 },
    };
    let (own, stolen) = (io(session), io(session));
    let reply = heard(&mut cluster, "b", stolen);
    assert_matches!(&reply, Reply::Io { result: Err(holdfast_types::block::Error::Fenced), .. });
    let reply = heard(&mut cluster, "a", own);
    assert_matches!(&reply, Reply::Io { result: Ok(data), .. } if data.len() == 512);
}

/// The agent must learn that its epoch has ended, or its device would wait forever.
#[test]
fn the_reply_for_an_ended_epoch_names_that_epoch() {
    let mut cluster = Cluster::new();
    assert_eq!(attached(&mut cluster, "a", 1, false), (1, false));
    assert_eq!(attached(&mut cluster, "b", 2, true), (2, false));
    let volume = cluster.volume;
    for request in [open(&cluster, 1), Request::Detach { volume, epoch: Epoch(1), session: None }] {
        let reply = heard(&mut cluster, "a", request);
        let reason = Refusal::Stale { epoch: Epoch(1) };
        assert_matches!(&reply, Reply::Refused { reason: reported, .. } if *reported == reason);
    }
}

#[test]
fn a_process_cannot_detach_the_volume_of_its_successor() {
    let mut cluster = Cluster::new();
    assert_eq!(attached(&mut cluster, "a", 1, false), (1, false));
    let (volume, epoch, leader) = (cluster.volume, Epoch(1), cluster.leader().unwrap());
    let request = open(&cluster, 1);
    let Reply::Attached { session: first, .. } = heard(&mut cluster, "a", request) else { panic!("no session") };
    let detach = |session| Request::Detach { volume, epoch, session: Some(session) };

    // The first request arrives while the successor's session is in the log and not applied.
    let open_next = Request::OpenSession { volume, epoch, instance: Instance(78) };
    cluster.request_as(leader, ClientId(8), ClientRole::NodeAgent("a".into()), open_next);
    cluster.request_as(leader, ClientId(9), ClientRole::NodeAgent("a".into()), detach(first));
    cluster.pass(Duration::from_secs(1));
    let reply = heard(&mut cluster, "a", detach(first));
    assert_matches!(&reply, Reply::Refused { reason: Refusal::Stale { .. }, .. });
    assert_eq!(attached(&mut cluster, "a", 2, false), (1, true));

    assert_eq!(heard(&mut cluster, "a", detach(Session(first.0 + 1))), Reply::Detached { volume, epoch });
}

#[test]
fn holders_that_share_a_volume_keep_their_epochs_and_exclude_every_other_access() {
    let mut cluster = Cluster::new();
    let mut instance = 0;
    let mut share = |cluster: &mut Cluster, holder: &str, access| {
        instance += 1;
        let AdminRequest::Attach(attach) = attach(cluster, holder, instance, false) else {
            unreachable!("it attaches")
        };
        // The leader stays where it is once there is a holder.
        let lead =
            cluster.leader().filter(|_| instance > 1).map(|leader| cluster.shards[(leader + 1) % 3].superblock().node);
        match ask(cluster, AdminRequest::Attach(AttachVolume { access, lead, ..attach })) {
            AdminReply::Attached { epoch, already } => Ok((epoch.0, already)),
            AdminReply::Failed(error) => Err(error),
            reply => panic!("{reply:?}"),
        }
    };
    assert_eq!(share(&mut cluster, "a", Access::Writer), Ok((1, false)));
    let leader = cluster.leader();
    assert_eq!(share(&mut cluster, "b", Access::Reader), Ok((2, false)));
    assert_eq!(share(&mut cluster, "a", Access::Writer), Ok((1, true)));
    assert_eq!(cluster.leader(), leader);
    let held = |holder: &str, epoch| Err(AdminError::AttachedElsewhere { holder: holder.into(), epoch: Epoch(epoch) });
    assert_eq!(share(&mut cluster, "a", Access::Reader), held("a", 1));
    assert_eq!(share(&mut cluster, "c", Access::Exclusive), held("b", 2));
    for number in 3..=16 {
        assert_eq!(share(&mut cluster, &format!("host-{number}"), Access::Writer), Ok((number, false)));
    }
    assert_eq!(share(&mut cluster, "host-17", Access::Writer), Err(AdminError::TooManyHolders));
    cluster.restart();
    assert_eq!(share(&mut cluster, "b", Access::Reader), Ok((2, true)));
    assert_eq!(attached(&mut cluster, "c", 100, true), (17, false));
    assert_eq!(share(&mut cluster, "a", Access::Writer), held("c", 17));
}
