//! What the control socket reports about a volume.

use holdfast_attach_client::{Client, Phase, Status};
use holdfast_attach_control::{Code, Failure, VolumeState, VolumeStatus};
use holdfast_attach_peers::{NodeStatus, Peers};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::Refusal;

use super::Volume;
use super::attachment::Stage;
use super::requests::NO_SPACE;
use crate::device::Device;

impl Volume {
    pub fn state(&self) -> VolumeState {
        match self.attachment.stage() {
            Stage::Refused => VolumeState::Refused,
            Stage::Failed => VolumeState::Failed,
            Stage::Forgetting | Stage::Forgotten => VolumeState::Detaching,
            _ if self.device().is_some_and(Device::is_removing) => VolumeState::Detaching,
            Stage::Fenced => VolumeState::Fenced,
            Stage::Opening | Stage::Recording | Stage::Serving if self.attachment.is_detaching() => {
                VolumeState::Detaching
            }
            Stage::Serving if self.device.failure().is_some() => VolumeState::Failed,
            Stage::Serving if self.attachment.spec.device && self.device.path().is_none() => VolumeState::Attaching,
            Stage::Opening | Stage::Recording => VolumeState::Attaching,
            Stage::Serving => VolumeState::Attached,
        }
    }

    pub fn status(&self, now: Timestamp, peers: &Peers) -> VolumeStatus {
        let client = self.attachment.client.as_ref().map(Client::status);
        let spec = &self.attachment.spec;
        let nodes: Vec<_> = self.attachment.nodes.entries().iter().map(|entry| peers.status(entry)).collect();
        let waiting = self.requests.waiting_since().map(|since| now.since(since));
        let totals = self.requests.totals();
        VolumeStatus {
            volume: spec.volume,
            state: self.state(),
            reason: self.reason(now, client.as_ref(), &nodes),
            epoch: self.attachment.epoch(),
            session: client.as_ref().and_then(|client| client.session).map(|session| session.0),
            leader: client.as_ref().and_then(|client| client.leader),
            term: client.as_ref().map_or(0, |client| client.term.0),
            outstanding: self.outstanding() as u64,
            waiting_ms: waiting.map_or(0, |waiting| waiting.as_millis() as u64),
            waits_for_space: self.requests.space.waits_for_space(now),
            longest_gap_ms: self.requests.stall().longest(now).as_millis() as u64,
            latency_counts: self.requests.latencies().counts().to_vec(),
            latency_sum_us: self.requests.latencies().sum().as_micros() as u64,
            connections: self.nbd.connections(),
            requests: totals.requests,
            read_bytes: totals.read_bytes,
            written_bytes: totals.written_bytes,
            throttled: totals.throttled,
            size_bytes: self.geometry.map(|geometry| geometry.size_bytes),
            nbd_socket: spec.nbd_socket.clone(),
            device: self.device.path(),
            recovery: self.device().map(Device::recovery),
            formatted: self.attachment.formatted().map(Into::into),
            nodes,
        }
    }

    /// Why the volume is not served, or why its requests get no answer.
    fn reason(&self, now: Timestamp, client: Option<&Status>, nodes: &[NodeStatus]) -> Option<String> {
        let known = self.attachment.reason().or(self.device.failure()).or(self.device.delay());
        if let Some(reason) = known {
            return Some(reason.clone());
        }
        if self.requests.space.waits_for_space(now) {
            return Some(format!("writes wait for space: {NO_SPACE}"));
        }
        if self.requests.lacks_space() {
            return Some(format!("writes fail: {NO_SPACE}"));
        }
        let client =
            client.filter(|client| matches!(client.phase, Phase::Opening | Phase::Serving | Phase::Detaching))?;
        if nodes.iter().all(|node| !node.connected) {
            return Some("no storage node is connected".into());
        }
        let waits = client.phase == Phase::Opening || client.waiting_since.is_some();
        (client.leader.is_none() && waits).then(|| {
            let refusal = client.refusal.as_ref().map(Refusal::to_string);
            refusal.unwrap_or_else(|| "no connected storage node leads the volume".into())
        })
    }

    /// The result for a client that waits for the attachment; `None` while the volume is still being attached.
    pub fn attach_outcome(&self) -> Option<Result<(), Failure>> {
        let failed = |code| {
            let reason = self.attachment.reason().or(self.device.failure()).cloned();
            let message = reason.unwrap_or_else(|| "the volume is being detached".into());
            Some(Err(Failure { code, message }))
        };
        match self.state() {
            VolumeState::Attaching => None,
            VolumeState::Attached => Some(Ok(())),
            VolumeState::Fenced => failed(Code::Fenced),
            VolumeState::Refused => failed(Code::Refused),
            VolumeState::Failed | VolumeState::Detaching => failed(Code::Failed),
        }
    }
}
