//! [`Snapshot`]: a snapshot of a volume.

use holdfast_wire_api::v1;
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    pub id: String,
    pub name: String,
    pub volume: String,
    pub volume_id: String,
    pub size_bytes: u64,
    pub created_unix_ms: u64,
    pub allocated_bytes: u64,
    pub ready: bool,
}

impl From<&v1::Snapshot> for Snapshot {
    fn from(snapshot: &v1::Snapshot) -> Snapshot {
        Snapshot {
            id: snapshot.snapshot_id.clone(),
            name: snapshot.name.clone(),
            volume: snapshot.volume_name.clone(),
            volume_id: snapshot.volume_id.clone(),
            size_bytes: snapshot.size_bytes,
            created_unix_ms: snapshot.created_unix_ms,
            allocated_bytes: snapshot.allocated_bytes,
            ready: snapshot.ready,
        }
    }
}
