//! The process that drops the kernel's pages of a share's files, and the agent's side of it.
//!
//! The kernel waits for the reads of those pages first, and no signal ends that wait. A thread of the agent in it would
//! keep a killed agent from ending, and so its successor from answering the reads.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::file::Node;
use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use rustix::io::Errno;

/// It sends one node at a time, and gets one byte for it.
pub(super) struct PageDropper {
    token: Token,
    /// The process is started when it is needed first, and ends when this is closed.
    socket: Option<UnixStream>,
    /// The files with the client's number for each.
    queue: VecDeque<(u64, Node)>,
    is_first_sent: bool,
    /// A process that has failed is not started again before this time.
    retry_at: Duration,
}

impl PageDropper {
    pub fn new(token: Token) -> PageDropper {
        PageDropper { token, socket: None, queue: VecDeque::new(), is_first_sent: false, retry_at: Duration::ZERO }
    }

    pub fn add(&mut self, drops: Vec<(u64, Node)>) {
        self.queue.extend(drops);
    }

    /// Returns the number of a file whose pages are dropped. It has to be called again then.
    pub fn advance(&mut self, now: Duration, fuse: &OwnedFd, registry: &Registry) -> Option<u64> {
        let (number, node) = *self.queue.front().filter(|_| now >= self.retry_at)?;
        match self.exchange(node, fuse, registry) {
            Ok(()) => {
                self.queue.pop_front();
                self.is_first_sent = false;
                return Some(number);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                tracing::error!(%error, "the process that drops cached pages has failed; locks wait for the next one");
                (self.socket, self.is_first_sent, self.retry_at) = (None, false, now + Duration::from_secs(1));
            }
        }
        None
    }

    fn exchange(&mut self, node: Node, fuse: &OwnedFd, registry: &Registry) -> io::Result<()> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            socket => socket.insert(start_process(fuse, registry, self.token)?),
        };
        if !self.is_first_sent {
            socket.write_all(&node.0.to_le_bytes())?;
            self.is_first_sent = true;
        }
        socket.read_exact(&mut [0])
    }
}

/// The work of the process. Its standard input is the socket, and its standard output the FUSE descriptor.
///
/// # Errors
/// It was not started by an agent.
pub fn drop_pages() -> io::Result<()> {
    let mut socket = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut node = [0; 8];
    while socket.read_exact(&mut node).is_ok() {
        let notification = Answer::DropPages(Node(u64::from_le_bytes(node))).encode(0, Duration::ZERO);
        match rustix::io::write(io::stdout(), &[&notification.header[..], &notification.data[..]].concat()) {
            // The kernel does not have the file, or the share is unmounted.
            Ok(_) | Err(Errno::NOENT | Errno::NODEV | Errno::PERM) => socket.write_all(&[0])?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn start_process(fuse: &OwnedFd, registry: &Registry, token: Token) -> io::Result<UnixStream> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(ours);
    registry.register(&mut socket, token, Interest::READABLE)?;
    // This path also leads to a program whose file an update has replaced.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast").args(["serve", "drop-pages"]).stdin(OwnedFd::from(theirs)).stdout(fuse.try_clone()?);
    let mut process = command.spawn()?;
    std::thread::Builder::new().name("page-dropper".into()).spawn(move || process.wait())?;
    Ok(socket)
}
