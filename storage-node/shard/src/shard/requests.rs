//! Requests of clients and of the control API, each passed to the group that it is for.

use holdfast_types::id::{GroupId, VolumeId};
use holdfast_types::log::Term;
use holdfast_wire_protocol::session::{self, Reply, Request};

use crate::access::ClientRole;
use crate::admin::{AdminError, AdminReply, AdminRequest};
use crate::core::{ClientId, Core, ReplicaNodes};
use crate::metadata_group::MetadataGroup;
use crate::shard::Shard;
use crate::volume_group::{VolumeGroup, instance};

impl Shard {
    pub(super) fn on_client(&mut self, client: ClientId, role: &ClientRole, request: Request) {
        let volume = request.volume();
        let group = GroupId::first(volume);
        match self.volumes.get_mut(&group) {
            Some(volume) => {
                self.core.touched.insert(group);
                volume.on_client(&mut self.core, client, role, request);
            }
            None => self.on_client_without_replica(client, &request),
        }
    }

    /// An agent that resumes an attachment, or that was cut off, may know only nodes from which the replicas have moved. If
    /// the catalogue is here, it is sent on like by a replica that does not lead. Otherwise it is sent to the catalogue.
    fn on_client_without_replica(&mut self, client: ClientId, request: &Request) {
        let volume = request.volume();
        let catalogue = self.metadata.as_ref().map(MetadataGroup::catalogue);
        let members = catalogue.and_then(|catalogue| catalogue.volumes().get(&volume)).map(|volume| &volume.members);
        let nodes: Vec<_> = members.into_iter().flatten().map(|entry| entry.member.node).collect();
        let effects = &mut self.core.effects;
        let term = Term::default();
        let reply = match request {
            Request::OpenSession { .. } if !nodes.is_empty() => Reply::NotLeader { volume, term, leader: None },
            // In an open session this only ends the belief that this node leads, whatever its term was.
            _ => Reply::Refused { volume, instance: instance(request), reason: session::Refusal::UnknownVolume },
        };
        effects.clients.push((client, reply));
        if !matches!(request, Request::Attach { .. }) && (catalogue.is_none() || !nodes.is_empty()) {
            effects.replicas.push((client, ReplicaNodes { volume, term, nodes }));
        }
    }

    pub(super) fn on_admin(&mut self, token: u64, request: AdminRequest) {
        match (request, &mut self.metadata) {
            (AdminRequest::Report, _) => {
                let report = Box::new(self.report());
                self.core.effects.admin.push((token, AdminReply::Report(report)));
            }
            (AdminRequest::Volumes { volumes }, _) => {
                let (volumes, stall) = (self.report_volumes(&volumes), self.core.stall());
                self.core.effects.admin.push((token, AdminReply::Volumes { volumes, stall }));
            }
            (AdminRequest::Usage, _) => {
                let usage = self.core.store.usage();
                let lost = self.damaged.keys().copied().collect();
                let stall = self.core.stall();
                self.core.effects.admin.push((token, AdminReply::Usage { usage, lost, stall }));
            }
            (AdminRequest::KeepPromises { is_enabled, repaired_volumes }, _) => {
                self.core.store.keep_promises(is_enabled);
                self.core.repaired_volumes = repaired_volumes;
                self.volumes.values_mut().for_each(|volume| volume.follow_space(&mut self.core));
                self.core.effects.admin.push((token, AdminReply::PromisesSet));
            }
            (AdminRequest::Bootstrap { initial_members }, _) => self.bootstrap(token, &initial_members),
            (AdminRequest::Attach(attach), _) => {
                self.on_volume_admin(token, attach.volume, |group, core| group.on_attach(core, token, attach));
            }
            (AdminRequest::Detach { volume, epoch }, _) => {
                self.on_volume_admin(token, volume, |group, core| group.on_detach(core, token, epoch));
            }
            (AdminRequest::TakeSnapshot { volume, snapshot, name, held }, _) => {
                let take = |group: &mut VolumeGroup, core: &mut Core| {
                    group.on_take_snapshot(core, token, snapshot, name, held);
                };
                self.on_volume_admin(token, volume, take);
            }
            (AdminRequest::PauseWrites { volume, snapshot, within }, _) => {
                self.on_volume_admin(token, volume, |group, core| group.on_pause_writes(core, token, snapshot, within));
            }
            (AdminRequest::DeleteSnapshot { volume, snapshot }, _) => {
                self.on_volume_admin(token, volume, |group, core| group.on_delete_snapshot(core, token, snapshot));
            }
            (AdminRequest::SnapshotBlocks { volume, snapshot, base, from_slot }, _) => {
                let ask = |group: &mut VolumeGroup, core: &mut Core| {
                    group.on_snapshot_blocks(core, token, snapshot, base, from_slot);
                };
                self.on_volume_admin(token, volume, ask);
            }
            (AdminRequest::ReadSnapshot { volume, snapshot, first_block, count }, _) => {
                let read = |group: &mut VolumeGroup, core: &mut Core| {
                    group.on_read_snapshot(core, token, snapshot, first_block, count);
                };
                self.on_volume_admin(token, volume, read);
            }
            (AdminRequest::Measure { volume, snapshot }, _) => {
                self.on_volume_admin(token, volume, |group, core| group.on_measure(core, token, snapshot));
            }
            (AdminRequest::Salvage { volume, step }, _) => self.on_salvage(token, volume, step),
            (request, Some(metadata)) => {
                self.core.touched.insert(metadata.group());
                metadata.on_admin(&mut self.core, token, request);
            }
            (_, None) => {
                let reply = AdminReply::Failed(AdminError::NotLeader { leader: None });
                self.core.effects.admin.push((token, reply));
            }
        }
    }

    fn on_volume_admin(&mut self, token: u64, volume: VolumeId, call: impl FnOnce(&mut VolumeGroup, &mut Core)) {
        let group = GroupId::first(volume);
        match self.volumes.get_mut(&group) {
            Some(volume) => {
                self.core.touched.insert(group);
                call(volume, &mut self.core);
            }
            None => self.core.effects.admin.push((token, AdminReply::Failed(AdminError::NoReplica))),
        }
    }
}
