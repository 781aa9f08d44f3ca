//! Gives the volume of a new keyspace or store a port that no other one of its cluster has.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_crds::ClusterRef;
use holdfast_reasons::Reason;
use holdfast_service_names::{CLIENT_PORTS, free_port, port_of};
use holdfast_wire_api::cluster_client::{CallError, Client};
use kube::runtime::reflector::ObjectRef;
use tonic::Code;

use crate::cluster::storage;
use crate::context::Context;

/// Volumes are created concurrently, so a port is reserved in this process before the catalogue has it.
pub async fn reserve(context: &Context, cluster: &ClusterRef, client: &Client, name: &str) -> Result<u16, CallError> {
    let volumes = storage::volumes(client, false).await?;
    let stored = volumes.iter().filter_map(|volume| Some((volume.name.clone(), port_of(&volume.labels)?))).collect();
    let has_object =
        |name: &str| context.volumes.get().is_none_or(|objects| objects.get(&ObjectRef::new(name)).is_some());
    let mut shared = context.shared();
    let reserved = shared.ports.entry(cluster.clone()).or_default();
    reserved.retain(|name, _| has_object(name));
    choose(name, &stored, reserved).ok_or_else(|| CallError::Refused {
        code: Code::ResourceExhausted,
        reason: Some(Reason::LimitReached.into()),
        message: format!("the storage cluster has {} keyspaces and stores, which is the maximum", CLIENT_PORTS.len()),
    })
}

/// A creation that is repeated gets the same port.
fn choose(name: &str, stored: &BTreeMap<String, u16>, reserved: &mut BTreeMap<String, u16>) -> Option<u16> {
    let taken: BTreeSet<u16> = stored.values().chain(reserved.values()).copied().collect();
    let port = stored.get(name).or(reserved.get(name)).copied().or_else(|| free_port(name, &taken))?;
    reserved.insert(name.to_owned(), port);
    Some(port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspaces_that_are_created_at_once_get_different_ports_and_keep_them() {
        let stored: BTreeMap<String, u16> = CLIENT_PORTS.skip(2).map(|port| (format!("old-{port}"), port)).collect();
        let mut reserved = BTreeMap::new();
        let mut port = |name| choose(name, &stored, &mut reserved);
        let (first, second) = (port("a").unwrap(), port("b").unwrap());
        assert_eq!([first.min(second), first.max(second)], [20_000, 20_001]);
        assert_eq!([port("a"), port("old-20007"), port("c")], [Some(first), Some(20_007), None]);
    }
}
