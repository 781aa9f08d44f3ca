//! Prints table stores, keys and checks.

use anyhow::Result;
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use super::store::Description;
use crate::args::Format;
use crate::output::{print_json, print_line, print_table};
use crate::service;

pub fn print_stores(stores: &[Description], format: Format) -> Result<()> {
    if format.json {
        return print_json(&stores.iter().map(store_json).collect());
    }
    let rows: Vec<_> = stores.iter().map(|store| store.row(|status| status.table_count, state(store))).collect();
    print_table(&["NAME", "SIZE", "USED", "TABLES", "PORT", "STATE"], &rows);
    Ok(())
}

pub fn print_store(store: &Description, format: Format) -> Result<()> {
    if format.json {
        return print_json(&store_json(store));
    }
    print_stores(std::slice::from_ref(store), format)?;
    let Ok(status) = &store.status else { return Ok(()) };
    let is_tls_optional = status.settings.as_ref().is_some_and(|settings| settings.plain_http);
    print_line!("\nendpoints:  {}", status.urls.join(","));
    print_line!("tls:        {}", if is_tls_optional { "optional" } else { "required" });
    if !status.problems.is_empty() {
        service::print_check_problems(&status.problems);
    }
    print_line!("");
    let rows: Vec<_> = status.parts.iter().map(|part| part_row(store, part)).collect();
    print_table(&["PART", "VOLUME", "QUOTA", "USED", "HOLDER", "STATE"], &rows);
    if !status.tables.is_empty() {
        print_line!("");
        print_table(
            &["TABLE", "ITEMS", "SIZE", "INDEXES", "INDEX SIZE"],
            &status.tables.iter().map(table_row).collect::<Vec<_>>(),
        );
    }
    Ok(())
}

pub fn print_check(check: &v1::TableCheck, format: Format) -> Result<()> {
    if format.json {
        return print_json(&json!({ "problems": check.problems, "items": check.items, "complete": check.complete }));
    }
    let scope = if check.complete {
        "all parts, also against each other"
    } else {
        "each part by itself, since the store was in use"
    };
    print_line!("items:      {}", check.items);
    print_line!("checked:    {scope}");
    service::print_check_problems(&check.problems);
    Ok(())
}

pub fn print_keys(keys: &[v1::TableKey], format: Format) -> Result<()> {
    let access = |key: &v1::TableKey| format!("{:?}", key.access()).to_lowercase();
    if format.json {
        return print_json(
            &keys.iter().map(|key| json!({ "name": key.name, "id": key.id, "access": access(key) })).collect(),
        );
    }
    let rows: Vec<_> = keys.iter().map(|key| vec![key.name.clone(), key.id.clone(), access(key)]).collect();
    print_table(&["NAME", "ID", "ACCESS"], &rows);
    Ok(())
}

fn part_row(store: &Description, part: &v1::TablePart) -> Vec<String> {
    let volume =
        store.volumes.iter().find(|volume| volume.part().is_some_and(|own| u32::from(own.number) == part.number));
    let state = match volume {
        None => "missing",
        Some(_) if !part.answered => "silent",
        Some(_) if part.full => "full",
        Some(_) => "ready",
    };
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    vec![
        part.number.to_string(),
        or_dash(volume.map(|volume| volume.name.clone())),
        or_dash((part.quota_bytes > 0).then(|| format_size(part.quota_bytes))),
        or_dash(part.answered.then(|| format_size(part.used_bytes))),
        or_dash(volume.and_then(|volume| volume.server().ok())),
        state.into(),
    ]
}

fn table_row(table: &v1::TableSummary) -> Vec<String> {
    vec![
        table.name.clone(),
        table.items.to_string(),
        format_size(table.size_bytes),
        table.indexes.to_string(),
        format_size(table.index_bytes),
    ]
}

fn store_json(store: &Description) -> Value {
    store.json(store.status.as_ref().ok().map(|status| {
        let settings = status.settings.clone().unwrap_or_default();
        let are_tables_listed = status.table_count == 0 || !status.tables.is_empty();
        json!({
            "state": state(store),
            "endpoints": status.urls,
            "sizeBytes": status.size_bytes,
            "usedBytes": status.used_bytes,
            "plainHttp": settings.plain_http,
            "serverNames": settings.names,
            "problems": status.problems,
            "parts": status.parts.iter().map(part_json).collect::<Value>(),
            "tableCount": status.table_count,
            "tables": are_tables_listed.then(|| status.tables.iter().map(table_json).collect::<Value>()),
        })
    }))
}

fn part_json(part: &v1::TablePart) -> Value {
    json!({
        "number": part.number,
        "answered": part.answered,
        "quotaBytes": part.quota_bytes,
        "usedBytes": part.used_bytes,
        "full": part.full,
        "disksFull": part.disks_full,
        "outboxBytes": part.outbox_bytes,
        "locks": part.locks,
        "movedBytes": part.moved_bytes,
        "expiredItems": part.expired_items,
    })
}

fn table_json(table: &v1::TableSummary) -> Value {
    json!({
        "name": table.name,
        "items": table.items,
        "sizeBytes": table.size_bytes,
        "indexes": table.indexes,
        "indexBytes": table.index_bytes,
    })
}

fn state(store: &Description) -> String {
    store.state(|status| {
        if store.lacks_volume() {
            return Some("a part is missing");
        }
        if status.parts.iter().any(|part| !part.answered) {
            return Some("a part is silent");
        }
        (!status.served).then_some(if status.problems.is_empty() { "starting" } else { "not served" })
    })
}
