//! Opens the disks of the node, and numbers them.
//!
//! The number of a disk is a part of what its superblock says about its owner, so it stays the same wherever the disk is
//! attached. An empty disk gets the number that the former one at its path had, or a free one. A node with a single disk
//! cannot start without it; a node with several goes on with those that work.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Error, Result, anyhow};
use holdfast_storage_node_store::device::Device as _;
use holdfast_storage_node_store::parts::Layout;
use holdfast_storage_node_store::superblock::Part;
use holdfast_types::block::Latencies;
use holdfast_types::id::{ClusterId, DiskId, NODE_DISKS_MAX, NodeId};

use crate::config::Config;
use crate::control::{DiskState, DiskView, Place};
use crate::disk::Disk;
use crate::medium::Medium;
use crate::records::{self, KnownDisk, KnownDisks};
use crate::served::Served;
use crate::sharding::Sharding;

/// A disk that cannot be used, and its index.
pub(crate) struct Unusable {
    pub(crate) index: usize,
    pub(crate) view: DiskView,
}

/// A disk, and its number if it has one.
type Numbered = (Disk, Option<u8>);

pub(crate) struct Disks {
    /// Those that could be opened, in the order of the configuration.
    pub(crate) opened: Vec<Served>,
    pub(crate) unusable: Vec<Unusable>,
}

impl Disks {
    /// Opens all disks, and changes nothing on them.
    ///
    /// # Errors
    /// No disk can be opened, or there is only one and it belongs to another node or cluster.
    pub(crate) fn open(config: &Config, node: NodeId) -> Result<Disks> {
        let known: KnownDisks = records::read(&config.dir.join(KnownDisks::FILE))?.unwrap_or_default();
        let mut numbers = Numbers { known: &known, paths: &config.devices, used: Vec::new() };
        let (mut found, mut refused) = (Vec::new(), Vec::new());
        for (index, (place, opened)) in open_all(config, node).into_iter().enumerate() {
            let opened = opened.and_then(|(disk, number)| {
                number.map_or(Ok(()), |number| numbers.take(number))?;
                Ok((index, disk, number))
            });
            match opened {
                Ok(opened) => found.push(opened),
                Err(error) => refused.push((index, place, error)),
            }
        }
        if found.is_empty() {
            let (.., error) = refused.into_iter().next().expect("a node has at least one disk");
            return Err(error);
        }
        // The kernel may have given a path to another disk since.
        let present: Vec<DiskId> = found.iter().filter_map(|(_, disk, _)| identify(&disk.view(0, None))).collect();
        let former = |place: Place| {
            let former = known.disks.get(&known_as(&config.devices[place.device], place.part.index)).copied();
            former.filter(|former| !config.has_rules() && !present.contains(&former.disk))
        };
        let mut opened = Vec::new();
        for (index, disk, number) in found {
            let former = former(disk.place());
            match number.or_else(|| numbers.choose(former)) {
                Some(number) => opened.push(Served::new(index, number, disk, former.map(|former| former.disk))),
                None => {
                    let error =
                        anyhow!("the node has {NODE_DISKS_MAX} shards already: give the device to another node");
                    refused.push((index, disk.place(), error));
                }
            }
        }
        let unusable = refused.into_iter().map(|(index, at, error)| unusable(config, index, at, former(at), &error));
        Ok(Disks { opened, unusable: unusable.collect() })
    }

    /// The number of all disks, before any is taken out of `opened`.
    pub(crate) fn count(&self) -> usize {
        self.opened.len() + self.unusable.len()
    }

    /// The cluster that the disks belong to; `None`: none of them belongs to one.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.opened.iter().find_map(|served| match served.disk.state() {
            DiskState::Formatted(superblock) => Some(superblock.cluster),
            _ => None,
        })
    }

    /// Formats the empty disks for the cluster, and opens the shards of all disks. What works stays in `opened`.
    ///
    /// # Errors
    /// No disk works.
    pub(crate) fn open_shards(&mut self, config: &Config, cluster: ClusterId) -> Result<()> {
        let prepare = |served: &mut Served| match served.disk.place().part {
            Part { index: 0, count: 2.. } => served.maybe_format(cluster),
            _ => Ok(()),
        };
        let prepared: Vec<Result<()>> = self.opened.iter_mut().map(prepare).collect();
        let results: Vec<Result<()>> = std::thread::scope(|scope| {
            let mut disks = self.opened.iter_mut().zip(prepared);
            let open = |(served, prepared): (&mut Served, Result<()>)| {
                prepared.and_then(|()| open_shard(served, config, cluster))
            };
            let first = disks.next();
            // Recovery reads the whole log of a disk: all disks do it at the same time.
            let threads: Vec<_> = disks.map(|disk| scope.spawn(move || open(disk))).collect();
            let join = |thread: std::thread::ScopedJoinHandle<'_, Result<()>>| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            first.map(open).into_iter().chain(threads.into_iter().map(join)).collect()
        });
        if results.iter().all(Result::is_err) {
            return results.into_iter().collect();
        }
        let mut opened = Vec::new();
        for (served, result) in std::mem::take(&mut self.opened).into_iter().zip(results) {
            match result {
                Ok(()) => opened.push(served),
                Err(error) => {
                    let disk = match served.disk.state() {
                        DiskState::Formatted(superblock) => Some(superblock.disk),
                        _ => served.former,
                    };
                    let former = disk.map(|disk| KnownDisk { number: served.number, disk });
                    self.unusable.push(unusable(config, served.index, served.disk.place(), former, &error));
                }
            }
        }
        self.opened = opened;
        self.remember(config)
    }

    /// Records what is at each path, unless the node has a single disk.
    fn remember(&self, config: &Config) -> Result<()> {
        if self.count() == 1 && !config.has_rules() {
            return Ok(());
        }
        let path = config.dir.join(KnownDisks::FILE);
        let former: KnownDisks = records::read(&path)?.unwrap_or_default();
        let mut known = former.clone();
        for served in &self.opened {
            if config.has_rules() {
                known.numbers.insert(served.number);
            } else if let DiskState::Formatted(superblock) = served.disk.state() {
                let disk = KnownDisk { number: served.number, disk: superblock.disk };
                let Place { device, part } = served.disk.place();
                known.disks.insert(known_as(&config.devices[device], part.index), disk);
            }
        }
        if known == former { Ok(()) } else { records::write(&path, &known) }
    }
}

/// Opens each part of each device. A device that cannot be opened has one part.
fn open_all(config: &Config, node: NodeId) -> Vec<(Place, Result<Numbered>)> {
    let media: Vec<Result<Medium>> = (0..config.devices.len()).map(|index| Medium::open(config, index)).collect();
    let in_use = media.iter().filter(|medium| !medium.as_ref().is_ok_and(|medium| medium.was_empty));
    let shards = in_use.clone().map(|medium| medium.as_ref().map_or(1, |medium| usize::from(medium.layout.count())));
    let sharding =
        Sharding { requested: config.shards, empty_devices: media.len() - in_use.count(), shards: shards.sum() };
    let mut disks = Vec::new();
    for (device, medium) in media.into_iter().enumerate() {
        match medium.and_then(|medium| divide(medium, config, sharding)) {
            Ok(medium) => disks.extend(
                medium
                    .layout
                    .parts()
                    .map(|(part, region)| (Place { device, part }, Disk::open(config, &medium, (part, region), node))),
            ),
            Err(error) => disks.push((Place { device, part: Part::WHOLE }, Err(error))),
        }
    }
    disks
}

/// Chooses the layout of an empty device.
fn divide(mut medium: Medium, config: &Config, sharding: Sharding) -> Result<Arc<Medium>> {
    if medium.was_empty {
        let bytes = medium.file.len()?;
        medium.layout = Layout::even(bytes, sharding.count(bytes));
    }
    let (device, shards) = (config.devices[medium.index].display(), medium.layout.count());
    if let Some(requested) = config.shards.filter(|requested| requested.get() != shards) {
        let cause = if medium.was_empty { "it is too small, or the node has too many" } else { "it was formatted so" };
        tracing::warn!(%device, shards, requested, "the device has another number of shards than is configured: {cause}");
    }
    Ok(Arc::new(medium))
}

/// The key of a part in [`KnownDisks`].
fn known_as(path: &Path, part: u8) -> PathBuf {
    if part == 0 { path.to_owned() } else { path.join(format!("part-{part}")) }
}

fn open_shard(served: &mut Served, config: &Config, cluster: ClusterId) -> Result<()> {
    if let DiskState::Formatted(superblock) = served.disk.state()
        && superblock.cluster != cluster
    {
        let path = config.devices[served.disk.place().device].display();
        return Err(anyhow!("the disk {path} belongs to cluster {}, this node to {cluster}", superblock.cluster));
    }
    served.open_shard(config, cluster)
}

fn unusable(config: &Config, index: usize, place: Place, former: Option<KnownDisk>, error: &Error) -> Unusable {
    let device = config.devices[place.device].display();
    tracing::error!(%device, "the disk cannot be used, the node goes on with its others: {error:#}");
    let view = DiskView {
        place,
        bytes: 0,
        state: DiskState::Unopened(format!("{device}: {error:#}")),
        number: former.map_or(0, |former| former.number),
        former: former.map(|former| former.disk),
        flushes: Latencies::default(),
    };
    Unusable { index, view }
}

struct Numbers<'a> {
    known: &'a KnownDisks,
    paths: &'a [PathBuf],
    used: Vec<u8>,
}

impl Numbers<'_> {
    fn take(&mut self, number: u8) -> Result<()> {
        if self.used.contains(&number) {
            return Err(anyhow!(
                "it has the number of another disk of this node: it was replaced by that one, or is a copy"
            ));
        }
        self.used.push(number);
        Ok(())
    }

    /// The number of an empty disk. Those of disks that cannot be read now are not free. `None`: all are in use.
    fn choose(&mut self, former: Option<KnownDisk>) -> Option<u8> {
        let is_free = |number: &u8| !self.used.contains(number);
        let is_known = |path: &Path, number: u8| {
            self.known.disks.iter().any(|(key, known)| key.starts_with(path) && known.number == number)
        };
        let reserved = |number: &u8| {
            // A node without any disk begins with number 0, which the initial members of a cluster need.
            let was_used = !self.used.is_empty() && self.known.numbers.contains(number);
            was_used || self.paths.iter().any(|path| is_known(path, *number))
        };
        let number = former.map(|former| former.number).filter(is_free);
        let mut free = (0..NODE_DISKS_MAX).filter(is_free);
        let number = number.or_else(|| free.clone().find(|number| !reserved(number))).or_else(|| free.next());
        self.used.extend(number);
        number
    }
}

/// The identifier of a disk, whether it works or not.
pub(crate) fn identify(view: &DiskView) -> Option<DiskId> {
    match &view.state {
        DiskState::Formatted(superblock) => Some(superblock.disk),
        DiskState::Failed(failed) => Some(failed.disk),
        DiskState::Empty | DiskState::Foreign(_) | DiskState::Unopened(_) => view.former,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(number: u8) -> DiskId {
        DiskId::from_bytes([number + 1; 16]).unwrap()
    }

    fn known(disks: &[(&str, u8)]) -> KnownDisks {
        let known = |(path, number): &(&str, u8)| (path.into(), KnownDisk { number: *number, disk: disk(*number) });
        KnownDisks { disks: disks.iter().map(known).collect(), ..KnownDisks::default() }
    }

    #[test]
    fn an_empty_disk_takes_the_number_of_the_one_that_it_replaces() {
        let known = known(&[("/a", 0), ("/b", 1), ("/gone", 3)]);
        let paths: Vec<PathBuf> = ["/a", "/b", "/c", "/d"].iter().map(PathBuf::from).collect();
        let mut numbers = Numbers { known: &known, paths: &paths, used: Vec::new() };
        numbers.take(0).unwrap();
        assert!(numbers.take(0).is_err(), "two disks have the same number");
        let former = |path: &str| known.disks.get(Path::new(path)).copied();
        // What was at /b cannot be read now, and keeps its number.
        assert_eq!((numbers.choose(former("/c")), numbers.choose(former("/d"))), (Some(2), Some(3)));
        assert_eq!(numbers.choose(former("/b")), Some(1));
    }

    #[test]
    fn with_rules_a_disk_that_is_away_keeps_its_number() {
        let known = KnownDisks { numbers: [0, 1].into(), ..KnownDisks::default() };
        let first = |used| Numbers { known: &known, paths: &[], used }.choose(None);
        assert_eq!((first(vec![1]), first(Vec::new())), (Some(2), Some(0)));
    }

    #[test]
    fn every_disk_gets_a_number() {
        let paths: Vec<PathBuf> = (0..NODE_DISKS_MAX).map(|n| format!("/{n}").into()).collect();
        let known = known(&[("/0", 5), ("/1", 6)]);
        let mut numbers = Numbers { known: &known, paths: &paths, used: Vec::new() };
        // The disk of /0 is attached at /1.
        numbers.take(5).unwrap();
        let mut found: Vec<u8> = (1..NODE_DISKS_MAX).filter_map(|_| numbers.choose(None)).chain([5]).collect();
        assert_eq!(numbers.choose(None), None);
        found.sort_unstable();
        assert_eq!(found, (0..NODE_DISKS_MAX).collect::<Vec<u8>>());
    }

    #[test]
    fn a_node_opens_the_disks_that_work() {
        let directory = tempfile::tempdir().unwrap();
        let [good, bad] = ["good", "bad"].map(|name| directory.path().join(name));
        std::fs::create_dir(&bad).unwrap();
        let config = |devices: Vec<PathBuf>| Config {
            dir: directory.path().into(),
            devices,
            disk_bytes: 1 << 20,
            pki: directory.path().into(),
            ..crate::config::tests::config()
        };
        let node = NodeId::from_bytes([1; 16]).unwrap();
        let disks = Disks::open(&config(vec![bad.clone(), good.clone()]), node).unwrap();
        assert_eq!((disks.opened.len(), disks.opened[0].index, disks.cluster()), (1, 1, None));
        let DiskState::Unopened(reason) = &disks.unusable[0].view.state else { panic!("the directory is no disk") };
        assert!(reason.contains("bad"), "{reason}");
        assert!(Disks::open(&config(vec![bad]), node).is_err(), "a node with one disk does not start without it");
    }
}
