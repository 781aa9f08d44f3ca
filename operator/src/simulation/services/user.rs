//! [`User`]: the client of a keyspace or a bucket, who knows what it has written.

use std::collections::BTreeSet;

use holdfast_wire_api::v1;
use serde_json::Value;

use super::object::{KEYSPACE, Object, STORE};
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
            _ => STORE.get(site)["status"]["volumes"][0].clone(),
        };
        site.storage.volumes().into_iter().find(|volume| name == *volume.name && volume.server().is_ok())
    }

    /// Reads and writes wherever it is served. The error is a violated invariant.
    pub fn work(&mut self, sites: &[World], number: u64) -> Result<(), String> {
        let name = self.object.name;
        for site in sites {
            let Some(volume) = self.served_volume(site) else { continue };
            let mut content = site.storage.content(&volume.volume_id);
            if !content.writes.is_superset(&self.writes) {
                return Err(format!("{name} is ready, and lacks some of {:?}: {content:?}", self.writes));
            }
            content.writes.insert(number);
            assert!(site.storage.write(&volume.volume_id, volume.epoch, content));
            self.writes.insert(number);
        }
        let has_all = |site: &World| {
            site.storage
                .volumes()
                .iter()
                .any(|volume| site.storage.content(&volume.volume_id).writes.is_superset(&self.writes))
        };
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
