//! A feed of the changes on this node, from the data thread to the clients that watch it. A change is a hint: the
//! client then asks for the present state.
//!
//! Changes are numbered, and only the last change of each volume is kept. A client that reconnects to the same life of
//! the process gets the changes that it missed; any other client is notified that anything may have changed. While
//! nothing changes, the feed does no work.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_storage_node_shard::Changed;
use holdfast_types::id::VolumeId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Most volumes whose last change is remembered; with one more, the feed forgets them all.
const VOLUMES_MAX: usize = 4096;

#[derive(Debug, Default)]
struct Log {
    /// The number of each volume's last change.
    volumes: BTreeMap<VolumeId, u64>,
    /// The number of the cluster's last change.
    cluster: u64,
    /// Changes up to this number are no longer known.
    forgotten: u64,
}

/// The data thread's end of the feed. When it is dropped, all watchers end.
pub(crate) struct ChangePublisher {
    log: Arc<Mutex<Log>>,
    count: watch::Sender<u64>,
}

/// One watcher's end of the feed.
#[derive(Clone)]
pub(crate) struct ChangeFeed {
    /// Identifies this life of the process.
    pub(crate) life: u64,
    log: Arc<Mutex<Log>>,
    count: watch::Receiver<u64>,
}

/// The changes since a given number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ChangesSince {
    pub(crate) count: u64,
    /// Anything may have changed, not only what is named.
    pub(crate) all: bool,
    pub(crate) cluster: bool,
    pub(crate) volumes: Vec<VolumeId>,
}

pub(crate) fn channel(life: u64) -> (ChangePublisher, ChangeFeed) {
    let log = Arc::default();
    let (sender, receiver) = watch::channel(0);
    (ChangePublisher { log: Arc::clone(&log), count: sender }, ChangeFeed { life, log, count: receiver })
}

impl ChangePublisher {
    pub(crate) fn publish(&self, changed: Changed) {
        if changed.volumes.is_empty() && !changed.cluster {
            return;
        }
        let count = *self.count.borrow() + 1;
        let mut log = self.log.lock();
        log.volumes.extend(changed.volumes.into_iter().map(|volume| (volume, count)));
        if changed.cluster {
            log.cluster = count;
        }
        if log.volumes.len() > VOLUMES_MAX {
            log.volumes.clear();
            log.forgotten = count;
        }
        drop(log);
        self.count.send_replace(count);
    }
}

impl ChangeFeed {
    /// The changes after number `since` in the life `life` of the process. For another life: `all`.
    pub(crate) fn since(&mut self, life: u64, since: u64) -> ChangesSince {
        let count = *self.count.borrow_and_update();
        let log = self.log.lock();
        if life != self.life || since < log.forgotten || since > count {
            return ChangesSince { count, all: true, cluster: true, volumes: Vec::new() };
        }
        let volumes = log.volumes.iter().filter(|(_, at)| **at > since).map(|(volume, _)| *volume).collect();
        ChangesSince { count, all: false, cluster: log.cluster > since, volumes }
    }

    /// Waits for a change after the last call of `since`; false: the data thread has ended.
    pub(crate) async fn wait(&mut self) -> bool {
        self.count.changed().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn volumes(ids: impl IntoIterator<Item = u128>) -> BTreeSet<VolumeId> {
        ids.into_iter().map(|id| VolumeId::from_bytes(id.to_be_bytes()).unwrap()).collect()
    }

    fn changed(ids: impl IntoIterator<Item = u128>) -> Changed {
        Changed { volumes: volumes(ids), cluster: false }
    }

    #[test]
    fn a_watcher_that_returns_gets_what_it_missed() {
        let (publisher, mut change_feed) = channel(7);
        publisher.publish(changed([1, 2]));
        let changes = change_feed.since(0, 0);
        assert!(changes.all, "the watcher knows nothing of this life");
        publisher.publish(changed([2, 3]));
        publisher.publish(Changed { volumes: volumes([3]), cluster: true });
        let changes = change_feed.since(7, changes.count);
        assert_eq!((changes.all, changes.cluster, changes.count), (false, true, 3));
        assert_eq!(changes.volumes, volumes([2, 3]).into_iter().collect::<Vec<_>>());
        assert_eq!(
            change_feed.since(7, changes.count),
            ChangesSince { count: 3, all: false, cluster: false, volumes: vec![] }
        );
    }

    #[test]
    fn a_number_from_the_future_is_answered_with_all() {
        let (publisher, mut change_feed) = channel(7);
        publisher.publish(changed([1]));
        assert!(change_feed.since(7, 2).all);
        assert!(!change_feed.since(7, 1).all);
    }

    #[test]
    fn too_many_changes_are_reported_as_all() {
        let (publisher, mut change_feed) = channel(7);
        publisher.publish(changed([1]));
        publisher.publish(changed(1..=VOLUMES_MAX as u128 + 1));
        assert!(change_feed.since(7, 1).all);
        assert!(!change_feed.since(7, 2).all);
    }

    #[tokio::test]
    async fn watching_ends_with_the_data_thread() {
        let (publisher, mut change_feed) = channel(7);
        publisher.publish(changed([1]));
        assert!(change_feed.wait().await);
        drop(publisher);
        assert!(!change_feed.wait().await);
    }
}
