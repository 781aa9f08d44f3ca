//! The options of a client, with its timeouts.

use std::time::Duration;

use holdfast_types::id::{NodeId, VolumeId};
use holdfast_wire_protocol::session::{Epoch, Instance, SESSION_WINDOW};

/// How the session begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Request a new epoch; `take_over` fences a live holder instead of being refused.
    Attach { take_over: bool },
    /// Continue after a restart of the holder's process: the same epoch, a new session.
    Resume { epoch: Epoch },
}

#[derive(Clone, Debug)]
pub struct ClientOptions {
    pub volume: VolumeId,
    /// The nodes with the volume's replicas; at least one.
    pub replicas: Vec<NodeId>,
    /// The holder, by a name that an administrator knows: it is reported to clients that are refused because of it.
    pub holder: String,
    /// New and random for every client: it makes the opening request idempotent.
    pub instance: Instance,
    pub mode: Mode,
    /// Requests that may be outstanding, of every kind; 1 to [`SESSION_WINDOW`].
    pub window: u64,
    /// If the leader answers nothing for this long while requests wait, the client asks the other replicas who leads.
    /// The leader is kept until another one is found, so this may be short.
    pub quiet: Duration,
    /// A request without an answer is sent again to the same leader after this time, then after twice the previous
    /// wait, up to eight times the first. This is longer than any healthy commit, since it only covers answers that
    /// were lost while the connection stayed open.
    pub resend: Duration,
    /// Fail a request with `Unavailable` after it has waited this long; `None` waits forever.
    pub unavailable_after: Option<Duration>,
    /// If no known node has a replica, go on asking them and wait for other nodes, instead of reporting a refusal. A
    /// detach ends that.
    pub searches_moved_volume: bool,
    /// Seed of the random delays that spread the leader searches of many volumes after the loss of a node.
    pub seed: u64,
}

impl ClientOptions {
    /// Two missed heartbeats of the nodes. Three tiny messages are then sent, so a false suspicion is cheap.
    pub const QUIET: Duration = Duration::from_millis(200);
    /// Longer than the slowest flush of a disk that does not count as failed.
    pub const RESEND: Duration = Duration::from_secs(2);

    /// The options with their defaults: the whole window, no time limit.
    pub fn new(
        volume: VolumeId,
        replicas: Vec<NodeId>,
        holder: String,
        instance: Instance,
        mode: Mode,
    ) -> ClientOptions {
        // The instance is random already, and the seed need not be secret.
        let seed = instance.0 as u64;
        ClientOptions {
            volume,
            replicas,
            holder,
            instance,
            mode,
            window: SESSION_WINDOW,
            quiet: Self::QUIET,
            resend: Self::RESEND,
            unavailable_after: None,
            searches_moved_volume: false,
            seed,
        }
    }

    /// The nodes that come with a granted epoch may be of any age: Kubernetes keeps them as long as the attachment, also over
    /// a reboot, and would repeat a refused command with the same ones.
    #[must_use]
    pub fn for_agent(self) -> ClientOptions {
        ClientOptions { searches_moved_volume: matches!(self.mode, Mode::Resume { .. }), ..self }
    }
}
