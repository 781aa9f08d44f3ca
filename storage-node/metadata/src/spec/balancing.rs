//! The settings of the balancer, and the goals for which replicas move.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BYTES_PER_SECOND_MAX, SpecError};

/// Moves that may run at the same time, including those that people request.
pub const MOVES_MAX: usize = 32;
/// The sender of a slower copy would take its receiver for dead.
const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const DELAY_SECONDS_MAX: u32 = 24 * 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalanceSettings {
    pub mode: BalanceMode,
    /// How many moves run at the same time.
    pub moves: u32,
    /// The rate of each move.
    pub bytes_per_second: u64,
    /// How long a disk must have answered before it gets replicas that could stay where they are.
    pub delay_seconds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BalanceMode {
    Off,
    /// Only goals that are not [optional](Goal::is_optional).
    Needed,
    Full,
}

/// Why a replica moves whose disk stays in use; the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    Requested,
    Room,
    Class,
    Zones,
    Apart,
    Pressure,
    Near,
    Even,
}

impl Default for BalanceSettings {
    /// What a cluster has until it records settings.
    fn default() -> BalanceSettings {
        BalanceSettings { mode: BalanceMode::Needed, moves: 2, bytes_per_second: 64 << 20, delay_seconds: 600 }
    }
}

impl BalanceSettings {
    pub fn check(&self) -> Result<(), SpecError> {
        if !(1..=MOVES_MAX).contains(&(self.moves as usize)) {
            return Err(SpecError::Balance { rule: "the number of moves must be 1 to 32" });
        }
        if !(MOVE_BYTES_PER_SECOND_MIN..=BYTES_PER_SECOND_MAX).contains(&self.bytes_per_second) {
            return Err(SpecError::Balance { rule: "the rate of a move must be 1MiB to 931GiB per second" });
        }
        if !(1..=DELAY_SECONDS_MAX).contains(&self.delay_seconds) {
            return Err(SpecError::Balance { rule: "the delay must be 1 second to 24 hours" });
        }
        Ok(())
    }

    pub fn delay(&self) -> Duration {
        Duration::from_secs(self.delay_seconds.into())
    }
}

impl BalanceMode {
    pub fn allows(self, goal: Goal) -> bool {
        match self {
            BalanceMode::Off => goal == Goal::Requested,
            BalanceMode::Needed => !goal.is_optional(),
            BalanceMode::Full => true,
        }
    }
}

impl Goal {
    /// Whether only speed depends on it.
    pub fn is_optional(self) -> bool {
        matches!(self, Goal::Near | Goal::Even)
    }

    /// Continues "the replica moves".
    pub fn purpose(self) -> &'static str {
        match self {
            Goal::Requested => "on request",
            Goal::Room => "to make room for a volume that grows",
            Goal::Class => "to reach a disk of its class",
            Goal::Zones => "to spread over more zones",
            Goal::Apart => "to stay apart from other volumes",
            Goal::Pressure => "to relieve a disk that is nearly full",
            Goal::Near => "to reach the node that it should be near",
            Goal::Even => "to fill the disks evenly",
        }
    }
}
