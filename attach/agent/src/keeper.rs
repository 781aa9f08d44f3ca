//! The keeper: keeps the descriptors of FUSE devices open while no agent runs, so that a device outlives its agent.
//!
//! The kernel shuts down a FUSE file system when its last descriptor closes. A duplicate in the keeper preserves the
//! file system and its unanswered requests until the next agent takes the descriptor and asks the kernel to send them
//! again. The keeper reads no requests, has no knowledge of volumes, and does so little that it never needs to stop or
//! to be replaced. If it dies nevertheless, the agent starts another one and sends it the descriptors again. The
//! devices are lost only if both die at the same time.
//!
//! Invariants:
//! 1. A descriptor is handed out only after its owner's connection has closed, which happens when the last thread of
//!    the owner has ended: two processes never answer for one device.
//! 2. The keeper accepts connections only from root and, if an agent has started it, from processes of its own user.
//! 3. If an agent has started it, it exits once it has no descriptors and no connections.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use holdfast_attach_control::VOLUMES_MAX;
use holdfast_types::id::VolumeId;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType};

use crate::packet::{self, KEEPER_VERSION, KEEPER_VERSION_MIN, Reply, Request};
use crate::socket::with_owner_only_umask;

/// Enough for one agent, its successor, and processes that inspect the keeper.
const CONNECTIONS_MAX: usize = 8;
/// Interval between checks for descriptors whose file system has ended. The keeper does not poll for their error state:
/// a descriptor whose file system is not created yet has it too, so `poll` would return immediately each time.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a keeper waits for the agent that started it.
const IDLE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    #[error("another keeper is already running at {0}")]
    Running(PathBuf),
    #[error("cannot use {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error("waiting for connections failed")]
    Poll(#[source] io::Error),
}

/// The state of a keeper, as of its last turn; updated every few seconds.
#[derive(Clone, Copy, Debug)]
pub struct KeeperView {
    pub at: Instant,
    pub devices: usize,
    /// The number of `devices` that an agent serves.
    pub served: usize,
}

/// Where the keeper publishes its state; `None` until it listens.
pub type PublishedKeeperView = Mutex<Option<KeeperView>>;

struct Entry {
    /// The FUSE descriptor, and that of the memory with unanswered requests if the device has one.
    descriptors: Vec<OwnedFd>,
    note: serde_json::Value,
    /// The connection of the process that serves the device; `None` once that has closed.
    owner: Option<u64>,
}

pub struct Keeper {
    /// The descriptors; at most one per volume.
    entries: BTreeMap<VolumeId, Entry>,
    connections: BTreeMap<u64, OwnedFd>,
    connection_next: u64,
    listener: OwnedFd,
    path: PathBuf,
    /// When there was last a descriptor or a connection.
    idle_since: Instant,
    /// The user that may connect besides root. `None` for an externally managed keeper, since other users' processes
    /// may share its user.
    allowed_user: Option<u32>,
    /// Locked as long as the keeper runs.
    _lock: File,
}

impl Keeper {
    /// Runs forever, or with `until_idle` until there are no descriptors and no connections.
    ///
    /// # Errors
    /// Another keeper is running, or the socket cannot be used.
    pub fn run(path: &Path, until_idle: bool, published: &PublishedKeeperView) -> Result<(), KeeperError> {
        crate::sys::raise_descriptor_limit();
        let mut keeper = Keeper::bind(path)?;
        keeper.allowed_user = until_idle.then(|| rustix::process::geteuid().as_raw());
        keeper.serve(until_idle, published)
    }

    fn bind(path: &Path) -> Result<Keeper, KeeperError> {
        let failed = |source: io::Error| KeeperError::Io { path: path.to_owned(), source };
        let lock_path = path.with_extension("lock");
        let lock_failed = |source: io::Error| KeeperError::Io { path: lock_path.clone(), source };
        let lock = open_lock(&lock_path).map_err(lock_failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(KeeperError::Running(path.to_owned())),
            Err(fs::TryLockError::Error(source)) => return Err(lock_failed(source)),
        }
        // The lock was free, so the process that bound the socket is dead.
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let bind = || -> io::Result<OwnedFd> {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let listener = rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
            let address = SocketAddrUnix::new(path)?;
            with_owner_only_umask(|| rustix::net::bind(&listener, &address))?;
            rustix::net::listen(&listener, CONNECTIONS_MAX as i32)?;
            Ok(listener)
        };
        Ok(Keeper {
            entries: BTreeMap::new(),
            connections: BTreeMap::new(),
            connection_next: 0,
            listener: bind().map_err(failed)?,
            path: path.to_owned(),
            idle_since: Instant::now(),
            allowed_user: None,
            _lock: lock,
        })
    }

    fn view(&self) -> KeeperView {
        let served = self.entries.values().filter(|entry| entry.owner.is_some()).count();
        KeeperView { at: Instant::now(), devices: self.entries.len(), served }
    }

    fn serve(mut self, until_idle: bool, published: &PublishedKeeperView) -> Result<(), KeeperError> {
        loop {
            *published.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.view());
            self.turn(POLL_INTERVAL)?;
            if !self.entries.is_empty() || !self.connections.is_empty() {
                self.idle_since = Instant::now();
            } else if until_idle && self.idle_since.elapsed() >= IDLE_MAX {
                let _ = fs::remove_file(&self.path);
                return Ok(());
            }
        }
    }

    /// Waits for events, at most for `wait`, and handles them.
    fn turn(&mut self, wait: Duration) -> Result<(), KeeperError> {
        let (listener, serials) = self.wait(wait).map_err(KeeperError::Poll)?;
        // Closed connections are processed first, so that no requester gets `Busy` for a descriptor whose owner has
        // disconnected.
        for serial in serials {
            self.serve_connection(serial);
        }
        if listener {
            self.accept();
        }
        self.forget_ended();
        Ok(())
    }

    fn wait(&self, wait: Duration) -> io::Result<(bool, Vec<u64>)> {
        let mut watched = vec![PollFd::new(&self.listener, PollFlags::IN)];
        watched.extend(self.connections.values().map(|connection| PollFd::new(connection, PollFlags::IN)));
        let wait = Timespec { tv_sec: wait.as_secs() as i64, tv_nsec: i64::from(wait.subsec_nanos()) };
        match rustix::event::poll(&mut watched, Some(&wait)) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => return Ok((false, Vec::new())),
            Err(error) => return Err(error.into()),
        }
        let ready = |watched: &PollFd<'_>| !watched.revents().is_empty();
        let serials = self.connections.keys().zip(&watched[1..]).filter(|(_, fd)| ready(fd)).map(|(serial, _)| *serial);
        Ok((ready(&watched[0]), serials.collect()))
    }

    fn accept(&mut self) {
        while let Ok(connection) =
            rustix::net::accept_with(&self.listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)
        {
            let known = packet::peer_user(&connection).is_ok_and(|user| user == 0 || self.allowed_user == Some(user));
            if !known || self.connections.len() >= CONNECTIONS_MAX {
                continue;
            }
            self.connection_next += 1;
            self.connections.insert(self.connection_next, connection);
        }
    }

    /// Answers the requests that arrived on the connection, or closes it after an error.
    fn serve_connection(&mut self, serial: u64) {
        while let Some(connection) = self.connections.get(&serial) {
            match packet::receive::<Request>(connection, RecvFlags::DONTWAIT) {
                Ok(Some((request, descriptors))) => {
                    let (reply, taken) = self.answer(serial, request, descriptors);
                    let taken = taken.and_then(|id| self.entries.get(&id)).into_iter();
                    let descriptors: Vec<_> = taken.flat_map(|entry| &entry.descriptors).map(AsFd::as_fd).collect();
                    let connection = self.connections.get(&serial).expect("the connection was just used");
                    if packet::send(connection, &reply, &descriptors, SendFlags::DONTWAIT).is_err() {
                        return self.close(serial);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(None) | Err(_) => return self.close(serial),
            }
        }
    }

    fn close(&mut self, serial: u64) {
        self.connections.remove(&serial);
        for entry in self.entries.values_mut().filter(|entry| entry.owner == Some(serial)) {
            entry.owner = None;
        }
    }

    /// Returns the reply, and the volume whose descriptors are sent with it.
    fn answer(&mut self, serial: u64, request: Request, descriptors: Vec<OwnedFd>) -> (Reply, Option<VolumeId>) {
        let refused = |message: String| (Reply::Refused { message }, None);
        let version = request.version();
        if !(KEEPER_VERSION_MIN..=KEEPER_VERSION).contains(&version) {
            return refused(format!(
                "unsupported version {version}, expected {KEEPER_VERSION_MIN} to {KEEPER_VERSION}"
            ));
        }
        match request {
            Request::Put { .. } if descriptors.is_empty() => refused("the request has no descriptor attached".into()),
            Request::Put { volume, note, .. } => {
                match self.entries.get(&volume) {
                    Some(entry) if entry.owner != Some(serial) => return (Reply::Busy, None),
                    None if self.entries.len() >= VOLUMES_MAX => {
                        return refused(format!("the keeper has the maximum of {VOLUMES_MAX} devices already"));
                    }
                    _ => {}
                }
                self.entries.insert(volume, Entry { descriptors, note, owner: Some(serial) });
                (Reply::Done, None)
            }
            Request::Take { .. } => {
                let others = self.entries.values().any(|entry| entry.owner != Some(serial));
                match self.entries.iter_mut().find(|(_, entry)| entry.owner.is_none()) {
                    // An agent that does not know the second descriptor would lose requests.
                    Some((volume, entry)) if entry.descriptors.len() > 1 && version < 2 => {
                        refused(format!("the device of volume {volume} needs a later version of the agent"))
                    }
                    Some((volume, entry)) => {
                        entry.owner = Some(serial);
                        (Reply::Taken { volume: *volume, note: entry.note.clone() }, Some(*volume))
                    }
                    None if others => (Reply::Busy, None),
                    None => (Reply::Nothing, None),
                }
            }
            Request::Drop { volume, .. } => match self.entries.get(&volume) {
                Some(entry) if entry.owner != Some(serial) => (Reply::Busy, None),
                _ => {
                    self.entries.remove(&volume);
                    (Reply::Done, None)
                }
            },
        }
    }

    /// Closes descriptors without an owner whose file system has ended.
    fn forget_ended(&mut self) {
        self.entries.retain(|_, entry| {
            let mut watched = [PollFd::new(&entry.descriptors[0], PollFlags::empty())];
            let now = Timespec { tv_sec: 0, tv_nsec: 0 };
            let ended =
                rustix::event::poll(&mut watched, Some(&now)).is_ok() && watched[0].revents().contains(PollFlags::ERR);
            entry.owner.is_some() || !ended
        });
    }
}

/// Replaces a lock file that a keeper of another user left in a directory that belongs to this user now. That keeper
/// has exited, since its successor starts only after its end.
fn open_lock(path: &Path) -> io::Result<File> {
    let open = || OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            fs::remove_file(path)?;
            open()
        }
        opened => opened,
    }
}

#[cfg(test)]
mod tests;
