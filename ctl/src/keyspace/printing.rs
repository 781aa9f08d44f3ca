//! Prints keyspaces.

use std::time::Duration;

use anyhow::Result;
use holdfast_service_names::{keyspace_quota_bytes, port_of};
use holdfast_types::units::{format_age, format_size};
use holdfast_views::service::reason_of;
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use super::server::Served;
use crate::args::Format;
use crate::output::{print_json, print_line, print_table};
use crate::service;

/// With its status, or why there is none.
pub type Listed = (v1::Volume, Result<v1::KeyspaceStatus, String>);

pub fn print_all(keyspaces: &[Listed], format: Format) -> Result<()> {
    if format.json {
        return print_json(&keyspaces.iter().map(as_json).collect());
    }
    let row = |(volume, status): &Listed| {
        let known = |value: fn(&v1::KeyspaceStatus) -> String| status.as_ref().map_or("-".to_owned(), value);
        vec![
            volume.name.clone(),
            format_size(keyspace_quota_bytes(volume.size_bytes)),
            known(|status| format_size(status.used_bytes)),
            known(|status| status.revision.to_string()),
            known(|status| status.connections.to_string()),
            port_of(&volume.labels).map_or("-".to_owned(), |port| port.to_string()),
            status.as_ref().map_or_else(String::clone, |status| state(status).to_owned()),
        ]
    };
    let head = ["NAME", "SIZE", "USED", "REVISION", "CONNECTIONS", "PORT", "STATE"];
    print_table(&head, &keyspaces.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

pub fn print_one((volume, status): &Served, format: Format) -> Result<()> {
    let listed = (volume.clone(), Ok(status.clone()));
    if format.json {
        return print_json(&as_json(&listed));
    }
    print_all(&[listed], format)?;
    let settings = status.settings.clone().unwrap_or_default();
    let history = match settings.history_seconds {
        0 => "until a client compacts it".to_owned(),
        seconds => format_age(Duration::from_secs(seconds)),
    };
    print_line!("\nendpoints:  {}", status.urls.join(","));
    print_line!("holder:     {}", volume.server().unwrap_or_default());
    print_line!("tls:        {}", tls(&settings));
    print_line!("users:      {}", if status.has_authentication { "enforced" } else { "not enforced" });
    print_line!("history:    from revision {}, kept {history}", status.compacted_revision.max(1));
    print_line!("in use:     {} leases, {} watchers", status.leases, status.watchers);
    Ok(())
}

pub fn print_check(
    v1::KeyspaceCheck { problems, keys, versions, leases }: &v1::KeyspaceCheck,
    format: Format,
) -> Result<()> {
    if format.json {
        return print_json(&json!({ "problems": problems, "keys": keys, "versions": versions, "leases": leases }));
    }
    print_line!("keys:       {keys}, in {versions} versions");
    print_line!("leases:     {leases}");
    service::print_check_problems(problems);
    Ok(())
}

fn as_json((volume, status): &Listed) -> Value {
    let details = status.as_ref().ok().map(|status| {
        let settings = status.settings.clone().unwrap_or_default();
        json!({
            "state": state(status),
            "endpoints": status.urls,
            "server": volume.server().ok(),
            "usedBytes": status.used_bytes,
            "revision": status.revision,
            "compactedRevision": status.compacted_revision,
            "connections": status.connections,
            "leases": status.leases,
            "watchers": status.watchers,
            "authentication": status.has_authentication,
            "tls": tls(&settings),
            "serverNames": settings.names,
            "historySeconds": settings.history_seconds,
        })
    });
    json!({
        "name": volume.name,
        "id": volume.volume_id,
        "sizeBytes": keyspace_quota_bytes(volume.size_bytes),
        "port": port_of(&volume.labels),
        "status": details,
        "reason": reason_of(std::slice::from_ref(volume), status.as_ref()),
        "error": status.as_ref().err(),
    })
}

fn state(status: &v1::KeyspaceStatus) -> &'static str {
    match status {
        _ if status.is_importing => "importing",
        _ if status.used_percent() == 100 => "full",
        _ => "ready",
    }
}

fn tls(settings: &v1::KeyspaceSettings) -> &'static str {
    match settings.tls() {
        v1::KeyspaceTls::Mutual => "mutual",
        v1::KeyspaceTls::Server => "server",
        v1::KeyspaceTls::None => "none",
    }
}
