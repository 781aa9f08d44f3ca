//! What a client may request of a volume, given the role in its certificate. Pure: role, volume state and request in, a
//! verdict out.
//!
//! A `node-agent` cannot attach volumes: it serves the attachments that the control API has made for its Kubernetes
//! node. An epoch belongs to one holder permanently, so checking the epoch that a request names is enough. The order of
//! the log covers the rest: a request that was allowed, but lands in the log behind a later attachment, names an epoch
//! that has ended.

use std::sync::Arc;

use holdfast_service_names::server_address;
use holdfast_storage_node_volume::Volume;
use holdfast_wire_protocol::session::{Claim, Epoch, Request};

/// The role of the client at the other end of a connection; decides what the client may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRole {
    /// May attach any volume under any holder name.
    Agent,
    /// May serve attachments of this holder, and cannot attach volumes.
    NodeAgent(Arc<str>),
    /// The same for the attachments of all servers of this pool.
    Service(Arc<str>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("a node agent cannot attach volumes: attach them through the control API")]
    Attach,
    #[error("epoch {} is attached to {holder}, and this is the agent of {host}", epoch.0)]
    OtherHolder { epoch: Epoch, holder: String, host: String },
    #[error("epoch {} has not been granted", epoch.0)]
    NotGranted { epoch: Epoch },
}

pub(crate) fn judge(role: &ClientRole, volume: &Volume, request: &Request) -> Result<(), Denial> {
    let (ClientRole::NodeAgent(host) | ClientRole::Service(host)) = role else { return Ok(()) };
    let is_own = |holder: &str| match role {
        ClientRole::Service(pool) => server_address(pool, holder).is_some(),
        ClientRole::Agent | ClientRole::NodeAgent(_) => holder == &**host,
    };
    let epoch = match request {
        Request::Attach { .. } | Request::Lead { claim: Claim::Attaches { .. }, .. } => return Err(Denial::Attach),
        Request::OpenSession { epoch, .. }
        | Request::Detach { epoch, .. }
        | Request::SetFormatted { epoch, .. }
        | Request::Local { epoch, .. }
        | Request::Lead { claim: Claim::Holds(epoch), .. } => *epoch,
        Request::Io { stamp, .. } => stamp.epoch,
    };
    if epoch > volume.epoch() {
        // The log entry that grants this epoch to another holder may be on its way.
        return Err(Denial::NotGranted { epoch });
    }
    match volume.attachment(epoch) {
        Some(attachment) if !is_own(attachment.holder.as_str()) => {
            let (holder, host) = (attachment.holder.to_string(), host.to_string());
            Err(Denial::OtherHolder { epoch, holder, host })
        }
        // The epoch has ended: the volume itself fences the request, upon which the agent removes the device.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_storage_node_volume::{Command, Name, VolumeSpec};
    use holdfast_types::block::{Geometry, Operation};
    use holdfast_types::id::VolumeId;
    use holdfast_types::log::Position;
    use holdfast_wire_protocol::session::{Formatted, Instance, Session, Stamp};

    use super::*;

    fn id() -> VolumeId {
        VolumeId::from_bytes([1; 16]).unwrap()
    }

    /// Attached by `a` in epoch 1, then by `b` in epoch 2, and then detached if `free`.
    fn volume(free: bool) -> Volume {
        let geometry = Geometry::new(1 << 20, 512).unwrap();
        let mut volume = Volume::new(VolumeSpec { id: id(), name: Name::new("v").unwrap(), geometry });
        let attach = |holder: &str, instance| Command::Attach {
            holder: Name::new(holder).unwrap(),
            instance: Instance(instance),
            take_over: true,
        };
        let mut commands = vec![attach("a", 1), attach("b", 2)];
        commands.extend(free.then_some(Command::Detach { epoch: Epoch(2) }));
        for (index, command) in (1..).zip(commands) {
            volume.apply(index, &command.encode(), &Bytes::new()).unwrap();
        }
        volume
    }

    fn requests(epoch: u64) -> [Request; 4] {
        let (volume, epoch) = (id(), Epoch(epoch));
        let stamp = Stamp { epoch, session: Session(2), sequence: 1, oldest: 1 };
        [
            Request::OpenSession { volume, epoch, instance: Instance(9) },
            Request::Detach { volume, epoch, session: None },
            Request::SetFormatted { volume, epoch, formatted: Formatted::Formatting },
            Request::Io { volume, stamp, seen: Position::default(), operation: Operation::Flush },
        ]
    }

    fn verdicts(host: &str, volume: &Volume, epoch: u64) -> Vec<Result<(), Denial>> {
        let role = ClientRole::NodeAgent(host.into());
        requests(epoch).iter().map(|request| judge(&role, volume, request)).collect()
    }

    #[test]
    fn a_host_may_use_only_its_own_attachment() {
        let volume = volume(false);
        assert_eq!(verdicts("b", &volume, 2), vec![Ok(()); 4]);
        let denial = Denial::OtherHolder { epoch: Epoch(2), holder: "b".into(), host: "a".into() };
        assert_eq!(verdicts("a", &volume, 2), vec![Err(denial); 4]);
    }

    #[test]
    fn a_server_may_use_only_the_attachments_of_its_pool() {
        let (mut volume, holder) = (volume(false), Name::new("shares/127.0.0.1:7773/00000001").unwrap());
        let may = |role: ClientRole, volume: &Volume, epoch| {
            requests(epoch).map(|request| judge(&role, volume, &request).is_ok())
        };
        assert_eq!(may(ClientRole::Service("b".into()), &volume, 2), [false; 4]);
        volume
            .apply(3, &Command::Attach { holder, instance: Instance(3), take_over: true }.encode(), &Bytes::new())
            .unwrap();
        assert_eq!(may(ClientRole::Service("shares".into()), &volume, 3), [true; 4]);
        assert_eq!(may(ClientRole::Service("other".into()), &volume, 3), [false; 4]);
        assert_eq!(may(ClientRole::NodeAgent("shares".into()), &volume, 3), [false; 4]);
    }

    #[test]
    fn an_ended_epoch_is_fenced_by_the_volume() {
        for free in [false, true] {
            assert_eq!(verdicts("a", &volume(free), 1), vec![Ok(()); 4]);
        }
        assert_eq!(verdicts("a", &volume(true), 2), vec![Ok(()); 4]);
    }

    /// The log entry that grants the epoch may precede the request's own entry.
    #[test]
    fn an_ungranted_epoch_is_denied() {
        for free in [false, true] {
            for host in ["a", "b"] {
                let denial = Denial::NotGranted { epoch: Epoch(3) };
                assert_eq!(verdicts(host, &volume(free), 3), vec![Err(denial); 4]);
            }
        }
    }

    #[test]
    fn node_agents_cannot_attach() {
        let attach = Request::Attach { volume: id(), holder: "b".into(), instance: Instance(9), take_over: false };
        for free in [false, true] {
            let volume = volume(free);
            assert_eq!(judge(&ClientRole::NodeAgent("b".into()), &volume, &attach), Err(Denial::Attach));
            assert_eq!(judge(&ClientRole::Agent, &volume, &attach), Ok(()));
            for request in [1, 2, 3].iter().flat_map(|epoch| requests(*epoch)) {
                assert_eq!(judge(&ClientRole::Agent, &volume, &request), Ok(()));
            }
        }
    }
}
