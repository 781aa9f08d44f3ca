//! Queries and opens, which are answered between two batches.

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Attributes, DATA_BYTES_MAX, Node, Query, is_xattr_name};
use holdfast_wire_share::message::{Answer, Reply};

use super::{Connection, Effect, Server};
use crate::tree::Tree;

impl<T: Tree> Server<T> {
    pub(super) fn on_query(&mut self, connection: Connection, id: u64, query: &Query) {
        let result = match *query {
            Query::Read { length: bytes, .. } | Query::ReadDirectory { bytes_max: bytes, .. }
                if bytes as usize > DATA_BYTES_MAX =>
            {
                Err(Errno::INVAL)
            }
            Query::Xattr { ref name, .. } if !is_xattr_name(name) => Err(Errno::NODATA),
            Query::Read { node, offset, length } => match self.tree.attributes(node) {
                // The read runs beside later batches, and must not see an append that a crash would take back.
                Ok(attributes) => {
                    let length = attributes.size_bytes.saturating_sub(offset).min(length.into()) as u32;
                    return self.effects.push(Effect::Read { connection, id, node, offset, length });
                }
                Err(errno) => Err(errno),
            },
            Query::Lookup { parent, ref name } => self.tree.lookup(parent, name).map(Answer::Attributes),
            Query::Attributes { node } => self.tree.attributes(node).map(Answer::Attributes),
            _ => self.tree.query(query),
        };
        self.answer_now(connection, id, result);
    }

    pub(super) fn on_open(&mut self, connection: Connection, index: usize, id: u64, node: Node) {
        let result = self.tree.attributes(node).and_then(|attributes| {
            let has_name = self.visible(attributes).links > 0;
            let session = self.sessions.get_mut(&index).expect("the caller has a session");
            // The kernel has kept a name that is gone, and resolves it again after this error.
            if !has_name && !session.open_files.contains(&node) {
                return Err(Errno::STALE);
            }
            session.open(node).map(|()| Answer::Attributes(attributes))
        });
        self.answer_now(connection, id, result);
    }

    /// The attributes without the hidden link.
    pub(super) fn visible(&self, attributes: Attributes) -> Attributes {
        Attributes { links: attributes.links.saturating_sub(self.kept.contains(&attributes.node).into()), ..attributes }
    }

    fn answer_now(&mut self, connection: Connection, id: u64, mut result: Result<Answer, Errno>) {
        match &mut result {
            // The kernel would detach the mounts below a name whose lookup fails, also if only the server has failed.
            Err(errno @ (Errno::IO | Errno::STALE)) => return self.on_read_failed(connection, id, *errno),
            Ok(Answer::Attributes(attributes)) => *attributes = self.visible(*attributes),
            Ok(Answer::Entries(entries)) => {
                entries
                    .iter_mut()
                    .for_each(|entry| entry.attributes = entry.attributes.map(|listed| self.visible(listed)));
            }
            _ => {}
        }
        self.effects.push(Effect::Reply(connection, Reply::Answer { id, result }));
    }
}
