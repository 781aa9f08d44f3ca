//! Links that are blocked, slow or out of order.

use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_router::Class;
use holdfast_testkit_random::MILLION;
use holdfast_wire_protocol::wire::Encoded;

use crate::connections::End;
use crate::faults::FaultKind;
use crate::latency::Latency;
use crate::network::Link;
use crate::world::strikes::Strike;
use crate::world::{Timer, World};

/// Delay of a message that others overtake, or that arrives twice: mostly shorter than the exchange that it belongs to,
/// sometimes longer than a lease and an election.
const DISORDERLY: Latency =
    Latency::uniform(Duration::from_micros(50), Duration::from_millis(10)).with_tail(10_000, Duration::from_secs(1));

impl World {
    pub(super) fn isolate(&mut self, Strike { end, lasts, .. }: Strike) -> bool {
        for other in self.others(end) {
            self.block(end, other, lasts);
            self.block(other, end, lasts);
            self.may_time_out(end, other, lasts);
        }
        true
    }

    pub(super) fn cut_one_way(&mut self, Strike { end, lasts, .. }: Strike) -> bool {
        let others = self.others(end);
        let other = *self.prng.pick(&others);
        let (from, to) = if self.coin() { (end, other) } else { (other, end) };
        self.block(from, to, lasts);
        self.may_time_out(from, to, lasts);
        true
    }

    pub(super) fn spoil_link(&mut self, Strike { kind, end, lasts, .. }: Strike) -> bool {
        let mut others = self.others(end);
        if kind != FaultKind::SlowLink {
            others.retain(|other| matches!(other, End::Node(_)));
        }
        let other = *self.prng.pick(&others);
        let link = match kind {
            FaultKind::Reorder => Link { latency: DISORDERLY, reorder_ppm: MILLION / 2, ..self.plan.link },
            FaultKind::Duplicate => Link { latency: DISORDERLY, duplicate_ppm: MILLION / 4, ..self.plan.link },
            _ => {
                let slow = Latency::uniform(Duration::from_millis(1), Duration::from_millis(80));
                Link { latency: slow, ..self.plan.link }
            }
        };
        self.connections.set_link(end, other, link);
        self.after(lasts, Timer::LinkRecovers(end, other));
        true
    }

    /// An agent sends a frame of a kind that no version has.
    pub(super) fn send_garbage(&mut self, Strike { end, target, .. }: Strike) -> bool {
        let Some(agent) = self.targets[target].agent else { return false };
        let frame = Encoded { kind: u16::MAX, meta: Bytes::new(), payload: Bytes::new() };
        self.connections.send(self.now, End::Client(agent), end, Class::Data, frame).is_ok()
    }

    pub(crate) fn restore_link(&mut self, from: End, to: End) {
        let link = self.plan.link;
        self.connections.set_link(from, to, link);
    }

    pub(super) fn block(&mut self, from: End, to: End, lasts: Duration) {
        self.connections.block(from, to);
        self.after(lasts, Timer::Unblock(from, to));
    }

    /// Kernels give up a silent connection at some time, or not before the link works again.
    fn may_time_out(&mut self, one: End, other: End, lasts: Duration) {
        if self.coin() {
            let wait = self.prng.duration(Duration::ZERO, lasts);
            self.after(wait, Timer::TimeOut(one, other));
        }
    }

    fn others(&self, end: End) -> Vec<End> {
        let agents = self.agents.iter().filter(|(_, agent)| agent.alive).map(|(number, _)| End::Client(*number));
        self.hosts[..self.node_count()]
            .iter()
            .map(|host| host.end)
            .chain(agents)
            .filter(|other| *other != end)
            .collect()
    }
}
