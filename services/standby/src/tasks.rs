//! [`Tasks`]: one task for each volume that concerns a server. What a task logs has the name of its service.

use std::collections::BTreeMap;

use holdfast_service_names::Part;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::Instrument as _;

/// The volume as its leader reports it. `None` is final: the task has to end.
pub type Assignment = watch::Receiver<Option<v1::PoolVolume>>;

#[derive(Default)]
pub struct Tasks {
    tasks: BTreeMap<VolumeId, (watch::Sender<Option<v1::PoolVolume>>, JoinHandle<()>)>,
}

impl Tasks {
    /// Ends the tasks of all other volumes. A volume that returns gets a new task, which waits for the end of the former one.
    pub fn assign<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        volumes: &BTreeMap<VolumeId, v1::PoolVolume>,
        run: impl Fn(VolumeId, Assignment) -> F,
    ) {
        for (id, (assignment, _)) in &self.tasks {
            if assignment.borrow().as_ref().is_some_and(|known| Some(known) != volumes.get(id)) {
                assignment.send_replace(volumes.get(id).cloned());
            }
        }
        self.tasks.retain(|_, (assignment, task)| assignment.borrow().is_some() || !task.is_finished());
        for (id, volume) in volumes {
            if self.tasks.get(id).is_none_or(|(assignment, _)| assignment.borrow().is_none()) {
                let former = self.tasks.remove(id);
                let (sender, assignment) = watch::channel(Some(volume.clone()));
                let name = Part::parse(&volume.service)
                    .filter(|part| part.kind.has_parts())
                    .map_or(&*volume.name, |part| part.service);
                let running = run(*id, assignment).instrument(tracing::error_span!("service", name));
                let task = tokio::spawn(async move {
                    if let Some((_, former)) = former {
                        let _ = former.await;
                    }
                    running.await;
                });
                self.tasks.insert(*id, (sender, task));
            }
        }
    }

    /// Asks all tasks to end at once. The future is ready when they have.
    pub fn end(self) -> impl Future<Output = ()> {
        self.tasks.values().for_each(|(assignment, _)| drop(assignment.send_replace(None)));
        async {
            for (_, task) in self.tasks.into_values() {
                let _ = task.await;
            }
        }
    }
}
