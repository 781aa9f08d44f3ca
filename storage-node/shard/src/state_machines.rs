//! The state machines of volumes and of the catalogue, as the replica layer drives them.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_storage_node_metadata::{ApplyError, Catalogue};
use holdfast_storage_node_replica::{Applied, Keeping, LogCommand, StateMachine};
use holdfast_storage_node_store::group::{Footprint, OUT_OF_PLACE_BYTES_MIN, PayloadAt};
use holdfast_storage_node_volume::{Command, DecodeError, Outcome, Volume};
use holdfast_types::change::Mutations;
use holdfast_types::log::LogIndex;

pub(crate) struct VolumeStateMachine {
    pub(crate) volume: Volume,
}

impl StateMachine for VolumeStateMachine {
    type Outcome = Outcome;
    type Error = DecodeError;

    fn apply(&mut self, index: LogIndex, command: &LogCommand) -> Result<Applied<Outcome>, DecodeError> {
        let applied = self.volume.apply(index.0, &command.header, &command.payload)?;
        let keeping = applied.keeping.map(|keeping| match keeping {
            holdfast_storage_node_volume::Keeping::Keep => Keeping::Keep,
            holdfast_storage_node_volume::Keeping::Drop { index } => Keeping::Drop { index },
        });
        Ok(Applied { outcome: applied.outcome, mutations: applied.mutations, keeping })
    }

    fn payload_at(command: &LogCommand) -> Option<PayloadAt> {
        // Shorter payloads stay in the log in any case.
        if command.payload.len() < OUT_OF_PLACE_BYTES_MIN {
            return None;
        }
        match Command::decode(&command.header) {
            Ok(decoded @ Command::Write { .. }) if decoded.payload_bytes() != command.payload.len() => None,
            Ok(Command::Write { first_block, checksums, .. }) => Some(PayloadAt { first_block, checksums }),
            // A command that cannot be applied is detected when it is applied.
            Ok(_) | Err(_) => None,
        }
    }

    fn footprint(command: &LogCommand) -> Footprint {
        match Command::zeroed_blocks(&command.header) {
            _ if Command::takes_snapshot(&command.header) => Footprint::Snapshot,
            0 => Footprint::Payload,
            blocks => Footprint::Zeroes { blocks },
        }
    }

    fn version(command: &LogCommand) -> u16 {
        Command::version(&command.header)
    }

    fn fork(&self) -> Option<VolumeStateMachine> {
        Some(VolumeStateMachine { volume: self.volume.clone() })
    }

    fn encode_state(&self) -> Bytes {
        self.volume.encode_state()
    }

    fn snapshots(&self) -> Vec<u64> {
        self.volume.snapshots().iter().map(|snapshot| snapshot.index).collect()
    }

    fn decode_state(state: &Bytes) -> Result<VolumeStateMachine, String> {
        let volume = Volume::decode_state(state).map_err(|error| error.to_string())?;
        Ok(VolumeStateMachine { volume })
    }
}

pub(crate) struct CatalogueStateMachine {
    /// Readers may still use a former version: a change then copies the catalogue first.
    pub(crate) catalogue: Arc<Catalogue>,
}

impl StateMachine for CatalogueStateMachine {
    type Outcome = holdfast_storage_node_metadata::Outcome;
    type Error = ApplyError;

    fn apply(&mut self, index: LogIndex, command: &LogCommand) -> Result<Applied<Self::Outcome>, ApplyError> {
        let outcome = Arc::make_mut(&mut self.catalogue).apply(index.0, &command.header)?;
        Ok(Applied { outcome, mutations: Mutations::new(), keeping: None })
    }

    fn payload_at(_: &LogCommand) -> Option<PayloadAt> {
        None
    }

    fn footprint(_: &LogCommand) -> Footprint {
        Footprint::Payload
    }

    fn version(command: &LogCommand) -> u16 {
        holdfast_storage_node_metadata::command::Command::version(&command.header)
    }

    fn encode_state(&self) -> Bytes {
        Bytes::from(self.catalogue.encode_state())
    }

    fn snapshots(&self) -> Vec<u64> {
        Vec::new()
    }

    fn decode_state(state: &Bytes) -> Result<CatalogueStateMachine, String> {
        let catalogue = Catalogue::decode_state(state).map_err(|error| error.to_string())?;
        Ok(CatalogueStateMachine { catalogue: Arc::new(catalogue) })
    }
}

// The store accepts every payload and read of a volume: an unaligned request of 1 MiB touches 257 blocks.
const _: () = assert!(
    holdfast_storage_node_volume::command::PAYLOAD_BYTES_MAX <= holdfast_storage_node_store::group::PAYLOAD_BYTES_MAX
);
const _: () = assert!(
    holdfast_types::block::REQUEST_BYTES_MAX / holdfast_types::block::PHYSICAL_BLOCK_BYTES
        < holdfast_storage_node_store::chunk::READ_BLOCKS_MAX
);
const _: () =
    assert!(holdfast_storage_node_volume::volume::SNAPSHOTS_MAX <= holdfast_storage_node_store::chunk::SNAPSHOTS_MAX);
