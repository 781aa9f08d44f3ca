//! Items on a device that is mirrored to a second cluster. An audit reads them from a drill there.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Error, Result};
use holdfast_testkit_cluster::wait_for;

use super::backup::store_options;
use super::raw::{self, Device};
use crate::home::Home;
use crate::status::Operation;
use crate::store::{Store, User};
use crate::world::World;

/// The snapshot of the last point stays.
pub const USER: User = User { name: VOLUME, create, open, growth_mib_max: 2 * raw::SIZE_MIB };
const VOLUME: &str = "mirror";
const CLONE: &str = "mirror-drill";
const POINT_INTERVAL: Duration = Duration::from_secs(30);
/// The only step that needs the cluster under test.
const COMMIT: &str = "commit a point";

struct MirroredDevice {
    home: Home,
    device: Device,
}

impl Store for MirroredDevice {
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
        let sync = format!("mirror sync {VOLUME} {}", store_options(&self.home));
        // The first one may only complete a point that an earlier audit has begun.
        for _ in 0..2 {
            self.home.holdfast(&sync).context(COMMIT)?;
        }
        let standby = standby_of(&self.home);
        standby.holdfast(&sync)?;
        standby.holdfast(&format!("mirror drill {VOLUME} --suffix drill"))?;
        let items = Device::attach(&standby, CLONE)?.read_all()?;
        standby.holdfast(&format!("detach {CLONE}"))?;
        standby.holdfast(&format!("volume delete {CLONE}"))?;
        Ok(items)
    }

    fn may_refuse(&self, operation: Operation, error: &Error) -> bool {
        error.to_string() == COMMIT || self.device.may_refuse(operation, error)
    }

    fn audit_interval(&self) -> Option<Duration> {
        Some(POINT_INTERVAL)
    }
}

/// It uses the store of the user `backup`. The standby keeps the first program of the run, and suffers no condition.
fn create(world: &World) -> Result<Vec<String>> {
    let home = &world.home;
    let standby = standby_of(home);
    fs::create_dir(&standby.directory)?;
    standby.install(home.path("holdfast").as_ref())?;
    let arguments = ["dev", "up", "--sparse", "--dir", &standby.path("cluster")].map(String::from);
    let mut supervisor = standby.spawn_daemon(&arguments, "up.log")?;
    std::thread::spawn(move || supervisor.wait());
    let volumes = raw::create(home, VOLUME)?;
    let store = store_options(home);
    home.holdfast(&format!("mirror create {VOLUME} {VOLUME} {store}"))?;
    wait_for("the standby follows", || standby.holdfast(&format!("mirror create {VOLUME} --standby {store}")))?;
    Ok(volumes)
}

fn open(home: &Home) -> Result<Box<dyn Store>> {
    Ok(Box::new(MirroredDevice { home: home.clone(), device: Device::attach(home, VOLUME)? }))
}

fn standby_of(home: &Home) -> Home {
    Home::new(home.directory.join("standby"))
}
