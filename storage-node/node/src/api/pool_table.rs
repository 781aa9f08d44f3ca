//! [`Pools`]: the servers that this node hears, and the volumes of their pools that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use holdfast_reasons::Reason;
use holdfast_service_names::hold::term_of_point;
use holdfast_service_names::{
    BYTES_PER_INODE_LABEL, MIRROR_HOLDER_PREFIX, SERVICE_LABEL, part_in, pool_of, port_of, server_address,
};
use holdfast_storage_node_metadata::spec::Description;
use holdfast_storage_node_pool::{Heartbeat, Pool, Refusal, SERVERS_MAX};
use holdfast_storage_node_shard::{AdminReply, VolumeReport};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tonic::{Code, Status};

use super::convert;
use crate::addresses::Address;
use crate::clock;

#[derive(Default)]
pub(super) struct Pools {
    table: Mutex<Table>,
    pub first_heartbeat: Notify,
}

#[derive(Default)]
pub(super) struct Table {
    pools: BTreeMap<String, Pool>,
    /// The volumes of pools that this node leads, each with its pool.
    volumes: BTreeMap<VolumeId, (String, v1::PoolVolume)>,
    /// Rises with every change of `volumes` and `api_addresses`.
    changes: u64,
    api_addresses: Vec<String>,
    attaching: BTreeSet<VolumeId>,
    /// Why a volume's present holder has failed to serve it.
    failures: BTreeMap<VolumeId, (String, v1::Reason)>,
    take_overs: u64,
    /// Differs for each process, so that a server does not take a revision of the former one for a present one.
    hasher: RandomState,
}

impl Pools {
    /// Why no server serves this volume, if it belongs to a pool and this node leads it.
    pub fn unserved(&self, report: &VolumeReport) -> Option<v1::Reason> {
        let (pool, _) = served_by(report)?;
        let (table, subject) = (self.table(), format!("volume/{}", report.name));
        let holder = report.attachments.last().map(|attachment| attachment.holder.as_str());
        let is_heard =
            |holder| table.pools.get(&pool).is_some_and(|pool| pool.servers(clock::now()).any(|it| it == holder));
        let message = match holder.map(|holder| (holder, server_address(&pool, holder))) {
            None => "no server has taken the volume".to_owned(),
            // Only the primary of a mirror serves it.
            Some((holder, None)) if holder.starts_with(MIRROR_HOLDER_PREFIX) => return None,
            Some((holder, None)) => format!("the volume is attached to {holder}, which is no server"),
            Some((holder, Some(address))) if !is_heard(holder) => {
                format!("its server at {address} is silent or has stopped, and no other one has taken over")
            }
            Some((holder, Some(_))) => {
                let (_, failure) = table.failures.get(&report.volume).filter(|(of, _)| of == holder)?;
                return Some(v1::Reason { subject, ..failure.clone() });
            }
        };
        Some(convert::reason(Reason::NoServer, message, "", subject))
    }

    /// How often this process has attached a volume to a server in place of another one.
    pub fn take_overs(&self) -> u64 {
        self.table().take_overs
    }

    pub fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }
}

impl Table {
    /// Returns the answer, and the volumes that have to be attached, each with its next holder.
    pub fn on_heartbeat(
        &mut self,
        pool_name: &str,
        request: v1::StandByRequest,
    ) -> Result<(v1::StandByResponse, Vec<(VolumeId, String)>), Status> {
        let v1::StandByRequest {
            holder,
            patience,
            held,
            leaving,
            failures,
            revision: known,
            offered_volume_id,
            offered_to,
        } = request;
        let failures = failures.into_iter().filter_map(|(volume, reason)| Some((volume.parse().ok()?, reason)));
        let mut failures: BTreeMap<VolumeId, v1::Reason> = failures.collect();
        failures.retain(|volume, _| self.volumes.get(volume).is_some_and(|(pool, _)| pool == pool_name));
        let now = clock::now();
        let heartbeat = Heartbeat {
            holder: holder.clone(),
            patience: patience.clamp(2, 100),
            held,
            is_leaving: leaving,
            failed: failures.keys().copied().collect(),
            offered: offered_volume_id.parse().ok(),
            offered_to: Some(offered_to).filter(|receiver| !receiver.is_empty()),
        };
        let pool = self.pools.entry(pool_name.to_owned()).or_insert_with(|| Pool::new(pool_name.to_owned()));
        let has_ticked = pool.on_heartbeat(now, heartbeat).map_err(|refusal| refused(&refusal, pool_name))?;

        self.failures.retain(|volume, (of, _)| *of != holder && self.volumes.contains_key(volume));
        failures.retain(|volume, _| self.volumes[volume].1.holder == holder);
        self.failures.extend(failures.into_iter().map(|(volume, reason)| (volume, (holder.clone(), reason))));

        let own =
            || self.volumes.iter().filter(|(_, (pool, _))| pool == pool_name).map(|(id, (_, volume))| (id, volume));
        let mut successors = Vec::new();
        if has_ticked || leaving || !offered_volume_id.is_empty() {
            for (id, volume) in own().filter(|(id, _)| !self.attaching.contains(id)) {
                let holder = Some(volume.holder.as_str()).filter(|holder| !holder.is_empty());
                let part = part_in(pool_name, &volume.service).map_or(0, |(_, part)| part);
                successors.extend(pool.successor(*id, part, holder).map(|successor| (*id, successor)));
            }
        }
        self.attaching.extend(successors.iter().map(|(id, _)| *id));

        let servers: Vec<String> = pool.servers(now).map(str::to_owned).collect();
        let revision = self.hasher.hash_one((self.changes, &servers)).max(1);
        let view = (revision != known).then(|| v1::PoolView {
            volumes: own().map(|(_, volume)| volume.clone()).collect(),
            servers,
            api_addresses: self.api_addresses.clone(),
        });
        Ok((v1::StandByResponse { revision, pool: view }, successors))
    }

    pub fn on_attached(&mut self, volume: VolumeId, successor: String, outcome: &Result<AdminReply, Status>) {
        self.attaching.remove(&volume);
        match (outcome, self.volumes.get_mut(&volume)) {
            (Ok(AdminReply::Attached { epoch, already }), Some((_, known))) if epoch.0 >= known.epoch => {
                tracing::info!(
                    volume = known.name,
                    server = successor,
                    epoch = epoch.0,
                    "attached a volume to a server"
                );
                self.take_overs += u64::from(!already && epoch.0 > 1);
                (known.holder, known.epoch, self.changes) = (successor, epoch.0, self.changes + 1);
            }
            _ => tracing::debug!(%volume, ?outcome, "did not attach a volume to a server"),
        }
    }

    /// `asked`: the volumes that the reports are about; empty: all.
    pub fn on_reports(&mut self, asked: &[VolumeId], reports: &[VolumeReport], addresses: &BTreeMap<NodeId, Address>) {
        let mut volumes = if asked.is_empty() { BTreeMap::new() } else { self.volumes.clone() };
        asked.iter().for_each(|volume| drop(volumes.remove(volume)));
        for report in reports {
            let Some((pool, description)) = served_by(report) else { continue };
            // The report may be older than an attachment that was answered meanwhile.
            let later = self.volumes.get(&report.volume).filter(|(_, known)| known.epoch > report.epoch.0).cloned();
            volumes.insert(report.volume, later.unwrap_or_else(|| (pool, pool_volume(report, description, addresses))));
        }
        let api_addresses: Vec<String> = addresses.values().map(|address| address.api.clone()).collect();
        self.changes += u64::from(volumes != self.volumes || api_addresses != self.api_addresses);
        (self.volumes, self.api_addresses) = (volumes, api_addresses);
    }
}

/// The pool that has to serve the volume now, if this replica leads it.
fn served_by(report: &VolumeReport) -> Option<(String, Description)> {
    let description = report.replica.serving.then(|| Description::decode(&report.description))??;
    let pool = pool_of(&description.labels).filter(|_| !description.labels.contains_key(RESTORE_LABEL))?;
    Some((pool.to_owned(), description))
}

fn pool_volume(
    report: &VolumeReport,
    description: Description,
    addresses: &BTreeMap<NodeId, Address>,
) -> v1::PoolVolume {
    let has_replica =
        |node: &NodeId| report.replica.members.iter().any(|member| node.disk_number(member.node).is_some());
    let replicas = addresses.iter().filter(|(node, _)| has_replica(node)).map(|(node, address)| v1::NodeAddress {
        node_id: node.to_string(),
        peer_address: address.peer.clone(),
        api_address: address.api.clone(),
    });
    v1::PoolVolume {
        volume_id: report.volume.to_string(),
        name: report.name.clone(),
        term: report.replica.term.0,
        holder: report.attachments.last().map(|attachment| attachment.holder.to_string()).unwrap_or_default(),
        epoch: report.epoch.0,
        size_bytes: report.size_bytes,
        port: port_of(&description.labels).map_or(0, u32::from),
        service: description.labels.get(SERVICE_LABEL).cloned().unwrap_or_default(),
        wrapped_key: description.key.map(String::from).unwrap_or_default(),
        replicas: replicas.collect(),
        disks_full: report.are_disks_full,
        mirror_term: Some(
            report.snapshots.iter().filter_map(|snapshot| term_of_point(&snapshot.name)).max().unwrap_or(0),
        ),
        may_be_offered: true,
        bytes_per_inode: description
            .labels
            .get(BYTES_PER_INODE_LABEL)
            .and_then(|bytes| bytes.parse().ok())
            .unwrap_or(0),
    }
}

fn refused(refusal: &Refusal, pool: &str) -> Status {
    match refusal {
        Refusal::OtherPool => {
            refuse(Code::PermissionDenied, Reason::NotAllowed, &format!("holder: {pool}/ADDRESS/LIFE is expected"))
        }
        Refusal::TooManyServers => {
            let message = format!("the pool has {SERVERS_MAX} servers, which is the maximum");
            refuse(Code::ResourceExhausted, Reason::NotAllowed, &message)
        }
    }
}
