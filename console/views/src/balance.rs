//! [`BalancePlan`]: the moves of replicas that run or would follow.

use std::fmt;
use std::time::Duration;

use holdfast_types::units::{format_age, format_size};
use holdfast_wire_api::v1;
use serde::Serialize;

use crate::words::{BalanceMode, MoveState};

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BalancePlan {
    pub settings: BalanceSettings,
    pub moves: Vec<Move>,
    /// More moves would follow.
    pub truncated: bool,
    pub disks: Vec<DiskFill>,
    pub notes: Vec<String>,
}

impl From<v1::GetBalancePlanResponse> for BalancePlan {
    fn from(plan: v1::GetBalancePlanResponse) -> BalancePlan {
        let fill = |v1::DiskFill { disk_id, node, percent, planned_percent }| DiskFill {
            disk: disk_id,
            node,
            percent,
            planned_percent,
        };
        BalancePlan {
            settings: plan.settings.unwrap_or_default().into(),
            moves: plan.moves.into_iter().map(Into::into).collect(),
            truncated: plan.truncated,
            disks: plan.disks.into_iter().map(fill).collect(),
            notes: plan.notes,
        }
    }
}

impl BalancePlan {
    /// The moves that run or will run.
    pub fn pending(&self) -> impl Iterator<Item = &Move> {
        self.moves.iter().filter(|it| matches!(it.state, MoveState::Copying | MoveState::Planned))
    }

    pub fn bytes_left(&self) -> u64 {
        self.pending().map(|it| it.bytes.saturating_sub(it.copied_bytes)).sum()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BalanceSettings {
    pub mode: BalanceMode,
    pub moves: u32,
    pub bytes_per_second: u64,
    pub delay_seconds: u32,
}

impl From<v1::BalanceSettings> for BalanceSettings {
    fn from(settings: v1::BalanceSettings) -> BalanceSettings {
        let v1::BalanceSettings { moves, bytes_per_second, delay_seconds, .. } = settings;
        BalanceSettings { mode: settings.mode().into(), moves, bytes_per_second, delay_seconds }
    }
}

impl fmt::Display for BalanceSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the mode is {}; moves run {} at a time, at {}/s each; a new disk waits for up to {}",
            self.mode.word(),
            self.moves,
            format_size(self.bytes_per_second),
            format_age(Duration::from_secs(self.delay_seconds.into()))
        )
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// `None`: the catalogue.
    pub volume: Option<String>,
    pub from_node: String,
    pub from_disk: String,
    pub to_node: String,
    pub to_disk: String,
    pub state: MoveState,
    pub bytes: u64,
    pub copied_bytes: u64,
    /// Continues "the replica moves".
    pub purpose: String,
}

impl From<v1::ReplicaMove> for Move {
    fn from(listed: v1::ReplicaMove) -> Move {
        Move {
            state: listed.state().into(),
            volume: Some(listed.volume).filter(|name| !name.is_empty()),
            from_node: listed.from_node,
            from_disk: listed.from_disk_id,
            to_node: listed.to_node,
            to_disk: listed.to_disk_id,
            bytes: listed.bytes,
            copied_bytes: listed.copied_bytes,
            purpose: listed.purpose,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskFill {
    pub disk: String,
    pub node: String,
    pub percent: u32,
    pub planned_percent: u32,
}
