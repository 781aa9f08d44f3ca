//! The messages between storage nodes, and between agents and nodes, with their encoding.
//!
//! A message is encoded as three parts, a kind, meta and payload, which `transport` carries as one frame without
//! reading them. Bulk data is always the payload, which is passed on by reference count and never copied. The layouts
//! are drawn in `docs/internals/protocols/{session,peer}.md`. Nothing here decides: what an answer means to
//! its receiver is documented beside the types, and followed by `client`, `shard` and `replica`.

pub mod peer;
pub mod session;
pub mod wire;

/// The newest protocol version of this build. In the transport's hello, both ends agree on the highest version that
/// both support. A node that supports a version can read the log entries of that version and of all former ones.
pub const PROTOCOL_VERSION: u16 = 11;
/// The oldest version that this build still supports.
pub const PROTOCOL_VERSION_MIN: u16 = 1;

const _: () = assert!(PROTOCOL_VERSION_MIN <= PROTOCOL_VERSION && PROTOCOL_VERSION_MIN > 0);

/// The name of a node's Unix socket, in the directory that the nodes and agents of one host share.
pub fn socket_name(node: holdfast_types::id::NodeId) -> String {
    format!("{node}.sock")
}
