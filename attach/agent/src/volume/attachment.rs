//! [`Attachment`]: the life cycle of one attachment, from the request for an epoch to the removal of its record.
//!
//! An epoch is recorded in the state directory before the volume is served, so that a restarted agent resumes it. The
//! record is removed last.

use std::time::Duration;

use holdfast_attach_client::{Client, ClientOptions};
use holdfast_attach_control::{Abandoned, Code, Failure, VolumeSpec};
use holdfast_attach_handover::{Inheritance, KnownNodes};
use holdfast_attach_peers::{AttachMode, NodeAddress, Peers, Replicas};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{Epoch, Formatted, Instance, Refusal};

use super::context::Context;
use crate::record::{Record, Recorded, Recorder};

/// How long a forced detach waits for the cluster: several times as long as the election of a new leader takes.
const ABANDON_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The client asks the cluster for an epoch or for a new session of the recorded epoch.
    Opening,
    /// The cluster has granted the epoch; its record is not durable yet, so the device is not served yet.
    Recording,
    /// The epoch is recorded, and requests are served.
    Serving,
    /// The epoch is lost: every request fails until the volume is detached.
    Fenced,
    /// The cluster refused the attachment.
    Refused,
    /// The record could not be removed.
    Failed,
    /// The removal of the record is under way; the volume is removed after it.
    Forgetting,
    /// The record is removed; the agent drops the volume after this call.
    Forgotten,
}

/// The epoch of one volume on this host, and the connection to the nodes that grant it.
pub(crate) struct Attachment {
    /// What the attach command requested. Never changes.
    pub spec: VolumeSpec,
    /// Where the replicas are now.
    pub nodes: KnownNodes<NodeAddress>,
    /// The client that talks to the storage nodes. `None` if the record was already fenced when the agent started, and
    /// once the volume has released its nodes. The volume counts as a user of `nodes` in [`Peers`] exactly as long
    /// as there is a client.
    pub client: Option<Client>,
    /// Changed by replies of the cluster, by finished writes of the record, and by detach commands.
    stage: Stage,
    /// Set when a detach begins, by command or because the epoch could not be recorded, and never reset. From then on
    /// rate limits no longer apply and no device is created.
    detaching: bool,
    /// The last detach command asked to keep the epoch: the cluster is not notified, and this host remains the holder.
    /// Set by each detach command.
    keeps_epoch: bool,
    /// Why the volume is fenced, refused or failed. Set together with that stage, and when the epoch could not be
    /// recorded.
    reason: Option<String>,
    /// The record as last written to the state directory; `None` if there is none. Changes when the recording thread
    /// reports success. If the cluster refuses an unrecorded epoch as stale, that epoch is set here before it is
    /// written.
    record: Option<Record>,
    /// Whether the volume carries a file system, as its replicas record it. `None` until the first session opens.
    formatted: Option<Formatted>,
    /// Why the last detach command did not succeed, such as users that have the device open. Reset by the next detach
    /// command.
    detach_refusal: Option<Failure>,
    /// When a forced detach finishes without the cluster's answer. Set or reset by each detach command, reset when that
    /// time is reached or the detach is refused.
    abandon_at: Option<Timestamp>,
    /// When the first session is later than `unavailable_after_ms` allows; reset when that time is reached.
    opening_due_at: Option<Timestamp>,
    /// That time was reached. Never reset.
    is_opening_overdue: bool,
    /// Set when a forced detach finished without the cluster's answer.
    abandoned: Option<Abandoned>,
}

impl Attachment {
    /// Continues with the recorded epoch, if there is one. Nothing is sent before [`Attachment::open`].
    pub fn new(spec: VolumeSpec, record: Option<Record>) -> Attachment {
        let record = record.filter(|record| inheritance(*record, &spec).applies_to(spec.mode.into()));
        let fenced = record.is_some_and(|record| record.fenced);
        Attachment {
            nodes: KnownNodes::new(spec.nodes.clone()),
            spec,
            client: None,
            stage: if fenced { Stage::Fenced } else { Stage::Opening },
            detaching: false,
            keeps_epoch: false,
            reason: fenced.then(|| "the volume was fenced before the agent restarted".into()),
            record,
            formatted: None,
            detach_refusal: None,
            abandon_at: None,
            opening_due_at: None,
            is_opening_overdue: false,
            abandoned: None,
        }
    }

    /// Starts to ask the cluster for a new epoch, or for a session of the recorded or requested one.
    pub fn open(&mut self, instance: Instance, context: &mut Context<'_>) {
        let (nodes, mode) = (self.nodes.ids(), self.spec.mode.into());
        let mut options =
            ClientOptions::new(self.spec.volume, nodes, context.holder.to_owned(), instance, mode).for_agent();
        options.unavailable_after = self.spec.unavailable_after_ms.map(Duration::from_millis);
        self.opening_due_at = options.unavailable_after.map(|limit| context.now + limit);
        if let Some(record) = self.record {
            inheritance(record, &self.spec).resume(&mut options);
        }
        let mut client = Client::new(options, context.now);
        for entry in self.nodes.entries() {
            context.peers.add(context.now, entry);
            context.peers.announce(context.now, entry.node, &mut client);
        }
        self.client = Some(client);
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    pub fn is_detaching(&self) -> bool {
        self.detaching
    }

    pub fn is_fenced(&self) -> bool {
        self.stage == Stage::Fenced
    }

    pub fn is_forgotten(&self) -> bool {
        self.stage == Stage::Forgotten
    }

    /// Whether the volume is served and is to stay so: rate limits apply, and a device may be created.
    pub fn is_in_use(&self) -> bool {
        self.stage == Stage::Serving && !self.detaching
    }

    /// Whether the socket for new users is open.
    pub fn admits_users(&self) -> bool {
        matches!(self.stage, Stage::Opening | Stage::Recording | Stage::Serving)
    }

    pub fn reason(&self) -> Option<&String> {
        self.reason.as_ref()
    }

    /// The record that an agent would find after a restart.
    pub fn record(&self) -> Option<Record> {
        self.record
    }

    /// The epoch that this host has, had or asks to resume; `None` while it asks for a new one.
    pub fn epoch(&self) -> Option<u64> {
        let requested = match self.spec.mode {
            AttachMode::Resume { epoch } => Some(epoch),
            AttachMode::Attach | AttachMode::TakeOver => None,
        };
        self.granted_epoch().or(requested)
    }

    /// The epoch that this host has or had.
    fn granted_epoch(&self) -> Option<u64> {
        let epoch = self.client.as_ref().and_then(|client| client.status().epoch).map(|epoch| epoch.0);
        epoch.or(self.record.map(|record| record.epoch))
    }

    pub fn formatted(&self) -> Option<Formatted> {
        self.formatted
    }

    pub fn detach_refusal(&self) -> Option<&Failure> {
        self.detach_refusal.as_ref()
    }

    /// Set if a forced detach finished without the cluster's answer.
    pub fn abandoned(&self) -> Option<Abandoned> {
        self.abandoned
    }

    pub fn deadline(&self) -> Option<Timestamp> {
        self.client
            .as_ref()
            .and_then(Client::deadline)
            .into_iter()
            .chain(self.abandon_at)
            .chain(self.opening_due_at)
            .min()
    }

    /// Whether the requests of an adopted device have to fail, because they have a time limit and there is no session.
    pub fn is_unavailable(&mut self, now: Timestamp) -> bool {
        self.is_opening_overdue |= self.opening_due_at.take_if(|at| *at <= now).is_some();
        self.is_opening_overdue && self.stage == Stage::Opening
    }

    /// The cluster has opened a session. The volume is served once the epoch is recorded.
    pub fn on_attached(&mut self, epoch: Epoch, formatted: Formatted, recorder: &Recorder) {
        self.formatted = Some(formatted);
        if self.detaching {
            return;
        }
        let record = Record { epoch: epoch.0, fenced: false };
        if self.record == Some(record) {
            self.stage = Stage::Serving;
        } else {
            self.stage = Stage::Recording;
            recorder.start(self.spec.volume, Some(record));
        }
    }

    pub fn on_refused(&mut self, refusal: &Refusal, recorder: &Recorder) {
        if let Refusal::Stale { epoch } = refusal {
            self.record = self.record.or(Some(Record { epoch: epoch.0, fenced: false }));
            return self.on_fenced(refusal.to_string(), recorder);
        }
        tracing::warn!(volume = %self.spec.volume, reason = %refusal, "the cluster refused to attach the volume");
        self.reason = Some(refusal.to_string());
        self.stage = Stage::Refused;
        if self.detaching {
            self.forget(recorder);
        }
    }

    /// The epoch has ended. Open connections and the device stay, and every request of their users fails.
    pub fn on_fenced(&mut self, reason: String, recorder: &Recorder) {
        tracing::error!(
            volume = %self.spec.volume, %reason,
            "volume fenced: every request to its device fails until it is detached"
        );
        self.reason = Some(reason);
        self.stage = Stage::Fenced;
        if self.detaching {
            self.forget(recorder);
        } else if let Some(epoch) = self.granted_epoch() {
            recorder.start(self.spec.volume, Some(Record { epoch, fenced: true }));
        }
    }

    pub fn on_formatted_set(&mut self, formatted: Formatted) {
        self.formatted = Some(formatted);
    }

    pub fn on_recorded(&mut self, now: Timestamp, recorded: Recorded) {
        let Err(error) = recorded.result else {
            self.record = recorded.record;
            match (self.stage, recorded.record) {
                (Stage::Forgetting, None) => self.stage = Stage::Forgotten,
                (Stage::Recording, Some(Record { fenced: false, .. })) => self.stage = Stage::Serving,
                _ => {}
            }
            return;
        };
        let reason = match std::error::Error::source(&error) {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        };
        tracing::error!(volume = %self.spec.volume, %reason, "failed to write the attachment record");
        match (self.stage, recorded.record) {
            (Stage::Recording, Some(_)) => {
                // A restart would not find this epoch again, so it is better to detach.
                self.reason = Some(reason);
                self.begin_detach(now);
            }
            (Stage::Forgetting, None) => {
                self.reason = Some(reason);
                self.stage = Stage::Failed;
            }
            // If the fenced state is not recorded, the cluster fences the volume again after a restart.
            _ => {}
        }
    }

    /// `None` once the volume has released its nodes.
    pub fn replicas(&mut self) -> Option<Replicas<'_>> {
        Some(Replicas { volume: self.spec.volume, nodes: &mut self.nodes, client: self.client.as_mut()? })
    }

    pub fn set_formatted(&mut self, now: Timestamp, formatted: Formatted) -> Result<(), Failure> {
        if self.formatted == Some(formatted) {
            return Ok(());
        }
        let busy = || Failure {
            code: Code::Pending,
            message: "the volume is not attached, or another change of its format state is in progress".into(),
        };
        let client = self.client.as_mut().ok_or_else(busy)?;
        client.set_formatted(now, formatted).map_err(|_| busy())
    }

    /// A detach command has arrived. With `force`, the detach finishes even if the cluster does not answer; with
    /// `keep`, the cluster is not asked.
    pub fn on_detach_command(&mut self, now: Timestamp, force: bool, keep: bool) {
        self.detach_refusal = None;
        self.keeps_epoch = keep;
        self.abandon_at = force.then(|| now + ABANDON_AFTER);
    }

    /// The detach cannot continue; [`Attachment::detach_refusal`] reports why.
    pub fn refuse_detach(&mut self, failure: Failure) {
        self.detach_refusal = Some(failure);
        self.withdraw_force();
    }

    /// A forced detach that was refused must not finish later.
    pub fn withdraw_force(&mut self) {
        self.abandon_at = None;
    }

    /// Whether a forced detach is under way.
    pub fn is_forced(&self) -> bool {
        self.abandon_at.is_some()
    }

    /// Ends the epoch, unless it is to be kept, and removes the record. The device is already removed, and NBD users
    /// may lose their connections.
    pub fn release_epoch(&mut self, context: &mut Context<'_>) {
        match self.stage {
            // Every write is answered, since the device is already removed; the cluster closes the session when the
            // next one opens.
            Stage::Opening | Stage::Recording | Stage::Serving if self.keeps_epoch => {
                self.release_nodes(context.peers);
                self.forget(context.recorder);
            }
            Stage::Opening | Stage::Recording | Stage::Serving => self.begin_detach(context.now),
            Stage::Fenced | Stage::Refused | Stage::Failed => self.forget(context.recorder),
            Stage::Forgetting | Stage::Forgotten => {}
        }
    }

    /// Asks the cluster to end the epoch, once all requests are answered.
    fn begin_detach(&mut self, now: Timestamp) {
        self.detaching = true;
        if let Some(client) = &mut self.client {
            client.detach(now);
        }
    }

    /// Returns true once a forced detach has waited long enough for the cluster or for the removal of the device: call
    /// [`Attachment::abandon`] then.
    pub fn is_overdue(&mut self, now: Timestamp) -> bool {
        self.abandon_at.take_if(|at| *at <= now).is_some() && (self.admits_users() || self.is_fenced())
    }

    /// Finishes a forced detach without the cluster's answer: the cluster still regards this host as the holder,
    /// unless the volume is fenced.
    pub fn abandon(&mut self, unconfirmed_writes: u64, context: &mut Context<'_>) {
        if self.is_fenced() {
            return self.forget(context.recorder);
        }
        tracing::warn!(
            volume = %self.spec.volume, unconfirmed_writes,
            "forced detach finished without an answer from the cluster"
        );
        self.abandoned = Some(Abandoned { unconfirmed_writes });
        self.release_nodes(context.peers);
        self.forget(context.recorder);
    }

    /// Releases the connections to the nodes; called at the latest when the volume is removed.
    pub fn release_nodes(&mut self, peers: &mut Peers) {
        if self.client.take().is_some() {
            self.nodes.entries().iter().for_each(|entry| peers.remove(entry.node));
        }
    }

    /// Removes the record; the volume itself is removed once that is durable.
    pub fn forget(&mut self, recorder: &Recorder) {
        self.stage = Stage::Forgetting;
        self.detaching = true;
        recorder.start(self.spec.volume, None);
    }
}

fn inheritance(record: Record, spec: &VolumeSpec) -> Inheritance {
    Inheritance { epoch: Epoch(record.epoch), is_device: spec.device }
}
