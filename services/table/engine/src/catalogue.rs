//! The catalogue: tables, access keys, settings and the number of parts. Part 0 changes it, and every part has a copy, so
//! requests for items never pass through part 0.

use holdfast_service_journal::row_key::Span;
use holdfast_table_language::Definition;
use serde::{Deserialize, Serialize};

use crate::encoding::{encode, hash};
use crate::error::{Error, Refusal, Reply};
use crate::messages::{Entry, Message};
use crate::part::{Part, Run};
use crate::rows::{CHANNELS, EXPIRING, KEYS, RANGES, SETTINGS, TABLE_NAMES, TABLES, TALLIES, TRASH, UNFILLED};
use crate::stored::{Catalogue, Channel, Expiring};
use crate::table::{Derivation, Space, Table, Target};
use crate::tokens::TOKEN_TABLE;

pub const TABLES_MAX: u64 = 1000;
/// A new part gets all definitions in one transaction.
const DEFINITIONS_BYTES_MAX: u64 = 24 << 20;

impl Part<'_> {
    /// The table, and which of its indexes the target names.
    pub(crate) fn resolve(&self, target: Target) -> Reply<(Table, Option<usize>)> {
        let table = self.get(TABLES, &target.table_id)?.ok_or(Error::NoTable)?;
        let index = table.with_indexes().find(|index| table.target(*index) == target);
        let error = if target.space.id == target.table_id { Error::NoTable } else { Error::NoIndex };
        Ok((table, index.ok_or(error)?))
    }

    /// For a message, which may outlive its table or index.
    pub(crate) fn resolve_if_present(&self, target: Target) -> Reply<Option<(Table, Option<usize>)>> {
        match self.resolve(target) {
            Err(Refusal::Error(Error::NoTable | Error::NoIndex)) => Ok(None),
            resolved => resolved.map(Some),
        }
    }

    /// For an entry that may withdraw something, so that its caller has to wait for all parts.
    pub(crate) fn publish(&mut self, entry: Entry) -> Reply<()> {
        self.publish_addition(entry)?;
        for receiver in 1..self.state.catalogue.parts {
            let channel = self.channel(receiver)?;
            self.put(CHANNELS, &receiver, &Channel { last_withdrawal: channel.written, ..channel })?;
        }
        Ok(())
    }

    pub(crate) fn publish_addition(&mut self, entry: Entry) -> Reply<()> {
        if !self.is_own(0) {
            return Err(Refusal::invalid("only part 0 changes the catalogue"));
        }
        let version = self.next_version();
        self.on_entry(version, entry.clone())?;
        for receiver in 1..self.state.catalogue.parts {
            self.send(receiver, Message::Catalogue { version, entry: entry.clone() })?;
        }
        Ok(())
    }

    /// The next entry that is published gives the new part its version.
    pub(crate) fn send_catalogue(&mut self, receiver: u8) -> Reply<()> {
        let settings = self.get(SETTINGS, &())?.map(Entry::Settings);
        let keys = self.all(KEYS)?.into_iter().map(|(_, key)| Entry::Key(key));
        let tables = self.all(TABLES)?.into_iter().map(|(_, table)| Entry::Table(table.into()));
        let mut entries = keys.chain(tables).chain(settings);
        entries.try_for_each(|entry| self.send(receiver, Message::Catalogue { version: 0, entry }))
    }

    pub(crate) fn on_entry(&mut self, version: u64, entry: Entry) -> Reply<()> {
        self.state.catalogue.version = version;
        match entry {
            Entry::Parts(parts) => self.state.catalogue.parts = parts,
            Entry::Settings(settings) => self.put(SETTINGS, &(), &settings)?,
            Entry::Key(key) => self.put(KEYS, &key.id, &key)?,
            Entry::KeyDeleted(id) => self.delete(KEYS, &id)?,
            Entry::Table(table) => {
                self.remove_table(table.space.id, &table.space_ids())?;
                self.insert_table(&table)?;
            }
            Entry::TableDeleted(id) => self.remove_table(id, &[])?,
        }
        Ok(())
    }

    pub(crate) fn create_table(&mut self, definition: Definition) -> Reply<Table> {
        let table = Table {
            created_ms: self.context.now_ms,
            revision: self.next_version(),
            space: self.new_space(),
            indexes: definition.indexes.iter().map(|_| self.new_derivation(0)).collect(),
            expiry: definition.expiry_attribute.as_ref().map(|_| self.new_derivation(0)),
            definition,
        };
        self.publish_addition(Entry::Table(table.clone().into())).map(|()| table)
    }

    fn insert_table(&mut self, table: &Table) -> Reply<()> {
        let id = table.space.id;
        self.state.catalogue.tables += u64::from(table.definition.name != TOKEN_TABLE);
        self.state.catalogue.definitions_bytes += encode(&table.definition).len() as u64;
        if let Some(expiry) = table.expiry {
            self.put(EXPIRING, &expiry.space.id, &Expiring { table_id: id, from: Vec::new() })?;
        }
        if table.filled_version() > 0 {
            self.put(UNFILLED, &id, &())?;
        }
        self.put(TABLE_NAMES, &table.definition.name, &id)?;
        self.put(TABLES, &id, table)
    }

    fn remove_table(&mut self, id: u64, kept_space_ids: &[u64]) -> Reply<()> {
        let Some(table) = self.get(TABLES, &id)? else { return Ok(()) };
        self.state.catalogue.tables -= u64::from(table.definition.name != TOKEN_TABLE);
        self.state.catalogue.definitions_bytes -= encode(&table.definition).len() as u64;
        for space_id in table.space_ids().iter().filter(|space_id| !kept_space_ids.contains(space_id)) {
            for family in [RANGES.keys(), TALLIES.keys(), EXPIRING.keys(), UNFILLED] {
                self.delete(family, space_id)?;
            }
            self.put(TRASH, space_id, &Vec::new())?;
        }
        self.delete(TABLE_NAMES, &table.definition.name)?;
        self.delete(TABLES, &id)
    }

    /// After the change, which a refusal undoes.
    fn check_catalogue_limits(&self) -> Reply<()> {
        let Catalogue { tables, definitions_bytes, parts, .. } = self.state.catalogue;
        if tables > TABLES_MAX || definitions_bytes > DEFINITIONS_BYTES_MAX {
            let message = "a store has at most 1,000 tables, with 24 MiB of definitions and tags: delete a table, or use \
                           another store";
            return Err(Error::LimitExceeded(message.into()).into());
        }
        (1..parts).try_for_each(|receiver| self.check_outbox(receiver, false))
    }

    fn next_version(&self) -> u64 {
        self.state.catalogue.version + 1
    }

    fn new_derivation(&mut self, version: u64) -> Derivation {
        Derivation { space: self.new_space(), version, is_active: version == 0 }
    }

    fn new_space(&mut self) -> Space {
        self.state.catalogue.last_space_id += 1;
        let id = self.state.catalogue.last_space_id;
        Space { id, seed: hash(self.context.opening, &id.to_be_bytes()), initial_parts: self.state.catalogue.parts }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetSettings;

impl Run for GetSettings {
    type Answer = Option<Vec<u8>>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Self::Answer> {
        if part.state.catalogue.version == 0 {
            return Err(Refusal::NotServed);
        }
        part.get(SETTINGS, &())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Configure(pub Vec<u8>);

impl Run for Configure {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        if part.get(SETTINGS, &())?.as_ref() == Some(&self.0) {
            return Ok(());
        }
        part.publish_addition(Entry::Settings(self.0.clone()))
    }
}

/// By its name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetTable(pub String);

impl Run for GetTable {
    type Answer = Table;

    fn run(&self, part: &mut Part<'_>) -> Reply<Table> {
        let id = part.get(TABLE_NAMES, &self.0)?.ok_or(Error::NoTable)?;
        part.get(TABLES, &id)?.ok_or_else(|| Refusal::damaged("the catalogue"))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListTableNames {
    /// The empty name is that of the table of tokens, so that is never listed.
    pub after: String,
    pub limit: u64,
}

impl Run for ListTableNames {
    type Answer = Vec<String>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Vec<String>> {
        let rows = part.list(TABLE_NAMES, &Span::ALL.after(&self.after), self.limit)?;
        Ok(rows.into_iter().map(|(name, _)| name).collect())
    }
}

/// All, also that of tokens, without the notes of the gateways.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListTables;

impl Run for ListTables {
    type Answer = Vec<Table>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Vec<Table>> {
        let mut tables: Vec<_> = part.all(TABLES)?.into_iter().map(|(_, table)| table).collect();
        tables.iter_mut().for_each(|table| table.definition.notes.clear());
        Ok(tables)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CreateTable(pub Definition);

impl Run for CreateTable {
    type Answer = Table;

    fn run(&self, part: &mut Part<'_>) -> Reply<Table> {
        if part.get(TABLE_NAMES, &self.0.name)?.is_some() {
            return Err(Error::TableExists.into());
        }
        part.check_room(true)?;
        // That part may still have a former table of this name, and would acknowledge writes that are meant for the new one.
        if let Some((receiver, _)) = part.all(CHANNELS)?.iter().find(|(_, channel)| channel.awaits_withdrawal()) {
            return Err(Refusal::AwaitsPart(*receiver));
        }
        let table = part.create_table(self.0.clone())?;
        part.check_catalogue_limits().map(|()| table)
    }
}

/// An index whose definition differs is another index. Returns `None` if the table is no longer `former`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpdateTable {
    pub former: Table,
    pub definition: Definition,
}

impl Run for UpdateTable {
    type Answer = Option<Table>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Option<Table>> {
        let UpdateTable { former, definition } = self;
        if GetTable(definition.name.clone()).run(part)? != *former {
            return Ok(None);
        }
        let [former_local, local] =
            [&former.definition, definition].map(|it| it.indexes.iter().filter(|index| !index.is_global));
        if definition.keys != former.definition.keys || local.ne(former_local) {
            return Err(Refusal::invalid("the keys and the local indexes of a table cannot be changed"));
        }
        let revision = part.next_version();
        let mut table = Table { definition: definition.clone(), revision, indexes: Vec::new(), ..*former };
        for index in &definition.indexes {
            let kept = former.definition.indexes.iter().position(|former_index| former_index == index);
            table.indexes.push(match kept {
                Some(kept) => former.indexes[kept],
                None => part.check_room(true).map(|()| part.new_derivation(revision))?,
            });
        }
        if definition.expiry_attribute != former.definition.expiry_attribute {
            table.expiry = definition.expiry_attribute.as_ref().map(|_| part.new_derivation(revision));
        }
        part.publish(Entry::Table(table.clone().into()))?;
        part.check_catalogue_limits().map(|()| Some(table))
    }
}

/// By its name. Its rows are deleted later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteTable(pub String);

impl Run for DeleteTable {
    type Answer = Table;

    fn run(&self, part: &mut Part<'_>) -> Reply<Table> {
        let table = GetTable(self.0.clone()).run(part)?;
        if table.definition.is_protected {
            return Err(Refusal::invalid(
                "Resource cannot be deleted as it is currently protected against deletion. Disable deletion protection first.",
            ));
        }
        part.publish(Entry::TableDeleted(table.space.id)).map(|()| table)
    }
}

/// The caller has seen that the index has all items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ActivateIndex(pub Target);

impl Run for ActivateIndex {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        let (mut table, index) = part.resolve(self.0)?;
        table.indexes[index.ok_or(Error::NoIndex)?].is_active = true;
        table.revision = part.next_version();
        part.publish_addition(Entry::Table(table.into()))
    }
}
