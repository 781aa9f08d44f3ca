//! [`DataVolume`]: a data volume at its holder. It serves a segment only in its present generation, which fences late writers.
//!
//! | Offset | Bytes | Field; numbers are little-endian |
//! |--:|--:|---|
//! | 0 | 8 | `HFS3DATA` |
//! | 8 | 4 | format: 1 |
//! | 12 | 4 | its part in the store |
//! | 16 | 16 | the identifier of the store |
//! | 4 MiB | 4 each | the generation of each segment, from 0; read on demand, so a takeover replays nothing |
//! | 8 MiB | 4 MiB each | the segments |

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_attach_handle::Error as VolumeError;
use holdfast_s3_engine::bodies::PIECE_BYTES_MAX;
use holdfast_s3_engine::segments::Grant;
use holdfast_s3_engine::{Code, Error, decode, encode};
use holdfast_service_index::Device;
use holdfast_service_names::s3::{DATA_HEAD_BYTES, SEGMENT_BYTES, SEGMENTS_MAX, segments_of};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedMutexGuard, RwLock};

use crate::bugs;
use crate::message::{Message, Unanswered};

pub(crate) const BLOCK_BYTES: usize = 4096;
pub(crate) const GENERATIONS_PER_BLOCK: u32 = BLOCK_BYTES as u32 / 4;
const MAGIC: &[u8] = b"HFS3DATA";
const FORMAT: u32 = 1;
const HEADER_BYTES: usize = 32;
const TABLE_OFFSET: u64 = SEGMENT_BYTES;
/// Segments share this many locks.
const LOCKS: usize = 256;

const _: () = assert!(TABLE_OFFSET + 4 * SEGMENTS_MAX <= DATA_HEAD_BYTES, "the table has room");

pub struct DataVolume {
    device: Arc<dyn Device>,
    header: tokio::sync::RwLock<[u8; HEADER_BYTES]>,
    /// The blocks of the table, by their numbers. One is empty until it is read.
    table: Mutex<BTreeMap<u32, Arc<tokio::sync::Mutex<Vec<u32>>>>>,
    /// A reset waits for the requests of its segment.
    segments: Vec<RwLock<()>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DataRequest {
    pub store_id: u128,
    pub part: u8,
    pub operation: Operation,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Returns the number of segments. An empty volume gets its header, if the index has nothing in this part yet.
    Adopt { is_new: bool },
    /// Whole blocks, at this offset of the segment.
    Write(Grant, u32),
    /// The offset and the length.
    Read(Grant, u32, u32),
    /// Discards these segments and begins their next generations. A repetition changes nothing.
    Reset(Vec<Grant>),
    /// Returns this block of the table.
    Generations(u32),
    /// Discards these ranges of a sealed segment, unless it has another generation by now.
    Discard(Grant, Vec<Range<u32>>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DataError {
    OtherGeneration,
    Failed(Error),
}

enum Failure {
    Refused(DataError),
    Volume(VolumeError),
}

impl DataVolume {
    /// # Errors
    /// The volume cannot be read, or has something else.
    pub async fn open(device: Arc<dyn Device>) -> Result<DataVolume, String> {
        let block = device.read(0, BLOCK_BYTES as u32).await.map_err(|error| error.to_string())?;
        let header: [u8; HEADER_BYTES] = *block.first_chunk().expect("a block is longer");
        match header.strip_prefix(MAGIC) {
            Some(fields) if fields.starts_with(&FORMAT.to_le_bytes()) => {}
            Some(_) => return Err("the data volume has the format of a later version; update the servers".into()),
            None if block.iter().all(|byte| *byte == 0) => {}
            None => return Err("the volume has other data than that of an S3 store; use an empty one".into()),
        }
        let segments = (0..LOCKS).map(|_| RwLock::new(())).collect();
        Ok(DataVolume { device, header: header.into(), table: Mutex::default(), segments })
    }

    /// # Errors
    /// This holder has lost the volume.
    pub async fn serve(self: Arc<Self>, Message { content, data }: Message) -> Result<Message, Unanswered> {
        let request: DataRequest =
            decode(&content).ok_or_else(|| Unanswered("the call has an unknown format".into()))?;
        let outcome = if matches!(request.operation, Operation::Read(..)) {
            self.perform(request, data).await
        } else {
            // A request to the volume outlasts its future, so its locks have to outlast the caller.
            let task = tokio::spawn(async move { self.perform(request, data).await });
            task.await.map_err(|error| Unanswered(error.to_string()))?
        };
        let refusal = match outcome {
            Ok(answer) => return Ok(answer),
            Err(Failure::Refused(refusal)) => refusal,
            Err(Failure::Volume(VolumeError::NoSpace)) => DataError::Failed(Error::disks_full()),
            Err(Failure::Volume(error @ (VolumeError::Corrupt | VolumeError::OutOfRange))) => internal(error),
            Err(Failure::Volume(error)) => return Err(Unanswered(error.to_string())),
        };
        Ok(Message { content: encode(&Err::<(), _>(refusal)).into(), data: Bytes::new() })
    }

    async fn perform(
        &self,
        DataRequest { store_id, part, operation }: DataRequest,
        data: Bytes,
    ) -> Result<Message, Failure> {
        let fields = [MAGIC, &FORMAT.to_le_bytes(), &u32::from(part).to_le_bytes(), &store_id.to_le_bytes()].concat();
        if matches!(operation, Operation::Adopt { is_new: true }) {
            self.format(&fields).await?;
        }
        if *self.header.read().await != *fields {
            self.device.confirm().await?;
            let problem = "does not belong to this index: restore all volumes of the store from one group of snapshots";
            return Err(Failure::Refused(internal(format_args!("data volume {part} {problem}"))));
        }
        match operation {
            // An idle handle learns of a new size only with its next request.
            Operation::Adopt { .. } => {
                self.device.confirm().await?;
                Ok(answer(segments_of(self.device.size()) as u32, Bytes::new()))
            }
            Operation::Write(grant, offset) => {
                let _in_use = self.segment_lock(grant).read().await;
                if !bugs::S3_GENERATION_UNCHECKED.is_planted() {
                    self.check_generation(grant).await?;
                }
                self.device.try_write(address(grant, offset, data.len())?, data).await?;
                Ok(answer((), Bytes::new()))
            }
            Operation::Read(grant, offset, length) => Ok(answer((), self.read(grant, offset, length as usize).await?)),
            Operation::Reset(grants) => {
                // All of them end first, since one that was dropped would still discard its segment.
                join_all(grants.into_iter().map(|grant| self.reset_segment(grant)))
                    .await
                    .into_iter()
                    .collect::<Result<(), _>>()?;
                Ok(answer((), Bytes::new()))
            }
            Operation::Discard(grant, ranges) => {
                self.discard(grant, ranges).await?;
                Ok(answer((), Bytes::new()))
            }
            Operation::Generations(block) => {
                self.device.confirm().await?;
                Ok(answer(&*self.table_block(block).await?, Bytes::new()))
            }
        }
    }

    async fn format(&self, fields: &[u8]) -> Result<(), Failure> {
        let mut header = self.header.write().await;
        if *header == [0; HEADER_BYTES] {
            self.device.try_write(0, [fields, &[0; BLOCK_BYTES - HEADER_BYTES]].concat().into()).await?;
            header.copy_from_slice(fields);
        }
        Ok(())
    }

    async fn read(&self, grant: Grant, offset: u32, length: usize) -> Result<Bytes, Failure> {
        let _in_use = self.segment_lock(grant).read().await;
        self.check_generation(grant).await?;
        let skipped = offset as usize % BLOCK_BYTES;
        let blocks_bytes = (skipped + length).next_multiple_of(BLOCK_BYTES);
        let blocks =
            self.device.read(address(grant, offset - skipped as u32, blocks_bytes)?, blocks_bytes as u32).await?;
        Ok(blocks.slice(skipped..skipped + length))
    }

    async fn discard(&self, grant: Grant, ranges: Vec<Range<u32>>) -> Result<(), Failure> {
        let _in_use = self.segment_lock(grant).read().await;
        self.check_generation(grant).await?;
        let discard = async |range: Range<u32>| {
            let start = address(grant, range.start, 0)?;
            self.device.discard(start, address(grant, range.end, 0)?.saturating_sub(start)).await
        };
        // All of them end before the lock does.
        Ok(join_all(ranges.into_iter().map(discard)).await.into_iter().collect::<Result<(), VolumeError>>()?)
    }

    /// After a crash between its two steps the index asks again, since the segment is still dead.
    async fn reset_segment(&self, grant: Grant) -> Result<(), Failure> {
        let _closed = self.segment_lock(grant).write().await;
        let (block, entry) = table_position(grant);
        if self.table_block(block).await?[entry] > grant.generation {
            return Ok(());
        }
        self.device.discard(address(grant, 0, 0)?, SEGMENT_BYTES).await?;
        let mut generations = self.table_block(block).await?;
        let mut later = generations.clone();
        later[entry] = grant.generation + 1;
        self.device.try_write(table_offset(block), later.iter().flat_map(|it| it.to_le_bytes()).collect()).await?;
        *generations = later;
        Ok(())
    }

    async fn check_generation(&self, grant: Grant) -> Result<(), Failure> {
        let (block, entry) = table_position(grant);
        if self.table_block(block).await?[entry] == grant.generation {
            return Ok(());
        }
        // A holder that was replaced has an outdated table.
        self.device.confirm().await?;
        Err(Failure::Refused(DataError::OtherGeneration))
    }

    async fn table_block(&self, block: u32) -> Result<OwnedMutexGuard<Vec<u32>>, Failure> {
        if u64::from(block) >= SEGMENTS_MAX / u64::from(GENERATIONS_PER_BLOCK) {
            return Err(VolumeError::OutOfRange.into());
        }
        let generations = Arc::clone(self.table.lock().entry(block).or_default());
        let mut generations = generations.lock_owned().await;
        if generations.is_empty() {
            let bytes = self.device.read(table_offset(block), BLOCK_BYTES as u32).await?;
            generations.extend(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes));
        }
        Ok(generations)
    }

    fn segment_lock(&self, grant: Grant) -> &RwLock<()> {
        &self.segments[grant.segment.number as usize % LOCKS]
    }
}

fn table_position(grant: Grant) -> (u32, usize) {
    (grant.segment.number / GENERATIONS_PER_BLOCK, (grant.segment.number % GENERATIONS_PER_BLOCK) as usize)
}

fn table_offset(block: u32) -> u64 {
    TABLE_OFFSET + u64::from(block) * BLOCK_BYTES as u64
}

fn address(grant: Grant, offset: u32, length: usize) -> Result<u64, VolumeError> {
    let is_within = length <= PIECE_BYTES_MAX && u64::from(offset) + length as u64 <= SEGMENT_BYTES;
    let start = DATA_HEAD_BYTES + u64::from(grant.segment.number) * SEGMENT_BYTES;
    is_within.then_some(start + u64::from(offset)).ok_or(VolumeError::OutOfRange)
}

fn answer(content: impl Serialize, data: Bytes) -> Message {
    Message { content: encode(&Ok::<_, DataError>(content)).into(), data }
}

fn internal(cause: impl ToString) -> DataError {
    DataError::Failed(Code::InternalError.with(cause.to_string()))
}

impl From<VolumeError> for Failure {
    fn from(error: VolumeError) -> Failure {
        Failure::Volume(error)
    }
}

impl From<DataError> for Error {
    fn from(error: DataError) -> Error {
        match error {
            DataError::OtherGeneration => Code::ServiceUnavailable.with("the segment was taken back: try again"),
            DataError::Failed(error) => error,
        }
    }
}
