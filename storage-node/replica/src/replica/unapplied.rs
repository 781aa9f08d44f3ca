//! The end of the log, for reading a replica whose group has no quorum.

use holdfast_storage_node_consensus::Body;
use holdfast_types::log::LogIndex;

use crate::codec::LogCommand;
use crate::replica::{Replica, StateMachine};

impl<S: StateMachine> Replica<S> {
    /// The commands in the log above the last applied entry, committed or not, in their order.
    pub fn unapplied(&self) -> impl Iterator<Item = (LogIndex, &LogCommand)> {
        let entries = (self.applied.position.index.next().0..).map_while(|index| self.raft.entry(LogIndex(index)));
        entries.filter_map(|entry| match &entry.body {
            Body::Command(command) => Some((entry.position.index, command)),
            Body::Noop | Body::Configuration(_) => None,
        })
    }
}
