//! The arguments of `holdfast mirror`.

use clap::{Args, Subcommand};

use super::backup::BackupOptions;
use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::{DAY, SECOND, time};

/// As a Kubernetes namespace has.
const NAME_PART_BYTES_MAX: usize = 63;

#[derive(Args)]
pub struct Mirror {
    #[command(flatten)]
    pub store: BackupOptions,
    #[command(subcommand)]
    pub verb: MirrorVerb,
}

/// What each command on one mirror has.
#[derive(Args)]
pub struct Named {
    /// Name of the mirror, the same in both clusters; NAMESPACE/NAME for a VolumeMirror of Kubernetes
    #[arg(value_parser = name)]
    pub name: String,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Subcommand)]
pub enum MirrorVerb {
    /// Make this cluster the primary of a new mirror and copy its volumes to the store, or make it the standby
    Create {
        #[command(flatten)]
        mirror: Named,
        /// Volumes and services, with up to 64 volumes in all, which are always copied at one instant
        #[arg(required_unless_present = "standby", conflicts_with = "standby", value_name = "VOLUME")]
        volumes: Vec<String>,
        /// Create the volumes of the primary here, and fetch their data
        #[arg(long)]
        standby: bool,
    },
    /// At the primary, copy what has changed to the store; at a standby, fetch it; at a former primary, fence the volumes
    Sync {
        #[command(flatten)]
        mirror: Named,
        /// Go on until Ctrl-C, with a new point at this interval, such as 5m
        #[arg(long, value_name = "TIME", value_parser = time::<u64>(SECOND, 1..=DAY))]
        every: Option<u64>,
    },
    /// Show the role of this cluster, its last point, and what has diverged
    #[command(visible_alias = "get")]
    Status(Named),
    /// List the mirrors of this cluster
    List(Format),
    /// Change the volumes of a mirror, at its primary
    Set {
        #[command(flatten)]
        mirror: Named,
        /// All volumes that the mirror is to have
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Make the primary a standby, after a last point; its volumes must be detached
    Demote(Named),
    /// Make a standby the primary, once the other cluster is demoted
    Promote {
        #[command(flatten)]
        mirror: Named,
        /// Do not wait for the other cluster, and lack what it wrote after its last point; TERM is the one that `status` shows
        #[arg(long, value_name = "TERM")]
        take_over_after: Option<u64>,
    },
    /// Let a former primary that has diverged follow again; its own writes stay in snapshots and backups
    Resync {
        #[command(flatten)]
        mirror: Named,
        /// The term that `status` shows
        #[arg(long, value_name = "TERM")]
        after: u64,
    },
    /// Clone the last point of all volumes, to try an application on them while the mirror goes on
    Drill {
        #[command(flatten)]
        mirror: Named,
        /// The clones are named VOLUME-SUFFIX
        #[arg(long, default_value = "drill")]
        suffix: String,
    },
    /// End the mirror in this cluster, without the store; the volumes stay, those of a standby at its last point
    Delete(Named),
}

pub fn name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
    let is_part = |part: &str| (1..=NAME_PART_BYTES_MAX).contains(&part.len()) && part.bytes().all(is_allowed);
    let text = text.trim();
    text.splitn(2, '/').all(is_part).then(|| text.to_owned()).ok_or_else(|| {
        format!("write NAME or NAMESPACE/NAME, each with 1 to {NAME_PART_BYTES_MAX} lower-case letters, digits, dots and hyphens")
    })
}
