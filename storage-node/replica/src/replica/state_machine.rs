//! [`StateMachine`]: what a replica requires of the state that it replicates.

use bytes::Bytes;
use holdfast_storage_node_store::chunk::Need;
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_store::group::{Footprint, PayloadAt};
use holdfast_types::change::Mutations;
use holdfast_types::log::LogIndex;

use crate::codec::LogCommand;

/// The replicated state machine. `apply` is total and deterministic: the same log gives the same state and outcomes
/// everywhere.
pub trait StateMachine {
    type Outcome;
    type Error: std::error::Error;

    /// This build cannot read the command; the replica stops.
    fn apply(&mut self, index: LogIndex, command: &LogCommand) -> Result<Applied<Self::Outcome>, Self::Error>;

    /// The place where applying the command writes its payload, if all of it belongs to one place: the store then
    /// writes it once.
    fn payload_at(command: &LogCommand) -> Option<PayloadAt>;

    /// The disk space that applying the command needs.
    fn footprint(command: &LogCommand) -> Footprint;

    /// The reservation for that and for its payload.
    fn need(command: &LogCommand) -> Need {
        Need::of(command.payload.len().div_ceil(BLOCK_BYTES) as u64, Self::footprint(command))
    }

    /// The first entry version that has the command, from 1.
    fn version(command: &LogCommand) -> u16;

    /// A copy with which a leader determines outcomes before its own disk has the entries. `None`: requesters wait for it.
    fn fork(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    fn encode_state(&self) -> Bytes;

    /// Indices of the entries at which snapshots were taken, rising.
    fn snapshots(&self) -> Vec<u64>;

    /// Why this build cannot read the state.
    fn decode_state(state: &Bytes) -> Result<Self, String>
    where
        Self: Sized;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied<O> {
    pub outcome: O,
    /// Changes of the volume's blocks; reads see them when `apply` has returned.
    pub mutations: Mutations,
    /// A change of the snapshots; only without mutations.
    pub keeping: Option<Keeping>,
}

/// What an entry changes about the snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeping {
    /// Take a snapshot of the blocks as of this entry.
    Keep,
    /// Delete the snapshot taken at an earlier entry.
    Drop { index: u64 },
}
