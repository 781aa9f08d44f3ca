//! The process that writes the notifications which may block in the kernel, and the agent's side of it.
//!
//! The kernel first waits for the requests about those pages or that directory, and no signal ends that wait. A thread of
//! the agent in it would keep a killed agent from ending, and so its successor from answering the requests.
//!
//! Each packet to the process is a number of 8 bytes and a notification. The process returns the number when it is written.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_attach_fuse::tree::Answer;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use crate::sys;

/// More than a notification about the longest name has.
const PACKET_BYTES_MAX: usize = 512;
/// The most threads of the process. Each notification that blocks takes one.
const THREADS_MAX: usize = 256;

static THREADS: AtomicUsize = AtomicUsize::new(1);
static BUSY_THREADS: AtomicUsize = AtomicUsize::new(0);

pub(super) struct Notifier {
    token: Token,
    /// The process is started when it is needed first, and ends when this is closed.
    socket: Option<OwnedFd>,
    /// The packets that are not finished, by the client's numbers.
    packets: BTreeMap<u64, Vec<u8>>,
    unsent: VecDeque<u64>,
    /// A process that has failed is not started again before this time.
    retry_at: Duration,
}

impl Notifier {
    pub fn new(token: Token) -> Notifier {
        Notifier { token, socket: None, packets: BTreeMap::new(), unsent: VecDeque::new(), retry_at: Duration::ZERO }
    }

    pub fn add(&mut self, number: u64, notification: &Answer) {
        let encoded = notification.encode_notification();
        self.packets.insert(number, [&number.to_le_bytes(), &encoded.header[..], &encoded.data[..]].concat());
        self.unsent.push_back(number);
    }

    /// Returns the number of a notification that is written. It has to be called again then.
    pub fn advance(&mut self, now: Duration, fuse: &OwnedFd, registry: &Registry) -> Option<u64> {
        if self.packets.is_empty() || now < self.retry_at {
            return None;
        }
        match self.exchange(fuse, registry) {
            Ok(number) => {
                self.packets.remove(&number);
                return Some(number);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                tracing::error!(%error, "the process that drops cached pages and names has failed; calls wait for the next one");
                self.socket = None;
                self.unsent = self.packets.keys().copied().collect();
                self.retry_at = now + Duration::from_secs(1);
            }
        }
        None
    }

    fn exchange(&mut self, fuse: &OwnedFd, registry: &Registry) -> io::Result<u64> {
        let socket: &OwnedFd = match &mut self.socket {
            Some(socket) => socket,
            socket => socket.insert(start_process(fuse, registry, self.token)?),
        };
        while let Some(number) = self.unsent.front() {
            match rustix::io::write(socket, &self.packets[number]) {
                // The next number that returns makes room.
                Err(Errno::AGAIN) => break,
                result => result?,
            };
            self.unsent.pop_front();
        }
        let mut number = [0; 8];
        if rustix::io::read(socket, &mut number)? < number.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(u64::from_le_bytes(number))
    }
}

/// The work of each thread of the process. Its standard input is the socket, and its standard output the FUSE descriptor.
///
/// # Errors
/// It was not started by an agent.
pub fn write_notifications() -> io::Result<()> {
    let mut packet = [0; PACKET_BYTES_MAX];
    loop {
        let length = rustix::io::retry_on_intr(|| rustix::io::read(io::stdin(), &mut packet)).unwrap_or(0);
        let Some((number, notification)) = packet[..length].split_at_checked(8) else { return Ok(()) };
        let busy_threads = BUSY_THREADS.fetch_add(1, Ordering::SeqCst) + 1;
        if busy_threads >= THREADS.load(Ordering::SeqCst) && busy_threads < THREADS_MAX {
            THREADS.fetch_add(1, Ordering::SeqCst);
            // The agent sends everything again to the next process.
            std::thread::Builder::new().spawn(|| write_notifications().inspect_err(|_| std::process::exit(1)))?;
        }
        // See `Answer::GrowFile`.
        let stated_bytes = notification.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize);
        let missing_bytes = stated_bytes.saturating_sub(notification.len());
        match sys::write_with_unreadable_end(io::stdout(), notification, missing_bytes) {
            Err(Errno::FAULT) if missing_bytes > 0 => {}
            // The kernel does not have the file, or the share is unmounted.
            Ok(()) | Err(Errno::NOENT | Errno::NODEV | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
        BUSY_THREADS.fetch_sub(1, Ordering::SeqCst);
        rustix::io::write(io::stdin(), number)?;
    }
}

fn start_process(fuse: &OwnedFd, registry: &Registry, token: Token) -> io::Result<OwnedFd> {
    let (socket, theirs) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    registry.register(&mut SourceFd(&socket.as_raw_fd()), token, Interest::READABLE)?;
    // This path also leads to a program whose file an update has replaced.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast").args(["serve", "drop-pages"]).stdin(theirs).stdout(fuse.try_clone()?);
    let mut process = command.spawn()?;
    std::thread::Builder::new().name("notifier".into()).spawn(move || process.wait())?;
    Ok(socket)
}
