//! `holdfast balance …` and `holdfast volume move`.

use anyhow::Result;
use holdfast_types::units::format_size;
use holdfast_views::{BalancePlan, BalanceSettings, DiskFill, Move};
use holdfast_wire_api::{calls, v1};
use serde_json::json;

use crate::args::{Balance, ClusterOptions, MoveReplica};
use crate::client::{Cluster, block_on, open};
use crate::output::{print_json, print_line, print_result, print_table};

pub fn run(cluster: ClusterOptions, verb: Balance) -> Result<()> {
    let cluster = open(cluster)?;
    match verb {
        Balance::Plan { limit, format } => {
            let plan = BalancePlan::from(block_on(cluster.explained(calls::balance_plan(cluster.client(), limit)))?);
            if format.json {
                return print_json(&json!(plan));
            }
            print_plan(&plan);
            Ok(())
        }
        Balance::Set { mode, moves, bytes_per_second, delay, format } => {
            let changes = v1::BalanceSettings {
                mode: mode.map(v1::BalanceMode::from).unwrap_or_default().into(),
                moves: moves.unwrap_or(0),
                bytes_per_second: bytes_per_second.unwrap_or(0),
                delay_seconds: delay.unwrap_or(0),
            };
            let set = cluster.explained(calls::set_balance(cluster.client(), changes));
            let settings = BalanceSettings::from(block_on(set)?);
            print_result(format, &settings.to_string(), &json!(settings))
        }
    }
}

pub async fn move_replica(cluster: &Cluster, options: MoveReplica) -> Result<()> {
    let volume = options.name.clone();
    let client = cluster.client();
    let changed = if options.cancel {
        let request = &v1::CancelMoveRequest { volume };
        let cancel = client.call_balancer(|mut balancer| async move { balancer.cancel_move(request.clone()).await });
        cluster.explained(cancel).await?.cancelled
    } else {
        let from_node = options.from.unwrap_or_default();
        let request = &v1::MoveReplicaRequest { volume, from_node, to: options.to.unwrap_or_default() };
        let start = client.call_balancer(|mut balancer| async move { balancer.move_replica(request.clone()).await });
        cluster.explained(start).await?.started
    };
    match changed.map(Move::from) {
        changed if options.format.json => return print_json(&json!({ "move": changed })),
        Some(changed) => print_moves(&[changed]),
        None => print_line!("no replica of {} is moving", options.name),
    }
    Ok(())
}

fn print_plan(plan: &BalancePlan) {
    print_line!("{}\n", plan.settings);
    if plan.moves.is_empty() {
        print_line!("no replica has to move");
    } else {
        print_moves(&plan.moves);
        let more = if plan.truncated { "; more moves follow these" } else { "" };
        print_line!("left to copy: {}{more}", format_size(plan.bytes_left()));
    }
    let row = |fill: &DiskFill| {
        vec![fill.disk.clone(), fill.node.clone(), format!("{}%", fill.percent), format!("{}%", fill.planned_percent)]
    };
    print_line!();
    print_table(&["DISK", "NODE", "FILL", "AFTERWARDS"], &plan.disks.iter().map(row).collect::<Vec<_>>());
    if !plan.notes.is_empty() {
        print_line!("\n{}", plan.notes.join("\n"));
    }
}

fn print_moves(moves: &[Move]) {
    let row = |listed: &Move| {
        let end = |node: &str, disk: &str| {
            if listed.from_node == listed.to_node { format!("{node}-{disk:.8}") } else { node.to_owned() }
        };
        vec![
            listed.volume.as_deref().unwrap_or("(catalogue)").to_owned(),
            end(&listed.from_node, &listed.from_disk),
            end(&listed.to_node, &listed.to_disk),
            listed.state.word().to_owned(),
            format_size(listed.bytes),
            format_size(listed.copied_bytes),
            listed.purpose.clone(),
        ]
    };
    print_table(
        &["VOLUME", "FROM", "TO", "STATE", "DATA", "COPIED", "WHY"],
        &moves.iter().map(row).collect::<Vec<_>>(),
    );
}
