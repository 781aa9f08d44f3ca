//! Which role may call which method of the control API. A method that is not in the table cannot be called.
//!
//! Agents are refused before this check: see [`holdfast_wire_api::channel::incoming`].

use std::future::{Ready, ready};
use std::task::{Context, Poll};

use futures::future::Either;
use holdfast_reasons::Reason;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_transport::{Bearer, PeerIdentity, PeerRole};
use tonic::Code;
use tonic::codegen::{Service, http};

const ADMIN: &[PeerRole] = &[PeerRole::Admin];
const NODE: &[PeerRole] = &[PeerRole::Node];
/// The metadata leader asks other nodes for states that it reports, and for snapshots that new volumes begin with.
const BOTH: &[PeerRole] = &[PeerRole::Admin, PeerRole::Node];
const READERS: &[PeerRole] = &[PeerRole::Admin, PeerRole::Mover];

/// Every method by its path, with the roles that may call it.
pub const RIGHTS: &[(&str, &[PeerRole])] = &[
    ("/holdfast.v1.Cluster/ListNodes", ADMIN),
    ("/holdfast.v1.Cluster/CreateVolume", ADMIN),
    ("/holdfast.v1.Cluster/ListVolumes", ADMIN),
    ("/holdfast.v1.Cluster/GetVolume", ADMIN),
    ("/holdfast.v1.Cluster/DeleteVolume", ADMIN),
    ("/holdfast.v1.Cluster/ResizeVolume", ADMIN),
    ("/holdfast.v1.Cluster/SetVolumeReplicas", ADMIN),
    ("/holdfast.v1.Cluster/SetVolumeLimits", ADMIN),
    ("/holdfast.v1.Cluster/UpdateVolume", ADMIN),
    ("/holdfast.v1.Cluster/ListSnapshots", ADMIN),
    ("/holdfast.v1.Cluster/CreateGroupSnapshot", ADMIN),
    ("/holdfast.v1.Cluster/Explain", ADMIN),
    ("/holdfast.v1.Cluster/Register", NODE),
    ("/holdfast.v1.Cluster/SetNodeState", ADMIN),
    ("/holdfast.v1.Cluster/SetDiskLife", ADMIN),
    ("/holdfast.v1.Cluster/SetOvercommit", ADMIN),
    ("/holdfast.v1.Balancer/GetBalancePlan", ADMIN),
    ("/holdfast.v1.Balancer/SetBalance", ADMIN),
    ("/holdfast.v1.Balancer/MoveReplica", ADMIN),
    ("/holdfast.v1.Balancer/CancelMove", ADMIN),
    ("/holdfast.v1.Balancer/SetVolumePolicy", ADMIN),
    ("/holdfast.v1.Node/Probe", BOTH),
    ("/holdfast.v1.Node/Bootstrap", ADMIN),
    ("/holdfast.v1.Node/Join", ADMIN),
    ("/holdfast.v1.Node/Status", BOTH),
    ("/holdfast.v1.Node/ListReplicas", BOTH),
    ("/holdfast.v1.Node/AttachVolume", ADMIN),
    ("/holdfast.v1.Node/DetachVolume", ADMIN),
    ("/holdfast.v1.Node/CreateSnapshot", BOTH),
    ("/holdfast.v1.Node/HoldWrites", BOTH),
    ("/holdfast.v1.Node/DeleteSnapshot", BOTH),
    ("/holdfast.v1.Node/ListSnapshotBlocks", READERS),
    ("/holdfast.v1.Node/ReadSnapshot", READERS),
    ("/holdfast.v1.Node/GetVolumeUsage", ADMIN),
    ("/holdfast.v1.Node/Watch", ADMIN),
    ("/holdfast.v1.Node/ReadReplica", ADMIN),
    ("/holdfast.v1.Node/ReviveDisk", ADMIN),
    ("/holdfast.v1.Node/Reregister", NODE),
    ("/holdfast.v1.Pools/StandBy", &[PeerRole::Service]),
];

fn roles(path: &str) -> &'static [PeerRole] {
    RIGHTS.iter().find(|(method, _)| *method == path).map_or(&[], |(_, roles)| roles)
}

fn may(path: &str, peer: Option<&PeerIdentity>) -> bool {
    peer.is_some_and(|peer| roles(path).contains(&peer.role))
}

/// Passes calls on to the services, unless the caller's role may not use the method.
#[derive(Clone)]
pub struct Guard<S> {
    services: S,
}

impl<S> Guard<S> {
    pub fn new(services: S) -> Guard<S> {
        Guard { services }
    }
}

impl<S, B, R: Default> Service<http::Request<B>> for Guard<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
{
    type Response = http::Response<R>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<http::Response<R>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.services.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let (path, peer) = (request.uri().path(), request.extensions().get::<Bearer>().map(|bearer| &bearer.peer));
        if may(path, peer) {
            return Either::Left(self.services.call(request));
        }
        let message = match roles(path).first() {
            Some(role) => format!("{path:.80} requires a certificate of role {role}"),
            None => format!("method {path:.80} does not exist"),
        };
        Either::Right(ready(Ok(refuse(Code::PermissionDenied, Reason::NotAllowed, &message).into_http())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_method_and_no_other_may_be_called() {
        let mut methods = Vec::new();
        for (service, text) in [
            ("Cluster", include_str!("../../../../base/api/proto/holdfast/v1/cluster.proto")),
            ("Balancer", include_str!("../../../../base/api/proto/holdfast/v1/balancer.proto")),
            ("Node", include_str!("../../../../base/api/proto/holdfast/v1/node.proto")),
            ("Pools", include_str!("../../../../base/api/proto/holdfast/v1/pool.proto")),
        ] {
            // Servers have that service, not storage nodes.
            let text = text.split("service Shares").next().unwrap();
            let names = text.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
            methods.extend(names.map(|name| format!("/holdfast.v1.{service}/{name}")));
        }
        let table: Vec<&str> = RIGHTS.iter().map(|(method, _)| *method).collect();
        assert_eq!(table, methods);
        let admin = PeerIdentity { role: PeerRole::Admin, id: 1 };
        assert!(may("/holdfast.v1.Cluster/ListNodes", Some(&admin)));
        assert!(!may("/holdfast.v1.Cluster/ListNodes", None) && !may("/holdfast.v1.Cluster/New", Some(&admin)));
    }
}
