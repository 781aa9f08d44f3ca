//! The greeting: the first frame of each end, and the decision that follows from the two.
//!
//! Meta of a hello, little-endian, identifiers as their 16 bytes:
//! ```text
//!  0             2             4      5          6      7   8         24   40     48       49
//!  +-------------+-------------+------+----------+------+---+---------+----+------+--------+--------+
//!  | version min | version max | role | features | side | 0 | cluster | id | boot | length | holder |
//!  +-------------+-------------+------+----------+------+---+---------+----+------+--------+--------+
//! ```
//! A longer hello is accepted and its rest ignored, so that later versions can add fields. Cluster is zero if the
//! sender does not know it. The holder is UTF-8, 1 to 253 bytes for a `node-agent` or a `service`, and empty for any other
//! role. Like the role and the identifier, it must match the certificate.

use std::num::NonZeroU8;

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_types::id::ClusterId;

use crate::close::{CertificateRefusal, CloseReason};
use crate::frame::{Frame, FrameError, KIND_CLOSE, KIND_HELLO, KIND_PROBE, OWN_META_BYTES_MAX};
use crate::identity::{Bearer, HOLDER_BYTES_MAX, PeerIdentity, PeerRole};
use crate::versions::Versions;

const HELLO_BYTES: usize = 49;
/// A bit of the features. Receivers ignore the bits that they do not know.
const FEATURE_PIECES: u8 = 1;
/// Several packets of the usual size, and almost a jumbo frame.
const PROBE_BYTES: usize = 8 << 10;
const _: () = assert!(HELLO_BYTES + HOLDER_BYTES_MAX <= OWN_META_BYTES_MAX && HOLDER_BYTES_MAX <= u8::MAX as usize);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub versions: Versions,
    pub bearer: Bearer,
    pub cluster: Option<ClusterId>,
    /// Identifies this life of the process.
    pub boot: u64,
    /// The sender can receive frames in pieces.
    pub accepts_pieces: bool,
    /// The sender opens a side connection with this number, beside one that it has already.
    pub side: Option<NonZeroU8>,
}

impl Hello {
    pub fn encode(&self) -> Frame {
        let holder = self.bearer.holder.as_deref().unwrap_or_default();
        let mut meta = BytesMut::with_capacity(HELLO_BYTES + holder.len());
        meta.put_u16_le(self.versions.min);
        meta.put_u16_le(self.versions.max);
        meta.put_u8(self.bearer.peer.role.code());
        meta.put_u8(if self.accepts_pieces { FEATURE_PIECES } else { 0 });
        meta.put_u8(self.side.map_or(0, NonZeroU8::get));
        meta.put_u8(0);
        meta.put_slice(&self.cluster.map_or([0; 16], ClusterId::to_bytes));
        meta.put_slice(&self.bearer.peer.id.to_be_bytes());
        meta.put_u64_le(self.boot);
        meta.put_u8(u8::try_from(holder.len()).expect("a certificate's holder has at most 253 bytes"));
        assert_eq!(meta.len(), HELLO_BYTES);
        meta.put_slice(holder.as_bytes());
        Frame { kind: KIND_HELLO, meta: meta.freeze(), payload: Bytes::new() }
    }

    pub fn decode(meta: &[u8]) -> Result<Hello, FrameError> {
        fn field<const N: usize>(meta: &[u8], at: usize) -> Result<[u8; N], FrameError> {
            meta.get(at..).and_then(<[u8]>::first_chunk::<N>).copied().ok_or(FrameError::Malformed)
        }
        let versions = Versions { min: u16::from_le_bytes(field(meta, 0)?), max: u16::from_le_bytes(field(meta, 2)?) };
        let [role, features, side] = field(meta, 4)?;
        let role = PeerRole::from_code(role).ok_or(FrameError::Malformed)?;
        let cluster = ClusterId::from_bytes(field(meta, 8)?);
        let id = u128::from_be_bytes(field(meta, 24)?);
        let boot = u64::from_le_bytes(field(meta, 40)?);
        let [length] = field(meta, 48)?;
        let holder = meta.get(HELLO_BYTES..HELLO_BYTES + usize::from(length)).ok_or(FrameError::Malformed)?;
        let holder = std::str::from_utf8(holder).map_err(|_| FrameError::Malformed)?;
        let named = (1..=HOLDER_BYTES_MAX).contains(&holder.len());
        if versions.min > versions.max || id == 0 || named != role.is_named() {
            return Err(FrameError::Malformed);
        }
        let bearer = Bearer { peer: PeerIdentity { role, id }, holder: named.then(|| holder.into()) };
        Ok(Hello {
            versions,
            bearer,
            cluster,
            boot,
            accepts_pieces: features & FEATURE_PIECES != 0,
            side: NonZeroU8::new(side),
        })
    }
}

/// What this end requires of a peer, beside a common cluster and version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demands {
    /// The peer that must be at the other end; `None`: any peer whose role is allowed.
    pub expected: Option<PeerIdentity>,
    /// Set on a Unix socket, where nothing proves an identity: no other role may connect there.
    pub agents_and_admins_only: bool,
}

impl Demands {
    /// Checks the peer's hello and returns the common version. `certified` is the identity in the peer's certificate,
    /// `None` on a Unix socket.
    pub fn judge(
        &self,
        ours: &Hello,
        theirs: &Hello,
        certified: Option<Result<Bearer, CertificateRefusal>>,
    ) -> Result<u16, CloseReason> {
        let found = theirs.bearer.peer;
        if let Some(certified) = certified {
            let certified = certified?;
            if theirs.bearer != certified {
                return Err(CloseReason::FalseIdentity { claimed: found, certified: certified.peer });
            }
        }
        if let Some(expected) = self.expected.filter(|expected| *expected != found) {
            return Err(CloseReason::WrongIdentity { expected, found });
        }
        if self.agents_and_admins_only && found.role == PeerRole::Node {
            return Err(CloseReason::RoleNotAllowed { role: found.role });
        }
        if let (Some(ours), Some(theirs)) = (ours.cluster, theirs.cluster)
            && ours != theirs
        {
            return Err(CloseReason::WrongCluster { ours, theirs });
        }
        ours.versions
            .agree(theirs.versions)
            .ok_or(CloseReason::NoCommonVersion { ours: ours.versions, theirs: theirs.versions })
    }
}

pub(crate) fn close_frame(code: u16) -> Frame {
    Frame { kind: KIND_CLOSE, meta: Bytes::copy_from_slice(&code.to_le_bytes()), payload: Bytes::new() }
}

/// An empty message in packets as large as the path allows: its arrival proves that larger packets than those of a
/// greeting get through.
pub(crate) fn probe_frame() -> Frame {
    Frame { kind: KIND_PROBE, meta: Bytes::new(), payload: Bytes::from_static(&[0; PROBE_BYTES]) }
}

/// Bytes after the code are for later versions, as in a hello.
pub(crate) fn close_code(meta: &[u8]) -> Result<u16, FrameError> {
    meta.first_chunk().map(|bytes| u16::from_le_bytes(*bytes)).ok_or(FrameError::Malformed)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn hello(role: PeerRole, id: u128) -> Hello {
        Hello {
            versions: Versions { min: 1, max: 3 },
            bearer: Bearer { peer: PeerIdentity { role, id }, holder: role.is_named().then(|| "worker-01".into()) },
            cluster: ClusterId::from_bytes([0xcc; 16]),
            boot: 0x0405,
            accepts_pieces: false,
            side: None,
        }
    }

    #[test]
    fn a_hello_has_these_bytes() {
        let frame = hello(PeerRole::Agent, 0x0a0b).encode();
        let expected = format!("0100030001000000{}{:032x}050400000000000000", "cc".repeat(16), 0x0a0b);
        assert_eq!((frame.kind, hex::encode(&frame.meta)), (KIND_HELLO, expected));
        assert_eq!(Hello::decode(&frame.meta), Ok(hello(PeerRole::Agent, 0x0a0b)));
        let with_pieces = Hello { accepts_pieces: true, ..hello(PeerRole::Agent, 0x0a0b) };
        assert_eq!(with_pieces.encode().meta[5..8], [1, 0, 0]);
        assert_eq!(Hello { side: NonZeroU8::new(3), ..with_pieces }.encode().meta[5..8], [1, 3, 0]);
        let longer = [&frame.meta[..], b"later"].concat();
        assert_eq!(Hello::decode(&longer), Ok(hello(PeerRole::Agent, 0x0a0b)));
        let holder = hello(PeerRole::NodeAgent, 0x0a0b);
        let named = holder.encode().meta;
        assert_eq!((&named[4..5], &named[48..]), (&[3][..], b"\x09worker-01".as_slice()));
        assert_eq!(Hello::decode(&named), Ok(holder));
        let nameless = [&named[..48], &[0]].concat();
        assert_eq!(Hello::decode(&nameless), Err(FrameError::Malformed));
        let node = [&named[..4], &[0], &named[5..]].concat();
        assert_eq!(Hello::decode(&node), Err(FrameError::Malformed), "a node has no holder");
        for length in 0..HELLO_BYTES {
            assert_eq!(Hello::decode(&frame.meta[..length]), Err(FrameError::Malformed), "{length}");
        }
    }

    #[test]
    fn every_refusal_has_its_reason() {
        let ours = hello(PeerRole::Node, 1);
        let theirs = hello(PeerRole::Node, 2);
        let anyone = Demands { expected: None, agents_and_admins_only: false };
        assert_eq!(anyone.judge(&ours, &theirs, None), Ok(3));
        assert_eq!(anyone.judge(&ours, &theirs, Some(Ok(theirs.bearer.clone()))), Ok(3));
        assert_eq!(
            anyone.judge(&ours, &theirs, Some(Ok(ours.bearer.clone()))),
            Err(CloseReason::FalseIdentity { claimed: theirs.bearer.peer, certified: ours.bearer.peer })
        );
        assert_eq!(
            anyone.judge(&ours, &theirs, Some(Err(CertificateRefusal::Missing))),
            Err(CloseReason::Certificate(CertificateRefusal::Missing))
        );
        let expected = PeerIdentity { role: PeerRole::Node, id: 3 };
        let demands = Demands { expected: Some(expected), agents_and_admins_only: false };
        assert_eq!(
            demands.judge(&ours, &theirs, None),
            Err(CloseReason::WrongIdentity { expected, found: theirs.bearer.peer })
        );
        let local = Demands { expected: None, agents_and_admins_only: true };
        assert_eq!(local.judge(&ours, &theirs, None), Err(CloseReason::RoleNotAllowed { role: PeerRole::Node }));
        assert_eq!(local.judge(&ours, &hello(PeerRole::Admin, 2), None), Ok(3));
        let agent = hello(PeerRole::NodeAgent, 2);
        let other = Bearer { holder: Some("worker-02".into()), ..agent.bearer.clone() };
        assert_eq!(anyone.judge(&ours, &agent, Some(Ok(agent.bearer.clone()))), Ok(3));
        let judged = anyone.judge(&ours, &agent, Some(Ok(other)));
        assert_matches!(judged, Err(CloseReason::FalseIdentity { .. }), "another host's certificate: {judged:?}");
        let foreign = Hello { cluster: ClusterId::from_bytes([1; 16]), ..theirs.clone() };
        assert_matches!(anyone.judge(&ours, &foreign, None), Err(CloseReason::WrongCluster { .. }));
        let unaware = Hello { cluster: None, ..theirs.clone() };
        assert_eq!(anyone.judge(&ours, &unaware, None), Ok(3));
        let newer = Hello { versions: Versions { min: 4, max: 4 }, ..theirs };
        assert_matches!(anyone.judge(&ours, &newer, None), Err(CloseReason::NoCommonVersion { .. }));
    }

    proptest! {
        #[test]
        fn any_bytes_never_panic(meta in proptest::collection::vec(any::<u8>(), 0..80)) {
            if let Ok(hello) = Hello::decode(&meta) {
                prop_assert_eq!(Hello::decode(&hello.encode().meta), Ok(hello));
            }
            let _ = close_code(&meta);
        }
    }
}
