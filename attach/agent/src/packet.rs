//! Messages between the agent and its keeper: one JSON object per packet of a Unix socket, with at most two descriptors
//! beside it. A packet has a bounded length and arrives whole or not at all.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use holdfast_types::id::VolumeId;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use serde::{Deserialize, Serialize};

/// A device has one descriptor or, from version 2 on, another one for its unanswered requests. A request states the
/// lowest version that it needs, so that agents and keepers of different versions understand each other.
pub(crate) const KEEPER_VERSION: u32 = 2;
pub(crate) const KEEPER_VERSION_MIN: u32 = 1;
/// What a device has in version 2: the FUSE descriptor, and the memory with unanswered requests.
pub(crate) const DESCRIPTORS_MAX: usize = 2;
/// A volume's description with sixteen nodes takes three thousand bytes.
const PACKET_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Request {
    /// Store the attached descriptors, in place of earlier ones of this owner.
    Put { version: u32, volume: VolumeId, note: serde_json::Value },
    /// Hand out the descriptors of a device whose owner has disconnected, and make the requester its owner.
    Take { version: u32 },
    /// Close the volume's descriptors.
    Drop { version: u32, volume: VolumeId },
}

impl Request {
    pub fn version(&self) -> u32 {
        match self {
            Request::Put { version, .. } | Request::Take { version } | Request::Drop { version, .. } => *version,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Reply {
    Done,
    /// The descriptors are attached to the packet.
    Taken {
        volume: VolumeId,
        note: serde_json::Value,
    },
    /// Another process owns the requested device and is still connected.
    Busy,
    /// The keeper stores no device without an owner.
    Nothing,
    Refused {
        message: String,
    },
}

/// The user ID of the process at the other end. That process may be in another pod: its PID is then 0 here, which the
/// credentials type of rustix cannot represent.
pub(crate) fn peer_user(socket: &impl AsFd) -> io::Result<u32> {
    Ok(getsockopt(socket, PeerCredentials)?.uid())
}

pub(crate) fn send<T: Serialize>(
    socket: impl AsFd,
    message: &T,
    descriptors: &[BorrowedFd<'_>],
    flags: SendFlags,
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > PACKET_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the message to the keeper's socket is too long"));
    }
    send_bytes(socket, &bytes, descriptors, flags).map(drop)
}

/// Returns how many of the bytes the socket has taken.
pub(crate) fn send_bytes(
    socket: impl AsFd,
    bytes: &[u8],
    descriptors: &[BorrowedFd<'_>],
    flags: SendFlags,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        let pushed = control.push(SendAncillaryMessage::ScmRights(descriptors));
        assert!(pushed, "a device has at most {DESCRIPTORS_MAX} descriptors");
    }
    Ok(rustix::net::sendmsg(socket, &[IoSlice::new(bytes)], &mut control, flags | SendFlags::NOSIGNAL)?)
}

/// `None` at the end of the connection.
pub(crate) fn receive<T: for<'a> Deserialize<'a>>(
    socket: impl AsFd,
    flags: RecvFlags,
) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut bytes = vec![0; PACKET_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::net::recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut bytes)],
        &mut control,
        flags | RecvFlags::CMSG_CLOEXEC,
    )?;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a message or its descriptors are too long"));
    }
    if received.bytes == 0 {
        return Ok(None);
    }
    Ok(Some((serde_json::from_slice(&bytes[..received.bytes])?, descriptors)))
}
