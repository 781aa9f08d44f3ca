//! Arguments of the commands that decide where replicas are.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use holdfast_wire_api::v1;

use super::format::Format;
use super::quantity::{DAY, SECOND, time};

#[derive(Subcommand)]
pub enum Balance {
    /// List the moves that run or would follow, and how full each disk is afterwards
    Plan {
        /// Maximum number of planned moves, 1 to 10000
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        limit: u32,
        #[command(flatten)]
        format: Format,
    },
    /// Change settings of the balancer
    ///
    /// On Kubernetes, the fields that spec.balance of the StorageCluster has override these.
    #[command(group = ArgGroup::new("settings").required(true).multiple(true))]
    Set {
        /// Which moves it starts
        #[arg(long, group = "settings", ignore_case = true)]
        mode: Option<BalanceMode>,
        /// Moves that run at the same time, 1 to 32
        #[arg(long, group = "settings", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=32))]
        moves: Option<u32>,
        /// Rate of each move, such as 64Mi; at least 1Mi. Repairs and removals have no limit
        #[arg(long, group = "settings", value_name = "SIZE", value_parser = move_rate)]
        bytes_per_second: Option<u64>,
        /// Time for which a disk must have answered before it gets replicas that could stay where they are, such as 10m
        #[arg(long, group = "settings", value_name = "TIME", value_parser = time::<u32>(SECOND, 1..=DAY))]
        delay: Option<u32>,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BalanceMode {
    /// None; repairs, removals and requested moves still run
    Off,
    /// For growing volumes, disk classes, zones, volumes that stay apart, and disks that are nearly full
    Needed,
    /// Also for locality and an even fill; leaders are spread too
    Full,
}

#[derive(Args)]
pub struct MoveReplica {
    /// Name or identifier of the volume
    pub name: String,
    /// Node whose replica moves
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    pub from: Option<String>,
    /// Node or disk that gets it; the balancer then keeps a replica on that node (default: the best other node)
    #[arg(long, value_name = "NODE|DISK")]
    pub to: Option<String>,
    /// Give up the move that is in progress
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub cancel: bool,
    #[command(flatten)]
    pub format: Format,
}

// An empty text removes the rule.
#[derive(Args, Clone, Default, PartialEq, Eq)]
pub struct PolicyOptions {
    /// Keep the replicas on disks of this class, such as ssd, or `any`
    #[arg(long, value_name = "CLASS", value_parser = empty_if("any"))]
    pub disk_class: Option<String>,
    /// Avoid the nodes of the other volumes that have this name for their set, or `none`
    #[arg(long, value_name = "SET", value_parser = empty_if("none"))]
    pub apart: Option<String>,
    /// Keep a replica on this node if it has space, or `none`
    #[arg(long, value_name = "NODE", value_parser = empty_if("none"))]
    pub near: Option<String>,
}

impl From<BalanceMode> for v1::BalanceMode {
    fn from(mode: BalanceMode) -> v1::BalanceMode {
        match mode {
            BalanceMode::Off => v1::BalanceMode::Off,
            BalanceMode::Needed => v1::BalanceMode::Needed,
            BalanceMode::Full => v1::BalanceMode::Full,
        }
    }
}

impl PolicyOptions {
    pub fn of_new_volume(self) -> Option<v1::VolumePolicy> {
        let policy = v1::VolumePolicy {
            disk_class: self.disk_class.unwrap_or_default(),
            apart: self.apart.unwrap_or_default(),
            near_node: self.near.unwrap_or_default(),
        };
        (policy != v1::VolumePolicy::default()).then_some(policy)
    }
}

fn empty_if(word: &'static str) -> impl Fn(&str) -> Result<String, String> + Clone {
    move |text| Ok(if text.trim().eq_ignore_ascii_case(word) { String::new() } else { text.trim().to_owned() })
}

fn move_rate(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let bytes = holdfast_views::quantity::size(text.trim_suffix("/s"))?;
    if bytes < 1 << 20 { Err("write a rate of at least 1Mi; the mode off stops all moves".into()) } else { Ok(bytes) }
}
