//! Executes the commands for a volume, and answers them once it has reached the requested state.

use holdfast_attach_control::{Code, Failure, VolumeState, VolumeStatus, WhenFull};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::Formatted;
use serde_json::Value;

use super::Worker;
use super::shared::Notice;
use crate::control::Caller;

/// The state of a volume that a command waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    Attached,
    Formatted(Formatted),
    Released,
}

/// A command that is answered once the volume reaches a state, or at `until`.
pub(crate) struct WaitingCommand {
    pub caller: Caller,
    pub volume: VolumeId,
    pub goal: Goal,
    pub until: Timestamp,
}

impl Worker {
    pub fn status(&self, now: Timestamp) -> Vec<VolumeStatus> {
        self.volumes.values().map(|volume| volume.status(now, &self.peers)).collect()
    }

    pub fn set_formatted(&mut self, now: Timestamp, volume: VolumeId, formatted: Formatted) -> Result<(), Failure> {
        let attached = self.volumes.get_mut(&volume).ok_or_else(|| not_attached(volume))?;
        self.dirty.insert(volume);
        attached.attachment.set_formatted(now, formatted)
    }

    pub fn set_when_full(&mut self, now: Timestamp, volume: VolumeId, when_full: WhenFull) -> Result<(), Failure> {
        let (volumes, context) = self.lend(now);
        volumes.get_mut(&volume).ok_or_else(|| not_attached(volume))?.set_when_full(when_full, &context)?;
        self.dirty.insert(volume);
        Ok(())
    }

    pub fn detach(&mut self, now: Timestamp, volume: VolumeId, force: bool, keep: bool) -> Result<(), Failure> {
        let (volumes, mut context) = self.lend(now);
        let attached = volumes.get_mut(&volume).ok_or_else(|| not_attached(volume))?;
        let outcome = attached.detach(force, keep, &mut context);
        self.dirty.insert(volume);
        outcome
    }

    pub fn answer_later(&mut self, command: WaitingCommand) {
        self.waiting_commands.push(command);
    }

    /// Answers the commands whose volume has reached the requested state, or whose time is up.
    pub(super) fn answer_waiting_commands(&mut self, now: Timestamp) {
        for command in std::mem::take(&mut self.waiting_commands) {
            let outcome = self.outcome(now, &command);
            match outcome.or_else(|| (now >= command.until).then(|| Err(self.still_in_progress(now, command.volume)))) {
                Some(result) => self.shared.notify(Notice::Answer(command.caller, result)),
                None => self.answer_later(command),
            }
        }
    }

    /// The answer to a waiting command; `None` while the volume may still reach the requested state.
    fn outcome(&self, now: Timestamp, command: &WaitingCommand) -> Option<Result<Value, Failure>> {
        let json = |value: serde_json::Result<Value>| value.expect("the value has text keys");
        let volume = self.volumes.get(&command.volume);
        match (command.goal, volume) {
            (Goal::Attached, Some(volume)) => {
                let outcome = volume.attach_outcome()?;
                Some(outcome.map(|()| json(serde_json::to_value(volume.status(now, &self.peers)))))
            }
            (Goal::Formatted(goal), Some(volume)) => {
                (volume.attachment.formatted() == Some(goal)).then_some(Ok(Value::Null))
            }
            (Goal::Attached | Goal::Formatted(_), None) => {
                Some(Err(Failure { code: Code::Failed, message: "the volume was detached in the meantime".into() }))
            }
            (Goal::Released, Some(volume)) => match (volume.attachment.detach_refusal(), volume.attach_outcome()) {
                (Some(refusal), _) => Some(Err(refusal.clone())),
                (None, Some(Err(failure))) if volume.state() != VolumeState::Detaching => Some(Err(failure)),
                (None, _) => None,
            },
            (Goal::Released, None) => {
                let abandoned = self.abandoned.get(&command.volume);
                Some(Ok(abandoned.map_or(Value::Null, |abandoned| json(serde_json::to_value(abandoned)))))
            }
        }
    }

    fn still_in_progress(&self, now: Timestamp, volume: VolumeId) -> Failure {
        let volume = self.volumes.get(&volume);
        let reason = volume.and_then(|volume| volume.status(now, &self.peers).reason).unwrap_or_default();
        Failure {
            code: Code::Pending,
            message: format!("still in progress, and continues in the background. {reason}"),
        }
    }
}

fn not_attached(volume: VolumeId) -> Failure {
    Failure { code: Code::NotFound, message: format!("volume {volume} is not attached on this host") }
}
