//! Single items, and pages of them.

use std::collections::BTreeMap;

use holdfast_table_engine::items::{GetItem, WriteItem};
use holdfast_table_engine::pages::ReadPage;
use holdfast_table_engine::position::Interval;
use holdfast_table_engine::ranges::Ranges;
use holdfast_table_engine::{Call, Caller, Error, KnownLocks, Refusal, Result, Table, Write, Written};
use holdfast_table_language::{Item, SortCondition, Value, item_memory_bytes};

use super::Client;
use super::patience::Patience;

/// As at Amazon.
const PAGE_BYTES: u64 = 1 << 20;
/// Items of many tiny values take a hundred times their bytes once they are decoded.
const PAGE_MEMORY_BYTES: usize = 32 << 20;

#[derive(Clone, Debug)]
pub struct PageRequest {
    /// Its place in the definition of the table.
    pub index: Option<usize>,
    pub selection: Selection,
    /// With the keys of the table and of the index. Moves do not disturb it, since it names no part.
    pub after: Option<Item>,
    pub limit: usize,
}

#[derive(Clone, Debug)]
pub enum Selection {
    Query { partition: Value, sort: Option<SortCondition>, is_forward: bool },
    Scan { segment: u32, segments: u32 },
}

/// It is no snapshot. A local index gives whole items, and a global one its projections.
#[derive(Debug)]
pub struct Page {
    pub items: Vec<Item>,
    /// Further items may follow the last one.
    pub is_cut: bool,
}

impl Client {
    pub async fn get(&self, caller: &Caller, table: &Table, key: &Item) -> Result<Option<Item>> {
        let position = table.position(None, key)?;
        let call = |known_locks| GetItem { target: table.target(None), position: position.clone(), known_locks };
        let item = self
            .ask_owner(caller, table, None, |owners| owners.at(&position).owner, call)
            .await
            .map_err(error_of_read)?;
        Ok(item.map(|item| item.unpack()).transpose()?)
    }

    pub async fn write(&self, caller: &Caller, table: &Table, write: Write) -> Result<Written> {
        let position = table.position(None, &write.item)?;
        let call = |_| WriteItem { target: table.target(None), write: write.clone() };
        Ok(self.ask_owner(caller, table, None, |owners| owners.at(&position).owner, call).await?.unpack()?)
    }

    pub async fn page(&self, caller: &Caller, table: &Table, request: PageRequest) -> Result<Page> {
        let is_forward = request.is_forward();
        let mut interval = request.interval(table)?;
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut memory_bytes = 0;
        // Also an empty interval goes to a part, which checks the key and the table.
        loop {
            let call = |known_locks| ReadPage {
                target: table.target(request.index),
                interval: interval.clone(),
                is_forward,
                items_max: request.limit - items.len(),
                bytes_max: PAGE_BYTES - bytes,
                known_locks,
            };
            let first_owner = |owners: &Ranges| owners.first_owner(&interval, is_forward).1;
            let piece = self.ask_owner(caller, table, request.index, first_owner, call).await.map_err(error_of_read)?;
            for packed in piece.items {
                let item = packed.unpack()?;
                bytes += packed.bytes;
                memory_bytes += item_memory_bytes(&item);
                items.push(item);
                if items.len() >= request.limit || bytes >= PAGE_BYTES || memory_bytes >= PAGE_MEMORY_BYTES {
                    return Ok(Page { items, is_cut: true });
                }
            }
            interval = interval.rest_after(piece.interval, is_forward);
            if interval.is_empty() {
                return Ok(Page { items, is_cut: false });
            }
        }
    }

    /// Follows the owners that the parts name, and waits for locks.
    async fn ask_owner<C: Call>(
        &self,
        caller: &Caller,
        table: &Table,
        index: Option<usize>,
        choose_owner: impl Fn(&Ranges) -> u8,
        make_call: impl Fn(KnownLocks) -> C,
    ) -> Result<C::Answer> {
        let mut patience = Patience::new();
        let mut known_locks = BTreeMap::new();
        loop {
            let owner = self.with_owners(table.owned_space(index), |owners| choose_owner(owners));
            let call = make_call(known_locks.get(&owner).copied());
            let refusal = match self.call(owner, caller, call, patience.deadline).await {
                Ok(answer) => return Ok(answer),
                Err(refusal) => refusal,
            };
            if let Refusal::Locked(last_lock) = refusal {
                known_locks.insert(owner, last_lock);
            }
            patience.wait_after(self.learn_from(refusal, caller, table, index).await?).await?;
        }
    }
}

impl PageRequest {
    fn is_forward(&self) -> bool {
        !matches!(self.selection, Selection::Query { is_forward: false, .. })
    }

    fn interval(&self, table: &Table) -> Result<Interval> {
        if let Some(index) = self.index.filter(|index| !table.is_index_active(*index)) {
            let name = &table.definition.indexes[index].name;
            return Err(Error::Invalid(format!("Cannot read from backfilling global secondary index: {name}")));
        }
        let (interval, complaint) = match &self.selection {
            Selection::Query { partition, sort, .. } => (
                Interval::of_query(table.owned_space(self.index).seed, partition, sort.as_ref()),
                "The provided starting key is outside query boundaries based on provided conditions",
            ),
            Selection::Scan { segment, segments } => (
                Interval::segment(*segment, *segments),
                "The provided starting key is invalid: Invalid ExclusiveStartKey. Please use ExclusiveStartKey with \
                 correct Segment.",
            ),
        };
        let Some(after) = &self.after else { return Ok(interval) };
        let position = table.position(self.index, after)?;
        if !interval.contains(&position) {
            return Err(Error::Invalid(complaint.into()));
        }
        Ok(interval.rest_after(Interval::with_prefix(position), self.is_forward()))
    }
}

/// At Amazon no read fails with a conflict, so SDKs would not repeat it.
fn error_of_read(error: Error) -> Error {
    match error {
        Error::Conflict => Error::unavailable_with_advice(&error.to_string()),
        error => error,
    }
}
