//! Executes the commands of the control socket, and answers them once their volume has reached the requested state.

use holdfast_attach_control::{Code, Command, Failure, VolumeState, VolumeStatus, WhenFull};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use serde_json::{Value, json};

use super::Agent;
use super::controls::{Goal, Waiter};
use crate::control::wait_until;
use crate::share::Share;
use crate::volume::Volume;

impl Agent {
    pub(super) fn take_commands(&mut self, now: Timestamp) {
        while let Some((slot, command)) = self.controls.next_command() {
            self.on_command(now, slot, command);
        }
    }

    fn on_command(&mut self, now: Timestamp, slot: usize, command: Command) {
        let outcome = match command {
            Command::Status {} => {
                let status = self.status(now);
                return self.controls.answer(slot, Ok(status));
            }
            Command::Shutdown {} => {
                self.shut_down(now);
                return self.controls.answer(slot, Ok(Value::Null));
            }
            _ if self.shutdown_deadline.is_some() => {
                Err(Failure { code: Code::ShuttingDown, message: "the agent is shutting down".into() })
            }
            Command::MountShare { share } => {
                let mounted = self.mount_share(share).map(|mount| self.controls.enclose(slot, mount));
                return self.controls.answer(slot, mounted.map(|()| Value::Null));
            }
            Command::StopShare { volume } => {
                let stopped = self.stop_share(volume);
                return self.controls.answer(slot, stopped.map(|()| Value::Null));
            }
            Command::SetWhenFull { volume, when_full } => {
                let set = self.set_when_full(now, volume, when_full);
                return self.controls.answer(slot, set.map(|()| Value::Null));
            }
            Command::Attach { volume, wait_ms } => {
                let id = volume.volume;
                self.attach(now, volume).map(|()| (id, Goal::Attached, wait_ms))
            }
            Command::SetFormatted { volume, formatted, wait_ms } => {
                let goal = Goal::Formatted(formatted.into());
                self.attached(volume)
                    .and_then(|attached| attached.attachment.set_formatted(now, formatted.into()))
                    .map(|()| (volume, goal, wait_ms))
            }
            Command::Detach { volume, force, keep, wait_ms } => {
                self.detach(now, volume, force, keep).map(|()| (volume, Goal::Released, wait_ms))
            }
        };
        match outcome {
            Ok((volume, goal, wait_ms)) => self.controls.wait(slot, volume, goal, wait_until(now, wait_ms)),
            Err(failure) => self.controls.answer(slot, Err(failure)),
        }
    }

    fn status(&self, now: Timestamp) -> Value {
        let volumes: Vec<VolumeStatus> = self.volumes.values().map(|volume| volume.status(now, &self.peers)).collect();
        let has_keeper = self.devices.as_ref().is_none_or(|devices| devices.keeper.state.has_keeper());
        let mut status = json!({ "holder": self.holder, "has_keeper": has_keeper, "volumes": volumes });
        if !self.shares.is_empty() {
            status["shares"] = json!(self.shares.values().map(Share::status).collect::<Vec<_>>());
        }
        if let Some(unprotected) = self.devices.as_ref().and_then(|devices| devices.unprotected) {
            status["device_warning"] = unprotected.to_string().into();
        }
        status
    }

    /// The volume that a command changes; the next turn processes its pending work.
    fn attached(&mut self, volume: VolumeId) -> Result<&mut Volume, Failure> {
        let attached = self.volumes.get_mut(&volume).ok_or_else(|| not_attached(volume))?;
        self.dirty.insert(volume);
        Ok(attached)
    }

    fn set_when_full(&mut self, now: Timestamp, volume: VolumeId, when_full: WhenFull) -> Result<(), Failure> {
        let (volumes, context) = self.lend(now);
        volumes.get_mut(&volume).ok_or_else(|| not_attached(volume))?.set_when_full(when_full, &context)?;
        self.dirty.insert(volume);
        Ok(())
    }

    fn detach(&mut self, now: Timestamp, volume: VolumeId, force: bool, keep: bool) -> Result<(), Failure> {
        let (volumes, mut context) = self.lend(now);
        let attached = volumes.get_mut(&volume).ok_or_else(|| not_attached(volume))?;
        let outcome = attached.detach(force, keep, &mut context);
        self.dirty.insert(volume);
        outcome
    }

    /// Answers the commands whose volume has reached the requested state, or whose time is up. Returns whether there
    /// were any.
    pub(super) fn answer_waiters(&mut self, now: Timestamp) -> bool {
        let mut any = false;
        for waiter in self.controls.take_waiters() {
            let outcome = self.outcome(now, &waiter);
            match outcome.or_else(|| (now >= waiter.until).then(|| Err(self.still_in_progress(now, waiter.volume)))) {
                Some(result) => {
                    any = true;
                    self.controls.answer(waiter.slot, result);
                }
                None => self.controls.keep_waiting(waiter),
            }
        }
        any
    }

    /// The answer to a waiting command; `None` while the volume may still reach the requested state.
    fn outcome(&self, now: Timestamp, waiter: &Waiter) -> Option<Result<Value, Failure>> {
        let json = |value: serde_json::Result<Value>| value.expect("the value has text keys");
        let volume = self.volumes.get(&waiter.volume);
        match (waiter.goal, volume) {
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
                let abandoned = self.abandoned.get(&waiter.volume);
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
