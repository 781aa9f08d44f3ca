//! [`Greeting`]: what a server sends first when it connects to the port of a keyspace.
//!
//! It has four bytes that neither TLS nor HTTP begins with, the identifier of the volume (16), and the address of the server
//! as IPv6 (16). The holder answers with one byte, or closes the connection if it does not know the first four.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use holdfast_service_server::prepare_connection;
use holdfast_types::id::VolumeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

const GREETING_BYTES: usize = 36;

#[derive(Clone, Copy)]
pub(crate) enum Greeting {
    /// Version 1: the bytes of one client follow. It is used only while one of the two servers has no later version.
    Tunnel,
    /// Version 2: see [`crate::link`].
    Link,
}

impl Greeting {
    /// With the address of the server. Anybody may claim one, which gives no rights. `None`: this is a client.
    pub async fn read(stream: &mut TcpStream, volume: VolumeId) -> io::Result<Option<(Greeting, IpAddr)>> {
        let mut bytes = [0; GREETING_BYTES];
        if stream.peek(&mut bytes[..1]).await? == 0 || bytes[0] != 0 {
            return Ok(None);
        }
        stream.read_exact(&mut bytes).await?;
        let greeting = [Greeting::Tunnel, Greeting::Link].into_iter().find_map(|greeting| {
            Some((greeting, address_of(bytes.strip_prefix(greeting.magic())?.strip_prefix(&volume.to_bytes())?)?))
        });
        Ok(Some(greeting.ok_or(io::ErrorKind::InvalidData)?))
    }

    pub async fn answer(stream: &mut TcpStream) -> io::Result<()> {
        stream.write_all(&[1]).await
    }

    /// Fails with [`io::ErrorKind::UnexpectedEof`] if the holder does not know this greeting.
    pub async fn send(self, own_address: IpAddr, holder: SocketAddr, volume: VolumeId) -> io::Result<TcpStream> {
        let socket = if holder.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // So that clients on this host do not use up the places of the link's address.
        if matches!(self, Greeting::Link) && own_address.is_ipv4() == holder.is_ipv4() {
            socket.bind(SocketAddr::new(own_address, 0))?;
        }
        let mut stream = socket.connect(holder).await?;
        prepare_connection(&stream)?;
        stream.write_all(&[&self.magic()[..], &volume.to_bytes(), &address_bytes(own_address)].concat()).await?;
        stream.read_u8().await.map(|_| stream)
    }

    fn magic(self) -> &'static [u8; 4] {
        match self {
            Greeting::Tunnel => b"\0HF1",
            Greeting::Link => b"\0HF2",
        }
    }
}

pub(crate) fn address_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

pub(crate) fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical())
}
