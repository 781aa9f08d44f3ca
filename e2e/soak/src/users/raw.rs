//! Items on the device of a volume.

use std::io;

use anyhow::{Error, Result};

use super::direct_io;
use crate::home::Home;
use crate::status::Operation;
use crate::store::{ITEM_BYTES, Store, User};

pub const USER: User = User {
    name: "raw",
    create: |world| create(&world.home, "raw"),
    open: |home| Ok(Box::new(Device::attach(home, "raw")?)),
    growth_mib_max: SIZE_MIB,
};
pub const SIZE_MIB: u64 = 4;
/// The distance between items. Some of them lie across two slots of the disk.
pub const STRIDE_BYTES: u64 = 40 << 10;

pub struct Device {
    home: Home,
    volume: &'static str,
    path: String,
}

impl Device {
    pub fn attach(home: &Home, volume: &'static str) -> Result<Device> {
        Ok(Device { home: home.clone(), volume, path: home.holdfast(&format!("attach {volume} --device"))? })
    }
}

impl Store for Device {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
        Ok(direct_io::write(&self.path, item * STRIDE_BYTES, data)?)
    }

    fn read(&mut self, item: u64) -> Result<Vec<u8>> {
        Ok(direct_io::read(&self.path, item * STRIDE_BYTES)?)
    }

    fn delete(&mut self, item: u64) -> Result<()> {
        self.write(item, &[0; ITEM_BYTES])
    }

    fn audit(&mut self) -> Result<Vec<u8>> {
        self.home.holdfast(&format!("detach {}", self.volume))?;
        *self = Device::attach(&self.home, self.volume)?;
        self.read_all()
    }

    fn may_refuse(&self, operation: Operation, error: &Error) -> bool {
        matches!(operation, Operation::Write | Operation::Delete)
            && error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::StorageFull)
    }
}

pub fn create(home: &Home, volume: &str) -> Result<Vec<String>> {
    home.holdfast(&format!("volume create {volume} --size {SIZE_MIB}Mi"))?;
    Ok(vec![volume.to_owned()])
}
