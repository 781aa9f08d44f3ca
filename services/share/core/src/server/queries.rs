//! Queries and opens, which wait for no batch.

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Attributes, DATA_BYTES_MAX, Node, Query, is_xattr_name};
use holdfast_wire_share::lease::Item;
use holdfast_wire_share::message::Answer;

use super::{Connection, Effect, Server};
use crate::tree::Tree;

impl<T: Tree> Server<T> {
    pub(super) fn on_query(&mut self, connection: Connection, index: usize, id: u64, query: &Query) {
        let items = match *query {
            Query::Lookup { parent, ref name } => vec![Item::Name(parent, name.clone())],
            Query::ReadDirectory { node, .. } => vec![Item::Names(node), Item::File(node)],
            Query::Attributes { node }
            | Query::Read { node, .. }
            | Query::Seek { node, .. }
            | Query::Xattr { node, .. }
            | Query::XattrNames { node } => vec![Item::File(node)],
            Query::ReadLink { .. } | Query::Usage => Vec::new(),
        };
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
                    return self.show(connection, index, Effect::Read { connection, id, node, offset, length }, items);
                }
                Err(errno) => Err(errno),
            },
            Query::Lookup { parent, ref name } => self.tree.lookup(parent, name).map(Answer::Attributes),
            Query::Attributes { node } => self.tree.attributes(node).map(Answer::Attributes),
            _ => self.tree.query(query),
        };
        self.on_result(connection, index, id, result, items);
    }

    pub(super) fn on_open(&mut self, connection: Connection, index: usize, id: u64, node: Node) {
        let result = self.tree.attributes(node).and_then(|attributes| {
            // The kernel resolves the name again after this error.
            if self.is_out_of_reach(index, attributes) && !self.sessions[&index].open_files.contains(&node) {
                return Err(Errno::STALE);
            }
            self.session_mut(index).open(node).map(|()| Answer::Attributes(attributes))
        });
        self.on_result(connection, index, id, result, Vec::new());
    }

    /// Whether the file has no name, and the session may have found it by an outdated one. That needs a host without leases.
    pub(super) fn is_out_of_reach(&self, index: usize, attributes: Attributes) -> bool {
        self.visible(attributes).links == 0 && self.sessions[&index].leases.connection.is_none()
    }

    /// The attributes without the hidden link.
    pub(super) fn visible(&self, attributes: Attributes) -> Attributes {
        Attributes {
            links: attributes.links.saturating_sub(self.hidden_links.contains(attributes.node).into()),
            ..attributes
        }
    }

    fn on_result(
        &mut self,
        connection: Connection,
        index: usize,
        id: u64,
        mut result: Result<Answer, Errno>,
        items: Vec<Item>,
    ) {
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
        self.answer_query(connection, index, id, result, items);
    }
}
