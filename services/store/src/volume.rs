//! [`Volume`]: an entry in the list of the parts of all stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_service_server::Route;
use tokio::sync::{mpsc, oneshot};

use crate::connection::Entrances;
use crate::{Entrance, Service};

/// By the names of the stores, and in the order of the parts. Two volumes may have the same label.
pub(crate) type Stores<S> = BTreeMap<String, Vec<Arc<Volume<S>>>>;

/// A volume of the pool.
pub struct Volume<S: Service> {
    pub store: String,
    pub part: u8,
    pub route: Arc<Route<S::Held>>,
    pub(crate) entrances: Entrances<S>,
    /// Has the gateway of the store read the settings again. It drops what it gets once it has them.
    pub(crate) readings: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl<S: Service> Volume<S> {
    /// That of its store, if this is part 0 and the settings have been read.
    pub fn entrance(&self) -> Option<Arc<Entrance<S>>> {
        self.entrances.borrow().clone()
    }
}
