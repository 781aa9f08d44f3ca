//! [`Export`]: what a client can choose during the negotiation.

use holdfast_types::block::Geometry;

use crate::wire::STRING_BYTES_MAX;

/// The device that a connection serves.
#[derive(Clone, Debug)]
pub struct Export {
    name: String,
    geometry: Geometry,
    is_read_only: bool,
}

impl Export {
    /// `None` if the name is longer than 4096 bytes, which the protocol does not allow.
    pub fn new(name: String, geometry: Geometry) -> Option<Export> {
        (name.len() <= STRING_BYTES_MAX).then_some(Export { name, geometry, is_read_only: false })
    }

    /// Clients of a read-only export are notified of that, and their writes are refused.
    pub fn with_read_only(self, is_read_only: bool) -> Export {
        Export { is_read_only, ..self }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn geometry(&self) -> Geometry {
        self.geometry
    }

    pub(crate) fn resize(&mut self, geometry: Geometry) {
        self.geometry = geometry;
    }

    /// The empty name means the default export, and there is only this one.
    pub(crate) fn is_named(&self, name: &[u8]) -> bool {
        name.is_empty() || name == self.name.as_bytes()
    }
}
