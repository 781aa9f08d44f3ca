//! [`User`]: the client of a keyspace, a table store or a bucket, who knows what it has written.

use std::collections::BTreeSet;

use holdfast_wire_api::v1;
use serde_json::Value;

use super::object::{KEYSPACE, Object, STORE, TABLES};
use crate::simulation::controllers::World;

pub struct User {
    pub object: Object,
    /// All were acknowledged.
    pub writes: BTreeSet<u64>,
    /// A person has deleted what keeps them.
    pub may_be_lost: bool,
    /// Those of its object when that was last deleted.
    pub saved_annotations: Value,
}

impl User {
    pub fn new(object: Object) -> User {
        User { object, writes: BTreeSet::new(), may_be_lost: false, saved_annotations: Value::Null }
    }

    /// The volume that its requests reach, if its object says that it is ready.
    pub fn served_volume(&self, site: &World) -> Option<v1::Volume> {
        if self.object.reason(site) != "Serving" || self.object.is_deleted(site) {
            return None;
        }
        let name = match self.object {
            KEYSPACE => KEYSPACE.get(site)["status"]["volume"].take(),
            TABLES => TABLES.get(site)["status"]["volumes"][0].clone(),
            _ => STORE.get(site)["status"]["volumes"][0].clone(),
        };
        site.storage.volumes().into_iter().find(|volume| name == *volume.name && volume.server().is_ok())
    }

    /// Reads and writes wherever it is served. The error is a violated invariant.
    pub fn work(&mut self, sites: &[World], number: u64) -> Result<(), String> {
        let name = self.object.name;
        for site in sites {
            let Some(volume) = self.served_volume(site) else { continue };
            let parts = used_parts(site, &volume);
            if parts.iter().any(|part| part.server().is_err()) {
                continue;
            }
            let stored_writes = writes_in(site, &parts);
            if !stored_writes.is_superset(&self.writes) {
                return Err(format!("{name} is ready, and lacks some of {:?}: {stored_writes:?}", self.writes));
            }
            let volume = &parts[parts.len() - 1];
            let mut content = site.storage.content(&volume.volume_id);
            content.writes.insert(number);
            assert!(site.storage.write(&volume.volume_id, volume.epoch, content));
            self.writes.insert(number);
        }
        let has_all = |site: &World| writes_in(site, &site.storage.volumes()).is_superset(&self.writes);
        if self.may_be_lost || self.writes.is_empty() || sites.iter().any(has_all) {
            return Ok(());
        }
        Err(format!("the data of {name} was deleted"))
    }

    /// Whether its Secret has what the server accepts.
    pub fn has_credentials(&self, site: &World) -> bool {
        let Some(volume) = self.served_volume(site) else { return false };
        let (name, entry, expected) = match self.object {
            KEYSPACE => ("shop/config-etcd", "ca.crt", Some(volume.volume_id)),
            TABLES => (
                "shop/config-tables",
                "AWS_SECRET_ACCESS_KEY",
                site.storage.content(&volume.volume_id).tables.keys.remove("shop/config/default").map(|key| key.secret),
            ),
            _ => (
                "shop/photos-s3",
                "AWS_SECRET_ACCESS_KEY",
                site.storage.content(&volume.volume_id).keys.remove("shop/photos/default").map(|key| key.secret),
            ),
        };
        let secret = site.api.get("secrets", name).unwrap_or_default();
        expected.is_some_and(|text| secret["data"][entry] == serde_json::json!(k8s_openapi::ByteString(text.into())))
    }
}

/// The volumes with the writes of a service, in their order.
fn used_parts(site: &World, first_part: &v1::Volume) -> Vec<v1::Volume> {
    let Some((store, _)) = first_part.table_part() else { return vec![first_part.clone()] };
    let volumes = site.storage.volumes();
    let part = |number| volumes.iter().find(|volume| volume.table_part() == Some((store, number))).cloned();
    (0..site.storage.content(&first_part.volume_id).tables.part_count).filter_map(part).collect()
}

fn writes_in(site: &World, volumes: &[v1::Volume]) -> BTreeSet<u64> {
    volumes.iter().flat_map(|volume| site.storage.content(&volume.volume_id).writes).collect()
}
