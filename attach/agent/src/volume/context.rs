//! [`Context`]: what the event loop lends to a volume.

use holdfast_attach_peers::Peers;
use holdfast_types::time::Timestamp;
use mio::Registry;

use crate::device::Devices;
use crate::record::Recorder;

/// The parts of a worker that all its volumes use, for one call.
pub(crate) struct Context<'a> {
    pub now: Timestamp,
    /// The name under which this host attaches volumes.
    pub holder: &'a str,
    pub peers: &'a mut Peers,
    pub recorder: &'a Recorder,
    pub registry: &'a Registry,
    /// `None` if this agent runs without a keeper and so serves no loop devices.
    pub devices: Option<&'a mut Devices>,
    /// False while the agent shuts down: it then reads no new requests.
    pub takes_input: bool,
}
