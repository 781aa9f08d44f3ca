//! What the pool asks of the server of a share.

use holdfast_service_metrics::Counts;
use holdfast_share_core::{Admission, Failed, Server, Tree};
use holdfast_wire_share::file::Usage;
use serde::{Deserialize, Serialize};

/// Each is answered with a [`Status`] once it is durable.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    Report,
    Admit { host: String, is_read_only: bool },
    Revoke { epoch: u64 },
    TrimEvery { seconds: u32 },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    pub admissions: Vec<Admission>,
    pub connected_hosts: Vec<String>,
    pub usage: Option<Usage>,
    pub requests: Counts,
}

impl Order {
    pub(crate) fn carry_out(self, server: &mut Server<impl Tree>, requests: Counts) -> Result<Status, Failed> {
        match self {
            // The state machine knows nothing of trims.
            Order::Report | Order::TrimEvery { .. } => {}
            Order::Admit { host, is_read_only } => server.admit(host, is_read_only)?,
            Order::Revoke { epoch } => server.revoke(epoch)?,
        }
        Ok(Status {
            admissions: server.admissions(),
            connected_hosts: server.connected_hosts(),
            usage: server.usage()?,
            requests,
        })
    }
}
