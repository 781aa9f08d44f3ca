//! Scans the devices of the node at intervals, and keeps the result for its status.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_reasons::Reason;
use holdfast_types::id::NodeId;
use tokio::sync::mpsc;

use super::convert;
use super::inventory::Inventory;
use super::services::Services;
use crate::config::Config;
use crate::control::{Call, DiskState, DiskView};
use crate::devices::smart::Smart;
use crate::devices::{self, Scanned};
use crate::disk_files;

/// Wear changes over months, and some disks pause their queue to answer.
const SMART_EVERY: Duration = Duration::from_secs(3600);

pub(super) async fn keep(services: Arc<Services>) {
    let (sender, mut scans) = mpsc::channel(1);
    let (config, node) = (Arc::clone(&services.config), services.node);
    // Not a thread of the runtime, which would wait for it at the end: a broken device may never answer.
    let thread = std::thread::Builder::new().name("devices".into()).spawn(move || {
        let mut wear = BTreeMap::new();
        while sender.blocking_send((disk_files::grow(&config), scan(&config, node, &mut wear))).is_ok() {
            std::thread::sleep(config.scan_every);
        }
    });
    if let Err(error) = thread {
        tracing::error!(%error, "failed to start the thread that scans devices");
    }
    while let Some((ungrown_files, scanned)) = scans.recv().await {
        match scanned {
            Ok(scanned) => publish(&services, scanned, ungrown_files).await,
            Err(error) => tracing::error!("failed to scan the devices: {error:#}"),
        }
    }
}

fn scan(
    config: &Config,
    node: NodeId,
    wear: &mut BTreeMap<PathBuf, (Instant, Smart)>,
) -> Result<Vec<(Scanned, Smart)>> {
    wear.retain(|_, (read_at, _)| read_at.elapsed() < SMART_EVERY);
    let with_wear = |device: Scanned| {
        if !device.is_local || !device.verdict.is_used() {
            return (device, Smart::default());
        }
        let (_, smart) = wear.entry(device.path.clone()).or_insert_with(|| (Instant::now(), Smart::read(&device.path)));
        (device, smart.clone())
    };
    Ok(devices::scan(config, node)?.into_iter().map(with_wear).collect())
}

async fn publish(services: &Services, scanned: Vec<(Scanned, Smart)>, ungrown_files: Vec<String>) {
    let Ok(views) = services.disks().await else { return };
    let serves = views.iter().any(|view| matches!(view.state, DiskState::Formatted(_) | DiskState::Empty));
    let mut opened: BTreeMap<PathBuf, Vec<DiskView>> = BTreeMap::new();
    for view in views {
        opened.entry(services.config.devices[view.place.device].clone()).or_default().push(view);
    }
    let name = &services.config.name;
    let mut inventory = Inventory::new(name, &opened, scanned);
    for why in ungrown_files {
        let message = format!("on {name}, {why}");
        inventory.reasons.push(convert::reason_from_table(Reason::DiskCannotGrow, message, format!("node/{name}")));
    }
    let former = services.inventory.send_replace(inventory.clone());
    for reason in inventory.reasons.iter().filter(|reason| !former.reasons.contains(reason)) {
        tracing::warn!(reason = reason.code, "{}: {}", reason.message, reason.action);
    }
    // A node without a working disk is not connected, so no one learns of the change. Its end interrupts nothing.
    if inventory.needs_restart() && !serves {
        tracing::warn!("stopping, so that the next start uses the new disk");
        services.control.call(Call::Stop).await;
    }
}
