//! [`Directories`]: which server of the pool to ask for a share next.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use holdfast_wire_transport::names;

/// More than a pool has servers.
const KNOWN_MAX: usize = 256;

pub(super) struct Directories {
    /// As `HOST:PORT`.
    configured: Vec<String>,
    /// In the order in which they are asked.
    known: VecDeque<SocketAddr>,
    /// How many have failed since the names were resolved.
    failures: usize,
    /// Another thread waits for the name server.
    resolving: Option<Receiver<Vec<SocketAddr>>>,
}

impl Directories {
    pub fn new(configured: Vec<String>) -> Directories {
        let known = configured.iter().filter_map(|address| address.parse().ok()).collect();
        Directories { configured, known, failures: 0, resolving: None }
    }

    pub fn next(&mut self) -> Option<SocketAddr> {
        match self.resolving.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => {}
            Some(resolved) => {
                (self.resolving, self.failures) = (None, 0);
                self.add(resolved.unwrap_or_default());
            }
            None if self.failures >= self.known.len() => self.resolve(),
            None => {}
        }
        self.known.front().copied()
    }

    /// A server has named all that it knows. The configured ones are added again if these fail.
    pub fn on_listed(&mut self, directories: Vec<SocketAddr>) {
        // One that is cut off from the storage nodes knows none.
        self.known.retain(|known| directories.is_empty() || directories.contains(known));
        self.add(directories);
    }

    pub fn on_moved(&mut self, directory: SocketAddr) {
        self.known.retain(|known| *known != directory);
        self.known.push_front(directory);
    }

    pub fn on_failed(&mut self, directory: SocketAddr) {
        self.failures += 1;
        self.known.retain(|known| *known != directory);
        self.known.push_back(directory);
    }

    fn add(&mut self, directories: Vec<SocketAddr>) {
        for directory in directories {
            if !self.known.contains(&directory) {
                self.known.push_front(directory);
            }
        }
        self.known.truncate(KNOWN_MAX);
    }

    fn resolve(&mut self) {
        let ((sender, resolved), configured) = (channel(), self.configured.clone());
        let resolve = move || sender.send(configured.iter().flat_map(|name| names::resolve(name)).flatten().collect());
        // Without a thread the answer is empty, and the next attempt tries again.
        let _ = std::thread::Builder::new().name("resolve".into()).spawn(resolve);
        self.resolving = Some(resolved);
    }
}
