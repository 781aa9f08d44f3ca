//! [`Share`]: the task that keeps the process of one share running for as long as this server holds it.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::ops::{Range, RangeInclusive};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use holdfast_daemon_standby::Assignment;
use holdfast_reasons::Reason;
use holdfast_share_server::{Order, Status};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use crate::agent::remove_mount;
use crate::messages::{Fault, Report, Request, line};
use crate::server::{Call, Fsck, FsckMode, Mailbox, Server};

/// One for each volume that an agent can have.
const PORTS: RangeInclusive<u16> = 7800..=8823;

/// The pause after a failure doubles from the first to the second. A process that was killed is started again at once.
const PAUSES: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(15);

/// How long a process gets to unmount its file system before its device is removed.
pub(crate) const UNMOUNTED_WITHIN: Duration = Duration::from_secs(1);

/// Orders that wait for the process, and as many that it has got. Together those fit into its socket.
const ORDERS_MAX: usize = 32;
/// A process that has run for this long has its earlier failures forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// More deaths than these in a row are a failure.
const DEATHS_MAX: u32 = 8;
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A process hangs if it neither answers nor uses its device for this many intervals.
const SILENT_INTERVALS_MAX: u32 = 4;

pub(crate) struct Share {
    server: Arc<Server>,
    id: VolumeId,
    volume: Assignment,
    pause: Duration,
    deaths: u32,
    fsck: watch::Sender<Fsck>,
    /// The present process was started for this check or repair, and has not ended it.
    running_fsck: Option<FsckMode>,
}

/// Whether the process works.
#[derive(Default)]
struct Probe {
    /// Before its first answer, a process may check its file system for a long time.
    has_answered: bool,
    silent_intervals: u32,
    device_requests: Option<u64>,
}

/// Why the process has to start again.
enum End {
    Killed,
    Hangs,
    /// The epoch has ended, or the server does not hold the volume.
    Deposed,
    FsckRequested,
    /// A tool has reached its time limit while the disks are full. No other server would do better.
    WaitsForSpace,
    Failed(Fault, String),
}

impl Share {
    pub fn new(server: Arc<Server>, id: VolumeId, volume: Assignment) -> Share {
        Share { server, id, volume, pause: PAUSES.start, deaths: 0, fsck: watch::Sender::default(), running_fsck: None }
    }

    pub async fn run(mut self) {
        let (sender, mut calls) = mpsc::channel(ORDERS_MAX);
        self.server.shares().insert(self.id, Mailbox { calls: sender, fsck: self.fsck.clone() });
        while let Some(volume) = self.present() {
            let started = Instant::now();
            let end = self.run_process(&volume, &mut calls).await;
            if started.elapsed() >= STABLE_AFTER {
                self.pause = PAUSES.start;
                self.deaths = 0;
            }
            match end.unwrap_or_else(|error| End::Failed(Fault::Other, format!("{error:#}"))) {
                End::Killed if self.deaths >= DEATHS_MAX => {
                    let cause = "its process dies again and again; the server may lack memory";
                    self.on_failure(&volume, Fault::Other, cause).await;
                }
                End::Killed => {
                    self.deaths += 1;
                    tracing::info!(share = volume.name, "the process of a share has ended; starting another");
                }
                End::Hangs => {
                    // A quick restart would clear the failure before the storage nodes have moved the share.
                    if self.server.standby.view().borrow().servers.len() > 1 {
                        self.pause = PAUSES.end;
                    }
                    self.on_failure(&volume, Fault::Other, "its process or its device does not answer").await;
                }
                End::Deposed => tracing::info!(share = volume.name, epoch = volume.epoch, "stopped serving a share"),
                End::FsckRequested => {
                    tracing::info!(share = volume.name, "stopped serving a share for its check or repair")
                }
                End::WaitsForSpace => {
                    tracing::warn!(share = volume.name, "the mount of a share waits for space; starting it again");
                    tokio::time::sleep(PAUSES.start).await;
                }
                End::Failed(fault, message) => self.on_failure(&volume, fault, &message).await,
            }
        }
        self.server.shares().remove(&self.id);
        self.server.directory.listing().own.remove(&self.id.as_u128());
        self.server.agent.release(self.id).await;
        remove_mount(&self.server.config.dir, self.id).await;
    }

    fn present(&mut self) -> Option<v1::PoolVolume> {
        self.volume.borrow_and_update().clone()
    }

    async fn run_process(&mut self, volume: &v1::PoolVolume, calls: &mut mpsc::Receiver<Call>) -> Result<End> {
        self.running_fsck = self.fsck.borrow().requested();
        if self.running_fsck.is_some() {
            // Otherwise the storage nodes might move the share meanwhile.
            self.server.standby.set_failure(self.id, None);
        }
        let key = self.server.config.keys.unwrap_field(&volume.wrapped_key).await.context("unwrap its key")?;
        self.server.agent.attach(self.id, volume, key).await.context("attach its volume")?;
        let (mut process, socket) = self.spawn(volume)?;
        let mut end = self.converse(volume, socket, calls).await;
        if matches!(end, End::Failed(Fault::Other, _))
            && self.server.agent.volume(self.id).await.is_some_and(|device| device.waits_for_space)
        {
            end = End::WaitsForSpace;
        }
        // This fails only if the process has ended.
        let _ = process.start_kill();
        while tokio::time::timeout(UNMOUNTED_WITHIN, process.wait()).await.is_err() {
            self.server.agent.release(self.id).await;
        }
        Ok(end)
    }

    fn spawn(&self, volume: &v1::PoolVolume) -> Result<(Child, UnixStream)> {
        let config = &self.server.config;
        let listener = PORTS.into_iter().find_map(|port| TcpListener::bind((config.listen.ip(), port)).ok());
        let listener = listener.with_context(|| format!("none of the ports {PORTS:?} is free"))?;
        self.server.directory.listing().own.insert(self.id.as_u128(), Ok(listener.local_addr()?.port()));
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
        command.args(["serve", "share-files", "--volume", &self.id.to_string(), "--name", &volume.name]);
        command.arg("--dir").arg(&config.dir).arg("--pki").arg(&config.pki);
        command.args(self.running_fsck.map(|mode| if mode == FsckMode::Check { "--check" } else { "--repair" }));
        command.arg(format!("--bytes-per-inode={}", volume.bytes_per_inode));
        command.stdin(OwnedFd::from(listener)).stdout(OwnedFd::from(theirs));
        Ok((command.spawn().context("start its process")?, UnixStream::from_std(ours)?))
    }

    /// Passes orders to the process until it has ended, or has to.
    async fn converse(&mut self, volume: &v1::PoolVolume, socket: UnixStream, calls: &mut mpsc::Receiver<Call>) -> End {
        let (reading, mut writing) = socket.into_split();
        let mut reports = BufReader::new(reading).lines();
        let mut sent_state = None;
        // The answer to the first order shows that the share is served.
        let mut waiting: VecDeque<Option<oneshot::Sender<Status>>> = [None].into();
        let mut request = Some(Request::Order(Order::Report));
        let (mut probe, mut probes) = (Probe::default(), tokio::time::interval(PROBE_INTERVAL));
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.volume.mark_changed();
        loop {
            if let Some(request) = request.take() {
                // If this fails, the next report says why.
                let _ = writing.write_all(&line(&request)).await;
            }
            tokio::select! {
                _ = self.volume.changed() => match self.present().filter(|present| present.epoch == volume.epoch) {
                    None => return End::Deposed,
                    Some(v1::PoolVolume { size_bytes, disks_full, .. }) => {
                        if sent_state != Some((size_bytes, disks_full)) {
                            sent_state = Some((size_bytes, disks_full));
                            request = Some(Request::Volume { size_bytes, are_disks_full: disks_full });
                        }
                    }
                },
                Some((order, answer)) = calls.recv(), if waiting.len() < ORDERS_MAX => {
                    // A caller that has given up may have sent the opposite order since.
                    if !answer.is_closed() {
                        waiting.push_back(Some(answer));
                        request = Some(Request::Order(order));
                    }
                }
                () = requested(&self.fsck), if self.running_fsck.is_none() => return End::FsckRequested,
                _ = probes.tick(), if probe.has_answered => {
                    if waiting.is_empty() {
                        waiting.push_back(None);
                        request = Some(Request::Order(Order::Report));
                    } else if self.hangs(&mut probe).await {
                        return End::Hangs;
                    }
                }
                report = reports.next_line() => match parse(report) {
                    Some(Report::Status(status)) => {
                        if let Some(answer) = waiting.pop_front().flatten() {
                            let _ = answer.send(status);
                        }
                        probe.silent_intervals = 0;
                        if !std::mem::replace(&mut probe.has_answered, true) {
                            self.on_served(volume);
                        }
                    }
                    Some(Report::Examined(report)) => self.maybe_end_fsck(Ok(report)),
                    Some(Report::Failed { message, fault }) => return End::Failed(fault, message),
                    None => return End::Killed,
                },
            }
        }
    }

    /// Call this after each interval in which an answer was due. A volume with a rate limit may be slow without hanging,
    /// and one on full disks would wait on every server.
    async fn hangs(&self, probe: &mut Probe) -> bool {
        let device = self.server.agent.volume(self.id).await;
        let requests = device.as_ref().map(|device| device.requests);
        let is_working = requests > probe.device_requests || device.is_some_and(|device| device.waits_for_space);
        probe.silent_intervals = if is_working { 0 } else { probe.silent_intervals + 1 };
        probe.device_requests = requests.or(probe.device_requests);
        probe.silent_intervals >= SILENT_INTERVALS_MAX
    }

    fn on_served(&self, volume: &v1::PoolVolume) {
        tracing::info!(share = volume.name, epoch = volume.epoch, "serving a share");
        self.server.standby.set_failure(self.id, None);
    }

    fn maybe_end_fsck(&mut self, outcome: Result<String, String>) {
        if let Some(mode) = self.running_fsck.take() {
            self.fsck.send_replace(Fsck::Ended(mode, outcome));
        }
    }

    /// Reports the failure, and waits before the next attempt.
    async fn on_failure(&mut self, volume: &v1::PoolVolume, fault: Fault, cause: &str) {
        self.maybe_end_fsck(Err(cause.to_owned()));
        let (reason, action) = match fault {
            Fault::Unsuitable => (Reason::UnsuitableFileSystem, String::new()),
            Fault::Damaged => (Reason::ServerFailed, format!("run `holdfast share repair {}`", volume.name)),
            Fault::Other => (Reason::ServerFailed, String::new()),
        };
        // Hosts and the events of pods show only the message.
        let cause = if action.is_empty() { format!("{cause:.500}") } else { format!("{action}, because {cause:.400}") };
        tracing::error!(share = volume.name, cause, "cannot serve a share; trying again");
        let message = format!("its server at {} has failed: {cause}", self.server.config.listen);
        self.server.directory.listing().own.insert(self.id.as_u128(), Err(format!("{reason}: {cause}")));
        let failure = v1::Reason { code: reason.code().into(), message, action, ..v1::Reason::default() };
        self.server.standby.set_failure(self.id, Some(failure));
        let has_ended = self.volume.wait_for(|present| present.as_ref().is_none_or(|it| it.epoch != volume.epoch));
        tokio::select! {
            _ = tokio::time::timeout(self.pause, has_ended) => {}
            () = requested(&self.fsck) => {}
        }
        self.pause = PAUSES.end.min(2 * self.pause);
    }
}

async fn requested(fsck: &watch::Sender<Fsck>) {
    // This fails only without a sender.
    let _ = fsck.subscribe().wait_for(|fsck| fsck.requested().is_some()).await;
}

/// `None`: the process has ended.
fn parse(line: std::io::Result<Option<String>>) -> Option<Report> {
    serde_json::from_str(&line.ok()??).ok()
}
