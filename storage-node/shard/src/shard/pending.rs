//! Work that follows from other work within a step: completions trigger groups, groups send requests to the store, and
//! so on.

use holdfast_storage_node_replica::replica::Answer;
use holdfast_storage_node_store::group::{ReadError, StoreEvent};

use crate::admin::{AdminError, AdminReply};
use crate::core::{PendingRead, ReadPurpose};
use crate::shard::Shard;
use crate::shard::groups::with_replica;

impl Shard {
    /// Processes pending work until none is left.
    pub(super) fn process_pending(&mut self) {
        loop {
            let mut quiet = true;
            let mut events = std::mem::take(&mut self.core.store_events);
            self.core.store.take_events_into(&mut events);
            for event in events.drain(..) {
                quiet = false;
                self.on_store_event(event);
            }
            self.core.store_events = events;
            for event in self.core.store.take_repair_events() {
                quiet = false;
                self.on_repair_event(event);
            }
            quiet &= !self.answer_queries();
            while let Some(group) = self.core.touched.pop_first() {
                quiet = false;
                self.core.due.insert(group);
                if let Some(volume) = self.volumes.get_mut(&group) {
                    volume.process_pending(&mut self.core);
                } else if let Some(metadata) = self.metadata.as_mut().filter(|metadata| metadata.group() == group) {
                    metadata.process_pending(&mut self.core);
                }
            }
            if std::mem::take(&mut self.core.members_changed) {
                self.refresh_peers();
            }
            quiet &= !self.carry_out_own();
            if quiet {
                return;
            }
        }
    }

    fn on_store_event(&mut self, event: StoreEvent) {
        match event {
            StoreEvent::Flushed { group, sequence } => {
                with_replica!(self, group, |replica, context| replica.on_flushed(context, sequence));
            }
            StoreEvent::CheckpointDone { group, index } => {
                with_replica!(self, group, |replica, context| replica.on_checkpoint_done(context, index));
            }
            StoreEvent::CheckpointNeeded { group } => {
                with_replica!(self, group, |replica, _context| replica.on_checkpoint_needed());
            }
            StoreEvent::Read { token, result } => {
                let Some(mut read) = self.core.reads.remove(&token) else { return };
                if let ReadPurpose::Rebuild { request } = read.purpose {
                    let slot = Answer::Slot(result);
                    with_replica!(self, read.group, |replica, context| replica.on_fetched(context, request, slot));
                    return;
                }
                if let ReadPurpose::Admin { token, .. } = read.purpose {
                    let damaged = |error: ReadError| AdminError::SnapshotDamaged { reason: error.to_string() };
                    let reply = result.map_err(damaged).map_or_else(AdminReply::Failed, AdminReply::SnapshotData);
                    return self.core.effects.admin.push((token, reply));
                }
                if let Err(ReadError::Corrupt { first_block, .. }) = result {
                    match self.park_read(read, first_block) {
                        Ok(()) => return,
                        Err(failed) => read = failed,
                    }
                }
                if let Some(volume) = self.volumes.get_mut(&read.group) {
                    self.core.touched.insert(read.group);
                    volume.on_store_read(&mut self.core, read.purpose, result);
                }
            }
            StoreEvent::GroupCreated { group, .. } => self.on_group_created(group),
            StoreEvent::GroupDeleted { group, replica } => {
                self.repairs.forget(group);
                self.on_group_deleted(group, replica);
            }
            StoreEvent::Failed { reason } => {
                for group in self.groups() {
                    with_replica!(self, group, |replica, context| replica.on_disk_failed(context, &reason));
                }
                self.core.effects.failed = Some(reason);
            }
        }
    }

    /// Passes on the store's answers about its block maps. Returns whether there were any.
    fn answer_queries(&mut self) -> bool {
        let (changes, measured) = (self.core.store.take_changes(), self.core.store.take_measured());
        let any = !changes.is_empty() || !measured.is_empty();
        for answer in changes {
            let Some(PendingRead { group, purpose, .. }) = self.core.reads.remove(&answer.token) else { continue };
            if let ReadPurpose::Rebuild { request } = purpose {
                let changes = Answer::Changes(answer.result);
                with_replica!(self, group, |replica, context| replica.on_fetched(context, request, changes));
            } else if let ReadPurpose::Admin { token, size_bytes } = purpose {
                let reply = match answer.result {
                    Ok(changes) => AdminReply::SnapshotBlocks { changes, size_bytes },
                    Err(error) => AdminReply::Failed(AdminError::SnapshotDamaged { reason: error.to_string() }),
                };
                self.core.effects.admin.push((token, reply));
            }
        }
        for answer in measured {
            let reply = match answer.result {
                Ok(space) => AdminReply::Measured(space),
                Err(error) => AdminReply::Failed(AdminError::SnapshotDamaged { reason: error.to_string() }),
            };
            self.core.effects.admin.push((answer.token, reply));
        }
        any
    }
}
