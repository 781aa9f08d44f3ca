//! What people and faults do to the simulated services.

use serde_json::{Value, json};

use super::object::{BUCKET, MIRRORS, Object, STORE, TABLES};
use super::{RESOURCES, Simulation};

impl Simulation {
    /// Returns what has happened.
    pub(super) async fn happen(&mut self) -> Result<String, String> {
        let number = self.dice.below(self.sites.len() as u64) as usize;
        let is_mirrored = self.is_mirrored();
        let site = &mut self.sites[number];
        let event = match self.dice.below(20) {
            0 => {
                site.set_faults(Some(self.dice.below(1 << 32)));
                "calls fail".into()
            }
            1 => {
                site.storage.set_silent(true);
                "storage unreachable".into()
            }
            2..=4 => {
                self.end_faults();
                "faults end".into()
            }
            5 | 6 => {
                let waits = self.dice.below(80);
                site.change_leader(waits).await;
                format!("the operator dies after {waits} answers")
            }
            7 => {
                site.api.drop_statuses(&RESOURCES);
                "statuses are lost".into()
            }
            8 => {
                let endpoint = if self.database == TABLES { "shop/config-tables" } else { "shop/config-etcd" };
                for name in [endpoint, "shop/photos-s3", "storage/files-s3"] {
                    site.api.delete(["secrets", "services"][self.dice.below(2) as usize], name);
                }
                "Secrets and Services are deleted".into()
            }
            9 => {
                self.size_mib += 64;
                for object in [self.database, STORE].into_iter().filter(|object| object.exists(site)) {
                    object.apply(site, json!({ "size": format!("{}Mi", self.size_mib) }));
                }
                if TABLES.exists(site) {
                    TABLES.apply(site, json!({ "parts": TABLES.claims().len().min(self.size_mib as usize / 64) }));
                }
                "the services grow".into()
            }
            _ if is_mirrored => self.happen_to_mirrors(number).await?,
            _ => self.happen_to_objects(),
        };
        Ok(format!("site {number}: {event}"))
    }

    pub(super) fn end_faults(&self) {
        for site in &self.sites {
            site.set_faults(None);
            site.storage.set_silent(false);
        }
    }

    pub(super) fn apply_mirrors(&self) {
        let database = if self.database == TABLES { "tables/config" } else { "keyspace/config" };
        for (site, role) in self.sites.iter().zip(["Primary", "Standby"]).filter(|_| self.is_mirrored()) {
            for (mirror, service) in MIRRORS.into_iter().zip([database, "s3/files"]) {
                mirror.apply(site, json!({ "store": "store", "role": role, "service": service, "interval": "30m" }));
            }
        }
    }

    pub(super) fn create_all(&mut self) {
        for number in 0..self.sites.len() {
            for object in [self.database, STORE, BUCKET] {
                self.create(number, object, false);
            }
        }
    }

    /// Does what the conditions advise after a loss that a person has caused, and for a store that cannot be deleted.
    pub(super) fn follow_advice(&mut self) {
        let site = &self.sites[0];
        let is_blocked_by =
            |cause| STORE.reason(site) == "BucketsExist" && STORE.get(site)["status"].to_string().contains(cause);
        if is_blocked_by("the store has") || is_blocked_by("only `Retain`") {
            STORE.apply(site, json!({ "deletionPolicy": "Retain" }));
        }
        // A site that has missed the whole term of the other one follows before it takes over.
        for mirror in MIRRORS {
            if mirror.get(site)["status"].to_string().contains("has released the mirror since") {
                mirror.apply(site, json!({ "role": "Standby" }));
            } else if mirror.reason(site) == "Following" {
                mirror.apply(site, json!({ "role": "Primary" }));
            }
        }
        for user in self.users.iter().filter(|user| user.may_be_lost && user.object.reason(site).ends_with("Lost")) {
            user.object.delete(site);
            user.object.claims().iter().for_each(|claim| claim.delete(site));
        }
    }

    fn happen_to_objects(&mut self) -> String {
        let object = [self.database, STORE, BUCKET][self.dice.below(3) as usize];
        let site = &self.sites[0];
        match self.dice.below(10) {
            0..=2 => {
                let mut deleted = object.get(site);
                if let Some(user) = self.users.iter_mut().find(|user| user.object == object && object.exists(site)) {
                    user.may_be_lost |= deleted["spec"]["deletionPolicy"] == "Delete"
                        || object.claims().iter().any(|claim| claim.is_deleted(site));
                    user.saved_annotations = deleted["metadata"]["annotations"].take();
                }
                object.delete(site);
                format!("{} is deleted", object.name)
            }
            3 => {
                let user = &mut self.users[0];
                // Only a claim that is served is protected.
                if user.served_volume(site).is_none() {
                    user.may_be_lost = true;
                    user.writes.clear();
                }
                let claims = self.database.claims();
                let claim = claims[self.last_write as usize / 2 % claims.len()];
                claim.delete(site);
                format!("the claim {} is deleted", claim.name)
            }
            4 if STORE.reason(site) == "Serving" && !STORE.is_deleted(site) => {
                let claim = format!("storage/files-s3-{}", self.dice.below(2));
                site.api.delete("persistentvolumeclaims", &claim);
                format!("the claim {claim} is deleted")
            }
            kind => {
                let is_restore = kind % 2 == 0;
                for object in [self.database, STORE, BUCKET] {
                    self.create(0, object, is_restore);
                }
                format!("the missing objects are created, with their former annotations: {is_restore}")
            }
        }
    }

    async fn happen_to_mirrors(&mut self, number: usize) -> Result<String, String> {
        Ok(match self.dice.below(10) {
            0..=2 => {
                self.sites.swap(0, 1);
                self.apply_mirrors();
                "the sites exchange their roles and their numbers".into()
            }
            3 | 4 => {
                self.converge().await?;
                let object = [self.database, STORE, BUCKET][self.dice.below(3) as usize];
                object.delete(&self.sites[1]);
                self.converge()
                    .await
                    .map_err(|violation| format!("{} was deleted at the standby: {violation}", object.name))?;
                format!("{} was deleted at the standby, and created again", object.name)
            }
            5 => {
                self.sites[number].mover.restart(true);
                "the mover restarts".into()
            }
            _ => {
                self.sites.iter().for_each(|site| site.storage.pass_hours(1));
                "an hour passes".into()
            }
        })
    }

    /// Unless it exists. `is_restore`: as by Velero, which may bring back an object without its data.
    fn create(&mut self, number: usize, object: Object, is_restore: bool) {
        let site = &self.sites[number];
        if object.exists(site) {
            return;
        }
        let mut spec = if object == BUCKET {
            json!({ "store": STORE.name })
        } else {
            json!({ "size": format!("{}Mi", self.size_mib) })
        };
        spec["deletionPolicy"] = json!(["Retain", "Delete"][self.dice.below(2) as usize]);
        let mut annotations = Value::Null;
        if let Some(user) = self.users.iter_mut().find(|user| user.object == object) {
            annotations = user.saved_annotations.take();
            if !is_restore {
                annotations = Value::Null;
            }
            if annotations.is_null() && std::mem::take(&mut user.may_be_lost) {
                user.writes.clear();
            }
        }
        site.api.apply(
            object.resource,
            object.name,
            json!({ "metadata": { "annotations": annotations }, "spec": spec }),
        );
    }
}
