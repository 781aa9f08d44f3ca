//! Items on a device that is backed up all the time. An audit reads them from the restored backup.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Error, Result};

use super::raw::{self, Device, STRIDE_BYTES};
use crate::home::{Home, text};
use crate::status::Operation;
use crate::store::{ITEM_BYTES, ITEMS, Store, User};
use crate::world::World;

/// The snapshot of the last backup stays.
pub const USER: User = User { name: VOLUME, create, open, growth_mib_max: 2 * raw::SIZE_MIB };
const VOLUME: &str = "backup";
const BACKUP_INTERVAL: Duration = Duration::from_secs(30);
/// The only step that needs the cluster.
const CREATION: &str = "create a backup";

struct BackedUpDevice {
    home: Home,
    device: Device,
    last_backup: Option<String>,
}

impl Store for BackedUpDevice {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
        self.device.write(item, data)
    }

    fn read(&mut self, item: u64) -> Result<Vec<u8>> {
        self.device.read(item)
    }

    fn delete(&mut self, item: u64) -> Result<()> {
        self.device.delete(item)
    }

    fn audit(&mut self) -> Result<Vec<u8>> {
        let store = store_options(&self.home);
        let answer = self.home.json(&format!("backup create {VOLUME} {store}")).context(CREATION)?;
        let backup = text(&answer, "backup")?;
        if let Some(parent) = self.last_backup.replace(backup.to_owned()) {
            self.home.holdfast(&format!("backup delete {parent} {store}"))?;
        }
        let path = self.home.path("restored.img");
        self.home.holdfast(&format!("backup restore {backup} --to {path} {store}"))?;
        let image = fs::read(&path)?;
        fs::remove_file(path)?;
        let strides = image.as_chunks::<{ STRIDE_BYTES as usize }>().0.iter().take(ITEMS as usize);
        Ok(strides.map(|stride| &stride[..ITEM_BYTES]).collect::<Vec<_>>().concat())
    }

    fn may_refuse(&self, operation: Operation, error: &Error) -> bool {
        error.to_string() == CREATION || self.device.may_refuse(operation, error)
    }

    fn audit_interval(&self) -> Option<Duration> {
        Some(BACKUP_INTERVAL)
    }
}

fn create(world: &World) -> Result<Vec<String>> {
    let home = &world.home;
    fs::create_dir(home.path("backups"))?;
    home.holdfast(&format!("backup key new --output {}", home.path("backup.key")))?;
    home.holdfast(&format!("backup store create {}", store_options(home)))?;
    raw::create(home, VOLUME)
}

fn open(home: &Home) -> Result<Box<dyn Store>> {
    Ok(Box::new(BackedUpDevice { home: home.clone(), device: Device::attach(home, VOLUME)?, last_backup: None }))
}

pub fn store_options(home: &Home) -> String {
    format!("--store {} --key-file {}", home.path("backups"), home.path("backup.key"))
}
