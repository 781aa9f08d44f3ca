//! The server that holds the volume of a service.

use holdfast_reasons::{Reason, ReasonCode};
use holdfast_service_names::{Kind, Part, pool_of, server_address};
use tonic::{Code, Response, Status};

use crate::cluster_client::CallError;
use crate::v1;

/// Storage nodes of a former version give no reason, and attach nothing to servers.
pub(crate) const NOT_TAKEN: &str =
    "no server has taken it yet; if storage nodes are being updated, that has to finish first";

impl v1::Volume {
    /// Its place in a service, if it belongs to one.
    pub fn part(&self) -> Option<Part<'_>> {
        Part::of(&self.labels)
    }

    pub fn service_kind(&self) -> Option<Kind> {
        Kind::of_pool(pool_of(&self.labels)?)
    }

    /// Whether it is a keyspace or a part of a store, whose clients are no hosts of the cluster.
    pub fn is_only_for_servers(&self) -> bool {
        self.service_kind().is_some_and(|kind| !kind.is_mounted())
    }

    /// The address of its API.
    ///
    /// # Errors
    /// No server holds the volume.
    pub fn server(&self) -> Result<String, CallError> {
        let address = pool_of(&self.labels).and_then(|pool| server_address(pool, &self.attached_to));
        address.filter(|_| self.unserved.is_none()).map(|address| address.to_string()).ok_or_else(|| {
            let why = self.unserved.as_ref().map_or(NOT_TAKEN, |reason| &reason.message);
            CallError::Refused {
                code: Code::Unavailable,
                reason: Some(ReasonCode::Known(Reason::NoServer)),
                message: format!("volume {}: {why}", self.name),
            }
        })
    }
}

pub(crate) fn answer<T>(result: Result<Response<T>, Status>) -> Result<T, CallError> {
    result.map(Response::into_inner).map_err(|status| CallError::refused(&status))
}
