//! The part of a check that needs the data volumes. Clients may go on meanwhile.

use bytes::Bytes;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::buckets::ListBuckets;
use holdfast_s3_engine::listing::{ListVersions, PAGE_ENTRIES_MAX, Query};
use holdfast_s3_engine::objects::{GetObject, Name};
use holdfast_s3_engine::segments::{Grant, ListGenerations};
use holdfast_s3_engine::state::GetStatus;
use holdfast_s3_engine::versions::VersionId;
use holdfast_s3_engine::{Code, Error, Report, Result};

use crate::buffers::Buffers;
use crate::client::Client;
use crate::download::Source;
use crate::link::ANSWER_WITHIN;
use crate::volume::{GENERATIONS_PER_BLOCK, Operation};

const BUFFER_BYTES: usize = 64 << 20;

/// # Errors
/// The index does not answer.
pub async fn verify_generations(client: &Client, report: &mut Report) -> Result<()> {
    for (part, space) in (1..).zip(client.ask(&Caller::Server, GetStatus).await?.state.data_volumes) {
        for block in 0..space.segments.div_ceil(GENERATIONS_PER_BLOCK) {
            let from = block * GENERATIONS_PER_BLOCK;
            let list =
                || client.ask(&Caller::Server, ListGenerations { part, from, limit: GENERATIONS_PER_BLOCK as usize });
            let before = list().await?;
            let table =
                client.reader.link.call_data(part, (Operation::Generations(block), Bytes::new()), ANSWER_WITHIN);
            let table: Vec<u32> = match table.await {
                Ok((table, _)) => table,
                Err(error) => {
                    report.add_problem(Error::from(error).message);
                    break;
                }
            };
            // Segments get their rows in the order of their numbers. One that has changed meanwhile proves nothing.
            for ((former, later), stored) in before.into_iter().zip(list().await?).zip(table) {
                let (Grant { segment, generation }, is_dead) = later;
                if former == later && stored != generation && !(is_dead && stored == generation + 1) {
                    report.add_problem(format!("{segment} has the generation {stored}, and in the index {generation}"));
                }
            }
        }
    }
    Ok(())
}

/// Reads every version, without a cache. Returns the number of bytes.
///
/// # Errors
/// The index or a data volume does not answer.
pub async fn verify_data(client: &Client, report: &mut Report) -> Result<u64> {
    let mut bytes = 0;
    for (bucket, _) in client.ask(&Caller::Server, ListBuckets::default()).await? {
        let (mut query, mut last) =
            (Query { bucket: bucket.clone(), limit: PAGE_ENTRIES_MAX, ..Query::default() }, None);
        loop {
            let page = match client.ask(&Caller::Server, ListVersions(query.clone(), last)).await {
                Err(error) if error.code == Code::NoSuchBucket => break,
                page => page?,
            };
            for (key, summary) in page.entries {
                let Some(version) = summary.map(|summary| summary.head.id()) else { continue };
                match read_version(client, Name { bucket: bucket.clone(), key: key.clone() }, version).await {
                    Ok(read) => bytes += read,
                    Err(error) if error.code.status() == 404 => {}
                    Err(error) if error.code != Code::InternalError => return Err(error),
                    Err(_) => report.add_problem(format!("version {version} of {key:?} in {bucket} has lost data")),
                }
                (query.after, last) = (key, Some(version));
            }
            if !page.is_truncated {
                break;
            }
        }
    }
    Ok(bytes)
}

async fn read_version(client: &Client, name: Name, version: VersionId) -> Result<u64> {
    let get = GetObject { name, version: Some(version), reads_data: true, ..GetObject::default() };
    let found = client.ask(&Caller::Server, get).await?;
    let Some(object) = found.version.object else { return Ok(0) };
    let share = Buffers::new(BUFFER_BYTES).share();
    let source = Source { content: object.content, range: 0..object.size, locations: found.locations, key: None };
    let mut download = client.download(&share, source).await?;
    while download.next().await?.is_some() {}
    Ok(object.size)
}
