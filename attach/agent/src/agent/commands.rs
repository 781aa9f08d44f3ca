//! Executes the commands of the control socket. Those for a volume go to its worker.

use holdfast_attach_control::{Code, Command, Failure};
use holdfast_types::time::Timestamp;
use serde_json::{Value, json};

use super::Agent;
use crate::control::{Caller, wait_until};
use crate::error::AgentError;
use crate::share::Share;
use crate::worker::Worker;
use crate::worker::commands::{Goal, WaitingCommand};
use crate::worker::thread::WorkerThread;

/// `None`: a worker answers later.
type Answer = Option<Result<Value, Failure>>;

impl Agent {
    pub(super) fn take_commands(&mut self, now: Timestamp) -> Result<(), AgentError> {
        while let Some((caller, command)) = self.controls.next_command() {
            if let Some(result) = self.execute(now, caller, command)? {
                self.controls.answer(caller, result);
            }
        }
        Ok(())
    }

    fn execute(&mut self, now: Timestamp, caller: Caller, command: Command) -> Result<Answer, AgentError> {
        let waiting = |volume, goal, wait_ms| WaitingCommand { caller, volume, goal, until: wait_until(now, wait_ms) };
        let outcome = match command {
            Command::Status {} => return Ok(Some(Ok(self.status()?))),
            Command::Shutdown {} => Ok(self.shut_down(now)?),
            _ if self.shutdown_deadline.is_some() => {
                Err(Failure { code: Code::ShuttingDown, message: "the agent is shutting down".into() })
            }
            Command::MountShare { share } => self.mount_share(share).map(|mount| self.controls.enclose(caller, mount)),
            Command::StopShare { volume } => self.stop_share(volume),
            Command::SetWhenFull { volume, when_full } => {
                self.workers.of(volume).call(move |worker, now| worker.set_when_full(now, volume, when_full))?
            }
            Command::Attach { volume: spec, wait_ms } => {
                let command = waiting(spec.volume, Goal::Attached, wait_ms);
                return begin(self.workers.choose(spec.volume), command, move |worker, now| worker.attach(now, spec));
            }
            Command::SetFormatted { volume, formatted, wait_ms } => {
                let command = waiting(volume, Goal::Formatted(formatted.into()), wait_ms);
                return begin(self.workers.of(volume), command, move |worker, now| {
                    worker.set_formatted(now, volume, formatted.into())
                });
            }
            Command::Detach { volume, force, keep, wait_ms } => {
                let command = waiting(volume, Goal::Released, wait_ms);
                return begin(self.workers.of(volume), command, move |worker, now| {
                    worker.detach(now, volume, force, keep)
                });
            }
        };
        Ok(Some(outcome.map(|()| Value::Null)))
    }

    fn status(&self) -> Result<Value, AgentError> {
        let mut volumes: Vec<_> =
            self.workers.call_each(|worker, now| worker.status(now))?.into_iter().flatten().collect();
        volumes.sort_by_key(|status| status.volume);
        let has_keeper = self.keeper().is_none_or(|keeper| keeper.link().state.has_keeper());
        let mut status = json!({ "holder": self.shared.peers.holder, "has_keeper": has_keeper, "volumes": volumes });
        if !self.shares.is_empty() {
            status["shares"] = json!(self.shares.values().map(Share::status).collect::<Vec<_>>());
        }
        if let Some(unprotected) = self.shared.device_host.as_ref().and_then(|host| host.unprotected) {
            status["device_warning"] = unprotected.to_string().into();
        }
        Ok(status)
    }
}

/// Has the worker begin a change. Unless it refuses, it answers the command later.
fn begin(
    thread: &WorkerThread,
    command: WaitingCommand,
    change: impl FnOnce(&mut Worker, Timestamp) -> Result<(), Failure> + Send + 'static,
) -> Result<Answer, AgentError> {
    let outcome = thread.call(move |worker, now| change(worker, now).map(|()| worker.answer_later(command)))?;
    Ok(outcome.err().map(Err))
}
