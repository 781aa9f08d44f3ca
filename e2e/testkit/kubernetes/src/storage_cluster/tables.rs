//! Simulates the servers of table stores.

use holdfast_service_names::tables::part_quota_bytes;
use holdfast_wire_api::v1;
use tonic::Status;

use super::State;
use super::servers::{TablePart, missing};

impl State {
    /// A store uses an empty volume as soon as a server has it, whether or not its claim is bound.
    pub(super) fn add_table_parts(&mut self) {
        for first_part in self.volumes().into_iter().filter(|volume| volume.server().is_ok()) {
            let Some((store, 0)) = first_part.table_part() else { continue };
            let TablePart { store_id, part_count, .. } = self.content(&first_part.volume_id).tables;
            let Some(volume) = self.served_part(store, part_count) else { continue };
            let part = &mut self.contents.entry(volume.volume_id.clone()).or_default().tables;
            if part.store_id.is_empty() {
                part.store_id = if part_count == 0 { volume.volume_id } else { store_id };
                self.contents.entry(first_part.volume_id).or_default().tables.part_count += 1;
            }
        }
    }

    pub(super) fn get_table_store(
        &mut self,
        request: v1::GetTableStoreRequest,
    ) -> Result<v1::TableStoreStatus, Status> {
        let (first_part, content) = self.served(&request.volume_id)?;
        let (store, _) = first_part.table_part().unwrap();
        let mut status = v1::TableStoreStatus {
            settings: Some(v1::TableSettings { certificate_key: String::new(), ..content.tables.settings }),
            authority: request.volume_id,
            ..Default::default()
        };
        for number in 0..content.tables.part_count {
            let mut part = v1::TablePart { number: number.into(), ..Default::default() };
            if let Some(volume) = self.served_part(store, number) {
                let stored_part = self.content(&volume.volume_id).tables;
                part.answered = true;
                part.quota_bytes = part_quota_bytes(volume.size_bytes);
                part.used_bytes = stored_part.used_bytes;
                if stored_part.store_id != content.tables.store_id {
                    status.problems.push(format!("part {number} is of another store"));
                }
            }
            status.size_bytes += part.quota_bytes;
            status.used_bytes += part.used_bytes;
            status.parts.push(part);
        }
        status.served = status.problems.is_empty();
        Ok(status)
    }

    pub(super) fn configure_table_store(
        &mut self,
        request: v1::ConfigureTableStoreRequest,
    ) -> Result<v1::TableStoreStatus, Status> {
        self.changed(&request.volume_id)?.tables.settings = request.settings.unwrap();
        self.get_table_store(v1::GetTableStoreRequest { volume_id: request.volume_id, lists_tables: false })
    }

    pub(super) fn list_table_keys(&mut self, request: v1::TableStoreRequest) -> Result<v1::TableKeys, Status> {
        let (_, mut content) = self.served(&request.volume_id)?;
        if !request.name.is_empty() {
            return Ok(v1::TableKeys { keys: vec![content.tables.keys.remove(&request.name).ok_or_else(missing)?] });
        }
        let keys = content.tables.keys.into_values().map(|key| v1::TableKey { secret: String::new(), ..key });
        Ok(v1::TableKeys { keys: keys.collect() })
    }

    pub(super) fn put_table_key(&mut self, request: v1::PutTableKeyRequest) -> Result<v1::TableKey, Status> {
        let mut key = request.key.unwrap();
        let new_secret = format!("{}-{}", request.volume_id, self.server_changes);
        let keys = &mut self.changed(&request.volume_id)?.tables.keys;
        // The keys that this simulation generates have no identifiers.
        if !key.id.is_empty() && keys.values().any(|other| other.id == key.id && other.name != key.name) {
            return Err(Status::already_exists("another key has this identifier"));
        }
        if !request.imported {
            let former_key = keys.remove(&key.name).unwrap_or(v1::TableKey { secret: new_secret, ..key.clone() });
            key = v1::TableKey { access: key.access, ..former_key };
        }
        keys.insert(key.name.clone(), key.clone());
        Ok(key)
    }

    pub(super) fn delete_table_key(&mut self, request: v1::TableStoreRequest) -> Result<v1::TableKeyDeletion, Status> {
        self.changed(&request.volume_id)?.tables.keys.remove(&request.name).ok_or_else(missing)?;
        Ok(v1::TableKeyDeletion {})
    }

    fn served_part(&self, store: &str, number: u8) -> Option<v1::Volume> {
        let mut volumes = self.volumes();
        volumes.retain(|volume| volume.table_part() == Some((store, number)));
        assert!(volumes.len() <= 1, "two volumes are part {number} of {store}");
        volumes.pop().filter(|volume| volume.server().is_ok())
    }
}
