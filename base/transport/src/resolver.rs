//! [`Resolver`]: resolves names on other threads than the owner's, which must never wait for a name server.
//!
//! Each lookup has a thread of its own: one that hangs delays no other. At most one per node is running.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use holdfast_types::id::NodeId;

pub use crate::names::Lookup;

/// The result of a node's lookup.
pub type Resolved = (NodeId, io::Result<Vec<SocketAddr>>);

/// Driven by its owner, which keeps it as long as it needs lookups.
pub struct Resolver {
    lookup: Lookup,
    /// Called by the threads when a result is ready.
    notify: Arc<dyn Fn() + Send + Sync>,
    sender: Sender<Resolved>,
    receiver: Receiver<Resolved>,
    under_way: BTreeSet<NodeId>,
}

impl Resolver {
    /// `notify` interrupts the owner's wait when [`Resolver::take`] has a result.
    pub fn new(lookup: Lookup, notify: Arc<dyn Fn() + Send + Sync>) -> Resolver {
        let (sender, receiver) = channel();
        Resolver { lookup, notify, sender, receiver, under_way: BTreeSet::new() }
    }

    pub fn is_under_way(&self, node: NodeId) -> bool {
        self.under_way.contains(&node)
    }

    /// Uses [`crate::names::resolve`].
    pub fn of_the_system(notify: Arc<dyn Fn() + Send + Sync>) -> Resolver {
        Resolver::new(crate::names::resolve, notify)
    }

    /// Starts a lookup, unless the node has one running. [`Resolver::take`] returns the result, also if no thread could
    /// be started.
    pub fn ask(&mut self, node: NodeId, address: &str) {
        if !self.under_way.insert(node) {
            return;
        }
        let (lookup, address) = (self.lookup, address.to_owned());
        let (notify, sender) = (Arc::clone(&self.notify), self.sender.clone());
        let started = std::thread::Builder::new().name("resolve".into()).spawn(move || {
            // This fails only if the data thread has ended.
            let _ = sender.send((node, lookup(&address)));
            notify();
        });
        if let Err(error) = started {
            let _ = self.sender.send((node, Err(error)));
            (self.notify)();
        }
    }

    /// The results since the last call.
    pub fn take(&mut self) -> Vec<Resolved> {
        let found: Vec<Resolved> = self.receiver.try_iter().collect();
        for (node, _) in &found {
            self.under_way.remove(node);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// Names that begin with `slow` are answered once this is true.
    static RELEASED: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

    fn lookup(address: &str) -> io::Result<Vec<SocketAddr>> {
        if address.starts_with("slow") {
            let released = RELEASED.0.lock().unwrap();
            drop(RELEASED.1.wait_while(released, |released| !*released).unwrap());
        }
        if address.starts_with("nowhere") {
            Err(io::ErrorKind::NotFound.into())
        } else {
            Ok(vec![([10, 0, 0, 1], 7).into()])
        }
    }

    #[test]
    fn a_lookup_that_hangs_delays_no_other() {
        let node = |number| NodeId::from_bytes([number; 16]).unwrap();
        let (notifier, notifications) = channel();
        let notifier = Mutex::new(notifier);
        let mut resolver = Resolver::new(lookup, Arc::new(move || notifier.lock().unwrap().send(()).unwrap()));
        resolver.ask(node(1), "slow:1");
        // Ignored while the node's first lookup is running.
        resolver.ask(node(1), "nowhere:1");
        resolver.ask(node(2), "quick:1");
        notifications.recv().unwrap();
        let found = resolver.take();
        assert_eq!((found.len(), found[0].0), (1, node(2)));
        assert!(resolver.is_under_way(node(1)) && !resolver.is_under_way(node(2)));
        resolver.ask(node(3), "nowhere:1");
        notifications.recv().unwrap();
        assert!(resolver.take().pop().unwrap().1.is_err());
        *RELEASED.0.lock().unwrap() = true;
        RELEASED.1.notify_all();
        notifications.recv().unwrap();
        let (of, found) = resolver.take().pop().unwrap();
        assert_eq!((of, found.unwrap()), (node(1), vec![([10, 0, 0, 1], 7).into()]));
        assert!(notifications.try_recv().is_err(), "three lookups");
    }
}
