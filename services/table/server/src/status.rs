//! The state of a store, in the messages of the API.

use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_service_names::tables::{PART_QUOTA_BYTES, part_quota_bytes};
use holdfast_table_engine::{Caller, Error, Report};
use holdfast_table_parts::{Client, Freshness};
use holdfast_wire_api::v1;

use crate::held::own_settings;
use crate::{Process, Volume};

const TABLES_ASKED_AT_ONCE: usize = 32;

/// Without its tables.
pub(crate) async fn of_store(process: &Process, first_part: &Volume, client: &Client) -> Result<v1::TableStoreStatus> {
    let status = client.status().await?;
    // A part that is not admitted answers nothing but its report.
    let has_settings = status.parts[0].as_ref().is_some_and(|report| report.is_served && report.catalogue.version > 0);
    let stored = if has_settings { own_settings(client, first_part.route.id).await? } else { None };
    let settings = stored.as_ref().map(|stored| stored.public_values()).unwrap_or_default();
    let volumes = process.volumes_of(&first_part.store);
    let mut parts = Vec::new();
    for (number, report) in (0..).zip(&status.parts) {
        let volume = volumes.iter().find(|volume| volume.part == number);
        parts.push(of_part(number, volume.map(AsRef::as_ref), report.as_ref()));
    }
    Ok(v1::TableStoreStatus {
        served: status.is_served && stored.is_some(),
        authority: stored.map(|stored| stored.authority_certificate).unwrap_or_default(),
        urls: process.urls(first_part, &settings),
        settings: Some(settings),
        size_bytes: parts.iter().map(|part| part.quota_bytes).sum(),
        used_bytes: parts.iter().map(|part| part.used_bytes).sum(),
        problems: status.problems,
        parts,
        table_count: status.tables,
        tables: Vec::new(),
    })
}

pub(crate) fn of_part(number: u8, volume: Option<&Volume>, report: Option<&Report>) -> v1::TablePart {
    let volume_bytes = volume.and_then(|volume| volume.route.volume()).map_or(0, |volume| volume.size_bytes);
    let quota_bytes = part_quota_bytes(volume_bytes);
    let Some(report) = report else {
        return v1::TablePart { number: number.into(), quota_bytes, ..v1::TablePart::default() };
    };
    // An index that lacks space for its checkpoints reports less than any volume gives.
    let has_own_quota = PART_QUOTA_BYTES.contains(&report.quota_bytes);
    v1::TablePart {
        number: number.into(),
        answered: true,
        quota_bytes: if has_own_quota { report.quota_bytes } else { quota_bytes },
        used_bytes: report.used_bytes,
        full: report.is_full,
        disks_full: report.are_disks_full,
        outbox_bytes: report.outbox_bytes(),
        locks: report.locks,
        moved_bytes: report.moved_bytes,
        expired_items: report.expired_items,
    }
}

pub(crate) async fn of_tables(client: &Client) -> Result<Vec<v1::TableSummary>, Error> {
    let names = client.table_names(&Caller::Server, "", usize::MAX).await?;
    let summaries = stream::iter(names).map(|name| of_table(client, name)).buffered(TABLES_ASKED_AT_ONCE);
    Ok(summaries.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

/// `None`: it was deleted meanwhile.
async fn of_table(client: &Client, name: String) -> Result<Option<v1::TableSummary>, Error> {
    let table = match client.table(&Caller::Server, &name, Freshness::Latest).await {
        Err(Error::NoTable) => return Ok(None),
        table => table?,
    };
    let sizes = client.sizes(&table).await;
    Ok(sizes.split_first().map(|(size, index_sizes)| v1::TableSummary {
        name,
        items: size.items,
        size_bytes: size.bytes,
        indexes: index_sizes.len() as u32,
        index_bytes: index_sizes.iter().map(|size| size.bytes).sum(),
        created_ms: table.created_ms,
    }))
}
