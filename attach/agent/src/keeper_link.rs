//! The agent's connection to the keeper. The agent starts a keeper if none runs and none is managed externally, sends
//! it every device, and asks it once for the devices that an earlier agent left.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use holdfast_attach_handover::KeeperState;
use holdfast_types::id::VolumeId;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType};

use crate::config::KeeperConfig;
use crate::packet::{self, DESCRIPTORS_MAX, KEEPER_VERSION, KEEPER_VERSION_MIN, Reply, Request};

/// A keeper answers within microseconds. One that does not is stopped, and must not block the agent.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How long a keeper that was just started may take to listen.
const START_WITHIN: Duration = Duration::from_secs(5);
/// How long the previous agent's last thread may take to end after it was killed.
const OWNER_EXIT_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
pub enum KeeperLinkError {
    #[error("the keeper at {0} did not start to listen in time")]
    Start(PathBuf),
    #[error("cannot start the keeper")]
    Spawn(#[source] io::Error),
    #[error("cannot connect to the keeper at {path}")]
    Connect { path: PathBuf, source: io::Error },
    #[error("cannot watch the connection to the keeper")]
    Watch(#[source] io::Error),
    #[error("the keeper at {path} does not answer")]
    Io { path: PathBuf, source: io::Error },
    #[error("the keeper refused the request: {0}")]
    Refused(String),
    #[error("another process still serves this agent's devices")]
    Busy,
    #[error(
        "the keeper has an earlier version and cannot keep unanswered requests, which the kernel of this host needs; \
         restart it while no volume is attached"
    )]
    Old,
}

/// A device that an earlier agent served.
pub(crate) struct LeftDevice {
    pub volume: VolumeId,
    pub note: serde_json::Value,
    pub fuse: OwnedFd,
    /// The memory with unanswered requests; `None` if the kernel sends them again.
    pub requests: Option<OwnedFd>,
}

pub(crate) struct KeeperLink {
    config: KeeperConfig,
    socket: Option<OwnedFd>,
    /// The version that the connected keeper is known to support.
    version: u32,
    /// The keeper that this process has started, to be waited for when it exits.
    child: Option<Child>,
    /// Decides what follows from the events of the connection. It is connected exactly while there is a `socket`.
    pub state: KeeperState,
}

impl KeeperLink {
    pub fn new(config: KeeperConfig) -> KeeperLink {
        let state = KeeperState::new(config.program.is_none());
        KeeperLink { config, socket: None, version: KEEPER_VERSION_MIN, child: None, state }
    }

    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.socket.as_ref().map(AsFd::as_fd)
    }

    /// Takes everything that an earlier agent left with a keeper. If there may be something (`expects_any`), this waits
    /// for an externally managed keeper: without it, a device that waits for this agent cannot be distinguished from a
    /// dead one.
    ///
    /// # Errors
    /// A keeper runs, or should run, and cannot be asked: the caller must not touch any device then.
    pub fn take_left(&mut self, expects_any: bool) -> Result<Vec<LeftDevice>, KeeperLinkError> {
        let until = Instant::now() + START_WITHIN;
        loop {
            match self.connect() {
                Ok(socket) => {
                    self.connected(socket);
                    break;
                }
                Err(error) if is_not_listening(&error) && self.config.program.is_none() && expects_any => {
                    if Instant::now() >= until {
                        return Err(KeeperLinkError::Start(self.config.socket.clone()));
                    }
                    std::thread::sleep(POLL_INTERVAL);
                }
                Err(error) if is_not_listening(&error) => {
                    self.state.on_absent();
                    return Ok(Vec::new());
                }
                Err(source) => return Err(self.unreachable(source)),
            }
        }
        let until = Instant::now() + OWNER_EXIT_WITHIN;
        let (mut all, mut version) = (Vec::new(), KEEPER_VERSION);
        loop {
            let (reply, descriptors) = self.call(&Request::Take { version }, &[])?;
            let mut descriptors = descriptors.into_iter();
            match (reply, descriptors.next()) {
                (Reply::Taken { volume, note }, Some(fuse)) => {
                    all.push(LeftDevice { volume, note, fuse, requests: descriptors.next() });
                }
                (Reply::Nothing, _) => break,
                (Reply::Busy, _) if Instant::now() < until => std::thread::sleep(POLL_INTERVAL),
                // A keeper of an earlier version.
                (Reply::Refused { .. }, _) if version > KEEPER_VERSION_MIN && all.is_empty() => {
                    version = KEEPER_VERSION_MIN;
                }
                (reply, _) => return Err(refusal(reply)),
            }
        }
        self.version = version;
        Ok(all)
    }

    /// Starts a keeper if none runs; returns true if there is a new connection. An externally managed one is tried
    /// once.
    pub fn ensure(&mut self) -> Result<bool, KeeperLinkError> {
        if self.socket.is_some() {
            return Ok(false);
        }
        let Some(program) = self.config.program.clone() else {
            return match self.connect() {
                Ok(socket) => {
                    self.connected(socket);
                    Ok(true)
                }
                Err(source) => Err(self.unreachable(source)),
            };
        };
        let until = Instant::now() + START_WITHIN;
        loop {
            if let Ok(socket) = self.connect() {
                self.connected(socket);
                return Ok(true);
            }
            // A keeper that is just exiting keeps its lock a moment longer; another one is started after that.
            if self.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None))) {
                self.child = Some(self.spawn(&program).map_err(KeeperLinkError::Spawn)?);
            }
            if Instant::now() >= until {
                return Err(KeeperLinkError::Start(self.config.socket.clone()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends the descriptors of a device: the FUSE descriptor and, if the device has one, the memory with its unanswered
    /// requests.
    pub fn put(
        &mut self,
        volume: VolumeId,
        note: serde_json::Value,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), KeeperLinkError> {
        let version = if descriptors.len() < DESCRIPTORS_MAX { KEEPER_VERSION_MIN } else { KEEPER_VERSION };
        if version > self.version {
            self.require_version(version, volume)?;
        }
        match self.call(&Request::Put { version, volume, note }, descriptors)? {
            (Reply::Done, _) => Ok(()),
            (reply, _) => Err(refusal(reply)),
        }
    }

    /// Checks that the keeper supports the version: an earlier one would close the connection because of a second
    /// descriptor. It has no device of this volume from this connection, so the request changes nothing.
    fn require_version(&mut self, version: u32, volume: VolumeId) -> Result<(), KeeperLinkError> {
        match self.call(&Request::Drop { version, volume }, &[])? {
            (Reply::Refused { .. }, _) => Err(KeeperLinkError::Old),
            _ => {
                self.version = version;
                Ok(())
            }
        }
    }

    /// Has the keeper close its duplicates of the descriptors, now or once it answers again. Without a connection there is
    /// nothing to do, since the next keeper never receives this device.
    pub fn drop_entry(&mut self, volume: VolumeId) -> Result<(), KeeperLinkError> {
        if !self.state.on_device_closed(volume) {
            return Ok(());
        }
        match self.call(&Request::Drop { version: KEEPER_VERSION_MIN, volume }, &[])? {
            (Reply::Done, _) => Ok(()),
            (reply, _) => Err(refusal(reply)),
        }
    }

    /// Stops the keeper that this process has started, when it has no devices: it would only wait for another agent. To
    /// be called while this agent's lock still keeps the next one from starting.
    pub fn shut_down(&mut self) {
        if let Some(mut keeper) = self.child.take()
            && let Err(error) = keeper.kill().and_then(|()| keeper.wait())
        {
            tracing::warn!(%error, "failed to stop the idle keeper; it exits after its own timeout");
        }
    }

    /// Called after an event of the socket.
    pub fn on_ready(&mut self) {
        // The end of the connection may follow a late answer in the same event.
        while let Some(socket) = &self.socket {
            match packet::receive::<Reply>(socket, RecvFlags::DONTWAIT) {
                Err(error) if is_unanswered(&error) => return,
                Ok(Some(_)) if self.state.is_late() => self.on_late_answer(),
                // Every other request waits for its reply, so anything else means that the connection has ended.
                Ok(_) | Err(_) => self.disconnect(),
            }
        }
    }

    fn on_late_answer(&mut self) {
        for volume in self.state.on_late_answer() {
            if let Err(error) = self.drop_entry(volume) {
                tracing::warn!(%volume, %error, "the keeper failed to release a device");
            }
        }
    }

    /// The only way to lose the connection.
    fn disconnect(&mut self) {
        tracing::warn!("lost the connection to the keeper");
        self.socket = None;
        self.state.on_lost();
    }

    fn connected(&mut self, socket: OwnedFd) {
        self.socket = Some(socket);
        self.state.on_connected();
        self.version = KEEPER_VERSION_MIN;
    }

    fn connect(&self) -> io::Result<OwnedFd> {
        let path = &self.config.socket;
        // An externally managed keeper runs as the owner of the directory.
        let directory = path.parent().filter(|_| self.config.program.is_none());
        let keeper = directory.map(std::fs::metadata).transpose()?.map(|directory| directory.uid());
        connect(path, keeper)
    }

    fn spawn(&self, program: &Path) -> io::Result<Child> {
        let mut command = Command::new(program);
        command.arg("keeper").arg("--until-idle").arg("--socket").arg(&self.config.socket);
        command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).spawn()
    }

    fn unreachable(&self, source: io::Error) -> KeeperLinkError {
        KeeperLinkError::Connect { path: self.config.socket.clone(), source }
    }

    fn call(
        &mut self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(Reply, Vec<OwnedFd>), KeeperLinkError> {
        self.exchange(request, descriptors)
            .map_err(|source| KeeperLinkError::Io { path: self.config.socket.clone(), source })
    }

    fn exchange(&mut self, request: &Request, descriptors: &[BorrowedFd<'_>]) -> io::Result<(Reply, Vec<OwnedFd>)> {
        let ended = || io::Error::from(io::ErrorKind::NotConnected);
        let socket = self.socket.as_ref().ok_or_else(ended)?;
        if self.state.is_late() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if let Err(error) = packet::send(socket, request, descriptors, SendFlags::empty()) {
            self.disconnect();
            return Err(error);
        }
        let answer = packet::receive::<Reply>(socket, RecvFlags::empty()).and_then(|answer| answer.ok_or_else(ended));
        match &answer {
            Ok(_) => {}
            Err(error) if is_unanswered(error) => self.state.on_unanswered(),
            Err(_) => self.disconnect(),
        }
        answer
    }
}

/// Whether the error only means that no answer has arrived yet.
fn is_unanswered(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn refusal(reply: Reply) -> KeeperLinkError {
    match reply {
        Reply::Busy => KeeperLinkError::Busy,
        Reply::Refused { message } => KeeperLinkError::Refused(message),
        reply => KeeperLinkError::Refused(format!("unexpected reply {reply:?}")),
    }
}

/// Whether the error means that no process listens at the socket.
fn is_not_listening(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Connects to a keeper that runs as this process's user, or as `other`.
fn connect(path: &Path, other: Option<u32>) -> io::Result<OwnedFd> {
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    for timeout in [Timeout::Recv, Timeout::Send] {
        set_socket_timeout(&socket, timeout, Some(ANSWER_WITHIN))?;
    }
    rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    let user = packet::peer_user(&socket)?;
    if user != rustix::process::geteuid().as_raw() && other != Some(user) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(socket)
}

#[cfg(test)]
mod tests;
