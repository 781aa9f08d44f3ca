//! TCP and Unix sockets as one type, and the user at the other end of a Unix socket.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use mio::{Interest, Registry, Token};
use nix::libc;
use nix::sys::socket::sockopt::{PeerCredentials, TcpMaxSeg};
use nix::sys::socket::{getsockopt, setsockopt};
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::sockopt::{
    set_socket_keepalive, set_socket_send_buffer_size, set_tcp_congestion, set_tcp_keepidle, set_tcp_keepintvl,
    set_tcp_user_timeout,
};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};

/// Congestion controls, the best first; the last is allowed everywhere. BBR, the default of some systems, paces by
/// timers at the rate that it measures. Between processes that wait for their turn on a processor this rate is far
/// below what the path carries: a quarter of the throughput at three times the processor time was measured on loopback.
const CONGESTION: [&str; 2] = ["cubic", "reno"];
/// Send buffer of a Unix socket; the kernel may grant less.
const UNIX_SEND_BYTES: usize = 1 << 20;

/// A peer whose kernel acknowledges nothing for this long is considered dead; TCP itself would try for a quarter of an
/// hour.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(5);
/// The shortest time after which TCP repeats a lost packet. Its own 200 ms and the interval of heartbeats add up to a
/// lease, so that one loss on a full link could cause an election. Peers delay their acknowledgements by 40 ms.
const RETRANSMISSION_TIMEOUT_MIN: Duration = Duration::from_millis(45);
/// The option for that, from Linux 6.15 on.
const TCP_RTO_MIN_US: libc::c_int = 45;
/// Interval between keepalive probes to a peer that sends nothing.
const ALIVE_EVERY: Duration = Duration::from_secs(2);
/// Data per packet that passes where larger ones get lost: with its headers below 1280 bytes, which every network
/// carries.
const NARROW_BYTES: u32 = 1200;

/// Begins to connect; both ends then send small packets only.
pub(crate) fn connect_narrow(address: SocketAddr) -> io::Result<TcpStream> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    setsockopt(&socket, TcpMaxSeg, &NARROW_BYTES)?;
    match rustix::net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(TcpStream::from_std(socket.into())),
        Err(error) => Err(error.into()),
    }
}

pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    pub fn source(&mut self) -> &mut dyn Source {
        match self {
            Listener::Tcp(listener) => listener,
            Listener::Unix(listener) => listener,
        }
    }

    pub fn accept(&self) -> io::Result<(Stream, Option<SocketAddr>)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, address) = listener.accept()?;
                // An IPv4 peer of a listener for both versions has an IPv6 address that contains its own.
                Ok((Stream::Tcp(stream), Some(SocketAddr::new(address.ip().to_canonical(), address.port()))))
            }
            Listener::Unix(listener) => Ok((Stream::Unix(listener.accept()?.0), None)),
        }
    }
}

/// The result of one read.
pub(crate) struct Received {
    pub count: usize,
    pub descriptor: Option<OwnedFd>,
    /// The kernel ends a read at a descriptor, even at one that it could not deliver: more bytes may wait.
    pub is_cut: bool,
}

impl Received {
    fn bytes(count: usize) -> Received {
        Received { count, descriptor: None, is_cut: false }
    }
}

pub(crate) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Stream::Tcp(stream) => stream.as_raw_fd(),
            Stream::Unix(stream) => stream.as_raw_fd(),
        }
    }
}

impl Stream {
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(self.source(), token, Interest::READABLE | Interest::WRITABLE)
    }

    /// A Unix socket raises an event each time its peer has read something, so that writability is watched only when
    /// needed.
    pub fn watches_writing_on_demand(&self) -> bool {
        matches!(self, Stream::Unix(_))
    }

    /// Changes which events are reported; `None`: not even errors.
    pub fn watch(
        &mut self,
        registry: &Registry,
        token: Token,
        from: Option<Interest>,
        to: Option<Interest>,
    ) -> io::Result<()> {
        match (from, to) {
            _ if from == to => Ok(()),
            (None, Some(interest)) => registry.register(self.source(), token, interest),
            (Some(_), Some(interest)) => registry.reregister(self.source(), token, interest),
            (_, None) => registry.deregister(self.source()),
        }
    }

    pub fn source(&mut self) -> &mut dyn Source {
        match self {
            Stream::Tcp(stream) => stream,
            Stream::Unix(stream) => stream,
        }
    }

    /// Whether a connection attempt has finished: `Ok(false)` while it has not.
    pub fn finish_connect(&self) -> io::Result<bool> {
        let Stream::Tcp(stream) = self else { return Ok(true) };
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        match stream.peer_addr() {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// TCP: frames are collected in the layers above; if the kernel waited for more of them, or paced them, it would
    /// only add delay (see [`CONGESTION`]). Unix sockets get a buffer for a long request, which would otherwise need
    /// several wake-ups; TCP sizes its buffers itself.
    pub fn tune(&self) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => {
                // If none of them is available, the system's default stays.
                let _ = CONGESTION.iter().any(|name| set_tcp_congestion(stream, name).is_ok());
                self.set_tcp_option(TCP_RTO_MIN_US, RETRANSMISSION_TIMEOUT_MIN.as_micros() as libc::c_int);
                set_tcp_user_timeout(stream, ACKNOWLEDGED_WITHIN.as_millis() as u32)?;
                set_tcp_keepidle(stream, ALIVE_EVERY)?;
                set_tcp_keepintvl(stream, ALIVE_EVERY)?;
                set_socket_keepalive(stream, true)?;
                stream.set_nodelay(true)
            }
            Stream::Unix(stream) => Ok(set_socket_send_buffer_size(stream, UNIX_SEND_BYTES)?),
        }
    }

    /// From now on TCP takes no more bytes while it has so many that it has not sent. Bytes in flight do not count, so a long
    /// path stays full.
    pub fn limit_unsent(&self, bytes: usize) {
        self.set_tcp_option(libc::TCP_NOTSENT_LOWAT, libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX));
    }

    /// A kernel without the option keeps its own value.
    #[allow(unsafe_code, reason = "neither nix nor rustix has these options")]
    fn set_tcp_option(&self, option: libc::c_int, value: libc::c_int) {
        let length = size_of_val(&value) as libc::socklen_t;
        // SAFETY: the kernel reads `length` bytes of `value` during the call, and the socket is open.
        unsafe { libc::setsockopt(self.as_raw_fd(), libc::IPPROTO_TCP, option, (&raw const value).cast(), length) };
    }

    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<Received> {
        let stream = match self {
            Stream::Tcp(stream) => return stream.read(buffer).map(Received::bytes),
            Stream::Unix(stream) => stream,
        };
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let message =
            rustix::net::recvmsg(stream, &mut [IoSliceMut::new(buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let descriptor = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let is_cut = descriptor.is_some() || message.flags.contains(ReturnFlags::CTRUNC);
        Ok(Received { count: message.bytes, descriptor, is_cut })
    }

    /// Appends as much to `buffer` as its spare capacity allows.
    pub fn read_to(&mut self, buffer: &mut Vec<u8>) -> io::Result<Received> {
        let space = spare_capacity(buffer);
        Ok(Received::bytes(match self {
            Stream::Tcp(stream) => rustix::io::read(stream, space),
            Stream::Unix(stream) => rustix::io::read(stream, space),
        }?))
    }

    /// On a Unix socket, the descriptor is passed with the first byte.
    pub fn write_vectored(&mut self, slices: &[IoSlice<'_>], descriptor: Option<&OwnedFd>) -> io::Result<usize> {
        match (self, descriptor) {
            (Stream::Tcp(stream), _) => stream.write_vectored(slices),
            (Stream::Unix(stream), None) => stream.write_vectored(slices),
            (Stream::Unix(stream), Some(descriptor)) => {
                let (mut space, descriptors) =
                    ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [descriptor.as_fd()]);
                let mut control = SendAncillaryBuffer::new(&mut space);
                control.push(SendAncillaryMessage::ScmRights(&descriptors));
                match rustix::net::sendmsg(&*stream, slices, &mut control, SendFlags::NOSIGNAL) {
                    // A security module may forbid it, or too many descriptors are in transit: the peer gets none.
                    Err(Errno::ACCESS | Errno::PERM | Errno::TOOMANYREFS) => stream.write_vectored(slices),
                    sent => Ok(sent?),
                }
            }
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => stream.write(bytes),
            Stream::Unix(stream) => stream.write(bytes),
        }
    }

    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.shutdown(how),
            Stream::Unix(stream) => stream.shutdown(how),
        }
    }

    /// The user of the process at the other end of a Unix socket, unless it is ours or root. `None` on TCP, where TLS
    /// identifies the peer.
    pub fn foreign_user(&self) -> io::Result<Option<u32>> {
        let Stream::Unix(stream) = self else { return Ok(None) };
        // A process in another pod has the PID 0 here, which the credentials of rustix cannot represent.
        let user = getsockopt(stream, PeerCredentials)?.uid();
        let trusted = user == 0 || user == rustix::process::geteuid().as_raw();
        Ok((!trusted).then_some(user))
    }
}
