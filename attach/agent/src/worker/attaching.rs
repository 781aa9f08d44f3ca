//! Adds volumes to a worker and removes them, and decides what an attach command does to a volume that is already
//! there.

use std::collections::BTreeSet;

use holdfast_attach_control::{Code, Failure, VOLUMES_MAX, VolumeSpec, VolumeState};
use holdfast_attach_peers::AttachMode;
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::Instance;

use super::Worker;
use crate::error::AgentError;
use crate::random::random;
use crate::tokens::VOLUME_TOKENS;
use crate::volume::Volume;

impl Worker {
    pub fn add_volume(&mut self, now: Timestamp, mut spec: VolumeSpec) -> Result<(), AgentError> {
        let id = spec.volume;
        // A node that lost its replica is listed twice while a new replica is created on it.
        let mut named = BTreeSet::new();
        spec.nodes.retain(|entry| named.insert(entry.node));
        spec.check().map_err(|detail| AgentError::Volume { volume: id, detail })?;
        if spec.device {
            let detail = match &self.devices {
                Some(devices) => devices.host.recovery(spec.key.is_some()).err().map(|error| error.text()),
                None => Some("this agent runs without a keeper and cannot serve loop devices".into()),
            };
            if let Some(detail) = detail {
                return Err(AgentError::Volume { volume: id, detail });
            }
        }
        if self.volumes.contains_key(&id) || self.shared.placement().volume_count() >= VOLUMES_MAX {
            let detail = format!("already attached, or this host has the maximum of {VOLUMES_MAX} volumes");
            return Err(AgentError::Volume { volume: id, detail });
        }
        let instance = Instance(u128::from_le_bytes(random()?));
        let token = self.token_next;
        let record = self.shared.records().get(&id).copied();
        // A node keeps only the last of the addresses that differ from its known one, and those of the caller are the newest.
        let reached = named.iter().filter_map(|node| self.shared.reached_address(*node));
        let addresses: Vec<_> = reached.chain(spec.nodes.clone()).collect();
        let (volumes, mut context) = self.lend(now);
        volumes.insert(id, Volume::start(spec, record, instance, token, &mut context)?);
        for entry in addresses {
            self.peers.also_try(now, entry);
        }
        self.shared.records().remove(&id);
        self.shared.placement().insert(id, self.number);
        self.token_next += VOLUME_TOKENS;
        self.by_token.insert(token, id);
        self.dirty.insert(id);
        Ok(())
    }

    pub(super) fn remove_volume(&mut self, id: VolumeId) {
        if let Some(mut volume) = self.volumes.remove(&id) {
            volume.attachment.release_nodes(&mut self.peers);
        }
        if let Some(devices) = &self.devices {
            devices.host.when_full_notes.remove(id);
        }
        self.by_token.retain(|_, volume| *volume != id);
        self.shared.placement().remove(id);
    }

    /// Idempotent: a volume that is attached or being attached as requested stays as it is; a refused one is tried
    /// again.
    pub fn attach(&mut self, now: Timestamp, spec: VolumeSpec) -> Result<(), Failure> {
        let Some(volume) = self.volumes.get(&spec.volume) else { return self.attach_anew(now, spec) };
        if let (AttachMode::Resume { epoch }, Some(other)) = (spec.mode, volume.attachment.epoch())
            && epoch != other
        {
            return self.attach_other_epoch(now, spec, epoch, other);
        }
        if volume.attach_outcome().is_none_or(|outcome| outcome.is_ok()) {
            check_same(&volume.attachment.spec, &spec)?;
            self.search_at(now, &spec);
            return Ok(());
        }
        if volume.attachment.is_fenced() && matches!(spec.mode, AttachMode::Resume { .. }) {
            let message = volume.status(now, &self.peers).reason.unwrap_or_default();
            return Err(Failure { code: Code::Fenced, message });
        }
        if volume.state() != VolumeState::Refused || volume.device().is_some() {
            let message = format!("the volume is {:?}: detach it first", volume.state());
            return Err(Failure { code: Code::Exists, message });
        }
        self.shared.records().extend(volume.attachment.record().map(|record| (spec.volume, record)));
        self.remove_volume(spec.volume);
        self.attach_anew(now, spec)
    }

    /// The caller may know replicas that have moved while no agent ran.
    fn search_at(&mut self, now: Timestamp, spec: &VolumeSpec) {
        spec.nodes.iter().for_each(|entry| self.peers.also_try(now, entry.clone()));
        if let Some(client) = self.volumes.get_mut(&spec.volume).and_then(Volume::client) {
            client.search_at(now, spec.nodes.iter().map(|entry| (entry.node, entry.address.to_string())).collect());
            self.dirty.insert(spec.volume);
        }
    }

    fn attach_anew(&mut self, now: Timestamp, spec: VolumeSpec) -> Result<(), Failure> {
        self.add_volume(now, spec).map_err(|error| {
            let message = match std::error::Error::source(&error) {
                Some(source) => format!("{error}: {source}"),
                None => error.to_string(),
            };
            Failure { code: Code::Failed, message }
        })
    }

    /// A client asks for `epoch` while `other` is attached: epochs only rise, so the lower one has ended.
    fn attach_other_epoch(&mut self, now: Timestamp, spec: VolumeSpec, epoch: u64, other: u64) -> Result<(), Failure> {
        let volume = self.volumes.get_mut(&spec.volume).expect("the caller has just read its epoch");
        if volume.state() == VolumeState::Refused && volume.device().is_none() {
            // This host never had that epoch.
            self.remove_volume(spec.volume);
            return self.attach_anew(now, spec);
        }
        if epoch < other {
            let message = format!("epoch {epoch} has ended: this host has attached the volume with epoch {other}");
            return Err(Failure { code: Code::Fenced, message });
        }
        if !volume.attachment.is_fenced() {
            // Its users would get errors, and only the cluster knows whether that epoch has ended.
            let message = format!("the volume is still attached with epoch {other}: detach it first");
            return Err(Failure { code: Code::Exists, message });
        }
        if volume.release(now) {
            self.dirty.insert(spec.volume);
            let message =
                format!("the device of epoch {other}, which has ended, still exists: unmount it, then try again");
            return Err(Failure { code: Code::InUse, message });
        }
        self.remove_volume(spec.volume);
        self.attach_anew(now, spec)
    }
}

/// Whether the volume is already attached as `requested`.
fn check_same(attached: &VolumeSpec, requested: &VolumeSpec) -> Result<(), Failure> {
    if attached.key != requested.key {
        return Err(Failure { code: Code::Exists, message: "it is attached with another key: detach it first".into() });
    }
    if attached.read_only != requested.read_only {
        return Err(Failure {
            code: Code::Exists,
            message: "it is attached with other access: detach it first".into(),
        });
    }
    let same_device = attached.nbd_socket == requested.nbd_socket && attached.device == requested.device;
    let limit = requested.unavailable_after_ms;
    if same_device && (limit.is_none() || limit == attached.unavailable_after_ms) {
        return Ok(());
    }
    let message = match &attached.nbd_socket {
        _ if same_device => "it is attached with another unavailable_after_ms: detach it first".into(),
        Some(path) => format!("it is already attached and served at {}", path.display()),
        None => "it is already attached as a loop device".into(),
    };
    Err(Failure { code: Code::Exists, message })
}
