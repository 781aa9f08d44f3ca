//! The service `Pools`: hears the servers, and attaches to them the volumes of their pools that this node leads.
//!
//! A heartbeat never waits for the data thread. It is answered from a table that follows the node's feed of changes, from
//! the first heartbeat on.

use std::sync::Arc;
use std::time::Duration;

use holdfast_storage_node_shard::{AdminRequest, AttachVolume, VolumeReport};
use holdfast_storage_node_volume::Access;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::pools_server;
use holdfast_wire_protocol::session::Instance;
use holdfast_wire_transport::Bearer;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::services::{Services, random_id};

/// The whole table is read again this often, for what the feed does not report, such as the addresses of nodes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// A busy feed costs no more than one request to the data thread in this time.
const REFRESH_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct PoolsService(pub Arc<Services>);

#[tonic::async_trait]
impl pools_server::Pools for PoolsService {
    async fn stand_by(&self, request: Request<v1::StandByRequest>) -> Result<Response<v1::StandByResponse>, Status> {
        let pool = request.extensions().get::<Bearer>().and_then(|bearer| bearer.holder.clone()).unwrap_or_default();
        let (response, successors) = self.0.pools.table().on_heartbeat(&pool, request.into_inner())?;
        self.0.pools.first_heartbeat.notify_one();
        for (volume, successor) in successors {
            tokio::spawn(attach(Arc::clone(&self.0), volume, successor));
        }
        Ok(Response::new(response))
    }
}

/// Keeps the table of volumes up to date, until the node shuts down.
pub(super) async fn keep(services: Arc<Services>) {
    services.pools.first_heartbeat.notified().await;
    let (mut feed, mut known) = (services.control.change_feed.clone(), 0);
    let mut all_due_at = Instant::now();
    loop {
        let changes = feed.since(feed.life, known);
        known = changes.count;
        let asks_all = changes.all || all_due_at <= Instant::now();
        if asks_all || !changes.volumes.is_empty() {
            let asked = if asks_all { Vec::new() } else { changes.volumes };
            match services.volumes(&asked).await {
                Ok(reports) => {
                    let reports: Vec<VolumeReport> = reports.into_iter().map(|(report, _)| report).collect();
                    let addresses = services.addresses().await;
                    services.pools.table().on_reports(&asked, &reports, &addresses);
                    if asks_all {
                        all_due_at = Instant::now() + REFRESH_INTERVAL;
                    }
                }
                Err(_) => all_due_at = Instant::now() + REFRESH_PAUSE * 10,
            }
        }
        tokio::time::sleep(REFRESH_PAUSE).await;
        if tokio::time::timeout_at(all_due_at, feed.wait()).await == Ok(false) {
            return;
        }
    }
}

/// If this fails, the next tick decides again.
async fn attach(services: Arc<Services>, volume: VolumeId, successor: String) {
    let attached = async {
        let (holder, instance) = (successor.clone(), Instance(u128::from_be_bytes(random_id()?)));
        let attach = AttachVolume { volume, holder, instance, access: Access::Exclusive, take_over: true, lead: None };
        services.admin(AdminRequest::Attach(attach)).await
    };
    let attached = attached.await;
    services.pools.table().on_attached(volume, successor, &attached);
}
