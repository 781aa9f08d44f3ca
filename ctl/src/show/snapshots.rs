//! Snapshots as a table and as JSON.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use crate::output::print_table;

pub fn json_of(snapshot: &v1::Snapshot) -> Value {
    json!(holdfast_views::Snapshot::from(snapshot))
}

pub fn print(snapshots: &[v1::Snapshot]) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let row = |snapshot: &v1::Snapshot| {
        vec![
            snapshot.volume_name.clone(),
            snapshot.name.clone(),
            format_size(snapshot.size_bytes),
            if snapshot.ready { format_size(snapshot.allocated_bytes) } else { "-".into() },
            match snapshot.created_unix_ms {
                0 => "-".into(),
                created => holdfast_types::units::format_age(now.saturating_sub(Duration::from_millis(created))),
            },
        ]
    };
    let rows: Vec<Vec<String>> = snapshots.iter().map(row).collect();
    print_table(&["VOLUME", "SNAPSHOT", "SIZE", "ALLOCATED", "AGE"], &rows);
}
