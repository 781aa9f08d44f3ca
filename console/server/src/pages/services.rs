//! The pages of shares, keyspaces, buckets and tables.

use holdfast_service_names::{Part, S3_POOL, TABLES_POOL, pool_of};
use holdfast_views::Volume;
use maud::html;

use super::{Context, volumes};
use crate::html::layout::Page;
use crate::html::parts::count;
use crate::html::table::{Cell, Table, major, minor};
use crate::pools::Pool;
use crate::query::volume_path;
use crate::services::{Bucket, load_key, served_kind, server_of, store_of};
use crate::severity::Severity;

pub fn page(context: &Context<'_>, pool: &Pool) -> Page {
    let none = format!("There are none that you may see. {}", pool.first[usize::from(!context.is_kubernetes)]);
    let services = table(context, pool);
    let body = html! {
        h1 { (pool.title) }
        (context.problems(|volume| pool_of(&volume.labels) == Some(pool.pool)))
        @if pool.pool == S3_POOL {
            @if !services.rows.is_empty() { (services.section("S3 stores", "")) }
            @let all = visible_buckets(context);
            @let (shown, pager) = volumes::paged(&all, context.query, pool.address);
            @if context.state.services.iter().any(|(id, read)| read.is_err() && is_store(context, id)) {
                p { "The server of an S3 store does not answer, so its buckets are missing here." }
            }
            (bucket_table(shown).section(&count(all.len(), "bucket"), &none))
            (pager)
        } @else {
            (services.section(&count(services.rows.len(), &pool.name.trim_end_matches('s').replace('-', " ")), &none))
        }
    };
    Page { title: pool.title.to_owned(), section: pool.address, body }
}

fn is_store(context: &Context<'_>, id: &str) -> bool {
    context.state.volumes.get(id).is_some_and(|entry| store_of(&entry.volume).is_some())
}

pub fn table(context: &Context<'_>, pool: &Pool) -> Table {
    let mut volumes: Vec<&Volume> = context.volumes().map(|entry| &entry.volume).collect();
    volumes.retain(|volume| served_kind(volume).is_some_and(|kind| kind.pool() == pool.pool));
    volumes.sort_by_cached_key(|volume| context.inventory.title_of(volume));
    let row = |volume: &Volume| {
        let read = context.state.services.get(&volume.id);
        let status = context.state.status(volume);
        let store = Part::of(&volume.labels).filter(|part| part.kind.has_parts()).map(|part| part.service);
        let service = read.and_then(|read| read.as_ref().ok());
        let rates = context.state.loads.current(load_key(volume));
        vec![
            store.map_or_else(|| context.volume_link(volume), |it| Cell::Link(it.into(), volume_path(&volume.name))),
            match read {
                Some(Err(_)) if status.severity < Severity::Critical => Cell::Badge(Severity::Warning, "no answer"),
                Some(Ok(service)) if service.report.mismatch.is_some() => {
                    Cell::Badge(Severity::Critical, "parts differ")
                }
                Some(Ok(service)) if !service.report.silent_parts.is_empty() => {
                    Cell::Badge(Severity::Warning, "no answer")
                }
                Some(Ok(service)) if service.report.used_percent == 100 => Cell::Badge(Severity::Critical, "full"),
                _ => context.status_cell(volume),
            },
            service.map_or(Cell::Empty, |service| Cell::Usage(service.report.used_bytes, service.report.size_bytes)),
            rates.map_or(Cell::Empty, |rates| Cell::Number(rates.requests.round() as u64)),
            match service {
                Some(service) if pool.pool == S3_POOL => Cell::Number(service.buckets.len() as u64),
                Some(service) if pool.pool == TABLES_POOL => Cell::Number(service.report.table_count),
                Some(service) => Cell::text(&service.report.clients),
                None => Cell::Empty,
            },
            service.map_or(Cell::Empty, |service| Cell::Size(service.report.size_bytes)),
            Cell::text(server_of(volume).unwrap_or_default()),
        ]
    };
    let clients = match pool.pool {
        S3_POOL => "Buckets",
        TABLES_POOL => "Tables",
        _ => "Clients",
    };
    let mut columns: Vec<_> = ["Name", "State", "Used", "Requests/s", clients].map(major).into();
    columns.extend(["Quota", "Holder"].map(minor));
    Table { name: pool.name, columns, rows: volumes.into_iter().map(row).collect() }
}

/// Each with the name of its store.
fn visible_buckets<'a>(context: &Context<'a>) -> Vec<(&'a str, &'a Bucket)> {
    let stores =
        context.state.services.iter().filter_map(|(id, service)| {
            Some((store_of(&context.state.volumes.get(id)?.volume)?, service.as_ref().ok()?))
        });
    let mut buckets: Vec<_> = stores.flat_map(|(name, store)| store.buckets.iter().map(move |it| (name, it))).collect();
    buckets.retain(|(_, bucket)| context.viewer.buckets.includes(bucket.namespace.as_deref()));
    buckets.sort_by_key(|(store, bucket)| (*store, &bucket.name));
    buckets
}

pub fn buckets(context: &Context<'_>) -> Table {
    bucket_table(&visible_buckets(context))
}

fn bucket_table(buckets: &[(&str, &Bucket)]) -> Table {
    let row = |(store, bucket): &(&str, &Bucket)| {
        vec![
            Cell::text(&bucket.name),
            Cell::Usage(bucket.used_bytes, bucket.quota_bytes),
            Cell::Number(bucket.objects),
            if bucket.quota_bytes > 0 { Cell::Size(bucket.quota_bytes) } else { Cell::Empty },
            Cell::text(*store),
            Cell::text(bucket.namespace.clone().unwrap_or_default()),
        ]
    };
    let columns =
        vec![major("Name"), major("Used"), major("Objects"), minor("Quota"), minor("Store"), minor("Namespace")];
    Table { name: "buckets", columns, rows: buckets.iter().map(row).collect() }
}
